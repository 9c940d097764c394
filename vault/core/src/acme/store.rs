//! The tables of keys, accounts, orders and spent nonces, and the quotas that bound their memory.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use coffer_pki::acme::{Nonce, Problem, ProblemKind};
use coffer_pki::public::KeyDigest;
use imbl::{OrdMap, OrdSet};

use super::limits::{
    ACCOUNT_BYTES_MAX, ALL_TEAMS_BYTES_MAX, CREATOR_BYTES_MAX, GUARANTEED_BYTES, IDLE_ACCOUNT_SECS,
    KEY_BYTES_MAX, KEY_NONCES_KEPT, ORDER_SECS,
};
use super::{Account, ExternalKey, Order};
use crate::id::ObjectId;
use crate::workload::limits::SWEEP_BATCH;
use crate::workload::{Records, Requester};

/// The estimated memory of each object, including its spent nonces or its certificate chain.
const KEY_BYTES: usize = 32 << 10;
const ACCOUNT_BYTES: usize = 4 << 10;
const ORDER_BYTES: usize = 4 << 10;
const IDENTIFIER_BYTES: usize = 96;

/// The newest spent nonces. Once the set is full, all older nonces count as spent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpentNonces<const KEPT: usize>(pub Vec<Nonce>);

impl<const KEPT: usize> SpentNonces<KEPT> {
    /// Records a nonce, or refuses a replay. During a hold, nonces that seem to have expired are
    /// kept while there is room.
    pub fn spend(&mut self, nonce: Nonce, is_on_hold: bool) -> Result<(), Problem> {
        if !is_on_hold || self.0.len() >= KEPT {
            self.0.retain(|other| other.can_coexist_with(nonce));
        }
        let index = self.0.binary_search(&nonce).err().ok_or_else(Problem::bad_nonce)?;
        let dropped = usize::from(self.0.len() >= KEPT);
        let index = index.checked_sub(dropped).ok_or_else(Problem::bad_nonce)?;
        self.0.drain(..dropped);
        self.0.insert(index, nonce);
        Ok(())
    }
}

/// A set of objects whose memory is limited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Quota {
    Account(ObjectId),
    Key(ObjectId),
    /// One creator's part of a team's storage.
    Member(ObjectId),
    Owner(String),
    AllTeams,
}

/// The replicated state of ACME. Every order has its account, and every account has its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acme {
    /// A random value that makes nonces unpredictable. It is not a credential, since anyone can
    /// request nonces.
    pub salt: Option<ObjectId>,
    /// The nonces of applied changes, by external account key.
    pub spent: OrdMap<ObjectId, Arc<SpentNonces<KEY_NONCES_KEPT>>>,
    keys: OrdMap<ObjectId, Arc<ExternalKey>>,
    accounts: OrdMap<ObjectId, Arc<Account>>,
    by_digest: OrdMap<KeyDigest, ObjectId>,
    /// The orders by account and ID.
    orders: OrdMap<(ObjectId, ObjectId), Arc<Order>>,
    /// The expiry of each account, and of each of its orders.
    expiries: OrdSet<(u64, ObjectId, Option<ObjectId>)>,
    bytes: OrdMap<Quota, usize>,
}

impl Acme {
    pub fn salt(&self) -> &[u8] {
        self.salt.as_ref().map_or(&[], |salt| salt.as_bytes())
    }

    pub fn key(&self, id: ObjectId) -> Option<&Arc<ExternalKey>> {
        self.keys.get(&id)
    }

    pub fn keys_after(&self, id: Option<ObjectId>) -> impl Iterator<Item = &Arc<ExternalKey>> {
        self.keys.range((id.map_or(Unbounded, Excluded), Unbounded)).map(|(_, key)| key)
    }

    pub fn account(&self, id: ObjectId) -> Option<&Arc<Account>> {
        self.accounts.get(&id)
    }

    pub fn accounts(&self) -> impl ExactSizeIterator<Item = &Arc<Account>> {
        self.accounts.values()
    }

    pub(crate) fn account_by_key(&self, key: KeyDigest) -> Option<&Arc<Account>> {
        self.account(*self.by_digest.get(&key)?)
    }

    pub fn orders_of(&self, account: ObjectId) -> impl Iterator<Item = &Arc<Order>> {
        let later = self.orders.range((account, ObjectId::MIN)..).map(|(_, order)| order);
        later.take_while(move |order| order.account == account)
    }

    pub(crate) fn order(
        &self,
        account: ObjectId,
        id: ObjectId,
        now_secs: u64,
    ) -> Result<Arc<Order>, Problem> {
        let order = self.orders.get(&(account, id)).filter(|order| now_secs < order.expiry_secs);
        order.cloned().ok_or_else(Problem::not_found)
    }

    pub fn put_key(&mut self, key: ExternalKey) {
        let id = key.id;
        if self.keys.insert(id, Arc::new(key)).is_none() {
            self.update_quota_usage(id, |used| used.saturating_add(KEY_BYTES));
        }
    }

    pub fn put_account(&mut self, account: Account) -> Arc<Account> {
        let id = account.id;
        let account = Arc::new(account);
        match self.accounts.insert(id, Arc::clone(&account)) {
            Some(old) => self.unindex(&old),
            None => self.update_quota_usage(id, |used| used.saturating_add(ACCOUNT_BYTES)),
        }
        self.by_digest.insert(account.key.digest(), id);
        self.expiries.insert((account.expiry_secs, id, None));
        account
    }

    pub fn put_order(&mut self, order: Order) -> Arc<Order> {
        let account = order.account;
        let id = order.id;
        let order = Arc::new(order);
        self.remove_order(account, id);
        self.update_quota_usage(account, |used| used.saturating_add(memory_bytes(&order)));
        self.expiries.insert((order.expiry_secs, account, Some(id)));
        self.orders.insert((account, id), Arc::clone(&order));
        order
    }

    /// Shortens the orders and accounts that would last too long now that the time has been set
    /// back to `now_secs`.
    pub(crate) fn limit_expiries(&mut self, now_secs: u64, certificates: &Records) {
        // The records are ordered by expiry, so each account's last certificate wins.
        let mut used_until = BTreeMap::new();
        for record in certificates.after(None).filter(|record| !record.is_future(now_secs)) {
            if let Requester::Acme { account, .. } = record.request.requester {
                used_until.insert(account, record.expiry_secs.max(now_secs));
            }
        }
        for account in self.accounts.clone().values() {
            let idle_since = used_until.get(&account.id).unwrap_or(&now_secs);
            let expiry_secs = account.expiry_secs.min(idle_since.saturating_add(IDLE_ACCOUNT_SECS));
            self.put_account(Account { expiry_secs, ..Account::clone(account) });
        }
        let latest_secs = now_secs.saturating_add(ORDER_SECS);
        for order in self.orders.clone().values().filter(|order| order.expiry_secs > latest_secs) {
            self.put_order(Order { expiry_secs: latest_secs, ..Order::clone(order) });
        }
    }

    pub(crate) fn remove_key(&mut self, id: ObjectId) {
        let accounts = self.accounts().filter(|account| account.external_key == id);
        for account in accounts.map(|account| account.id).collect::<Vec<_>>() {
            self.remove_account(account);
        }
        self.update_quota_usage(id, |used| used.saturating_sub(KEY_BYTES));
        self.keys.remove(&id);
        self.spent.remove(&id);
    }

    /// Removes a batch of expired accounts and orders.
    pub(crate) fn sweep(&mut self, now_secs: u64) {
        let expired = self.expiries.iter().take_while(|(secs, ..)| *secs <= now_secs);
        for (_, account, order) in expired.take(SWEEP_BATCH).copied().collect::<Vec<_>>() {
            match order {
                Some(order) => self.remove_order(account, order),
                None => self.remove_account(account),
            }
        }
    }

    /// Fails if one of the quotas of an account or a key is exceeded.
    pub(crate) fn require_within_quotas(&self, id: ObjectId) -> Result<(), Problem> {
        for quota in self.quotas(id) {
            let used = self.bytes.get(&quota).copied().unwrap_or(0);
            let (name, max) = match quota {
                Quota::Account(_) => ("this account", ACCOUNT_BYTES_MAX),
                Quota::Key(_) => ("this key", KEY_BYTES_MAX),
                Quota::Member(_) => ("one user of a team", CREATOR_BYTES_MAX / 2),
                Quota::Owner(_) if used <= GUARANTEED_BYTES => break,
                Quota::Owner(_) => ("this key's team or creator", CREATOR_BYTES_MAX),
                Quota::AllTeams => ("all users", ALL_TEAMS_BYTES_MAX),
            };
            if used > max {
                return Err(ProblemKind::RateLimited.with_detail(format!(
                    "ACME's storage limit of {} MiB for {name} has been reached. Wait for orders to expire, or remove unused keys: coffer cert acme rm",
                    max >> 20
                )));
            }
        }
        Ok(())
    }

    /// Returns the bytes that each team or user stores.
    pub(crate) fn usage_by_owner(&self) -> impl Iterator<Item = (&str, usize)> {
        self.bytes.range(Quota::Owner(String::new())..).filter_map(|(quota, bytes)| {
            if let Quota::Owner(name) = quota { Some((name.as_str(), *bytes)) } else { None }
        })
    }

    fn remove_account(&mut self, id: ObjectId) {
        for order in self.orders_of(id).map(|order| order.id).collect::<Vec<_>>() {
            self.remove_order(id, order);
        }
        self.update_quota_usage(id, |used| used.saturating_sub(ACCOUNT_BYTES));
        if let Some(account) = self.accounts.remove(&id) {
            self.unindex(&account);
        }
    }

    fn unindex(&mut self, account: &Account) {
        self.by_digest.remove(&account.key.digest());
        self.expiries.remove(&(account.expiry_secs, account.id, None));
    }

    fn remove_order(&mut self, account: ObjectId, id: ObjectId) {
        if let Some(order) = self.orders.remove(&(account, id)) {
            self.expiries.remove(&(order.expiry_secs, account, Some(id)));
            self.update_quota_usage(account, |used| used.saturating_sub(memory_bytes(&order)));
        }
    }

    fn update_quota_usage(&mut self, id: ObjectId, change: impl Fn(usize) -> usize) {
        for quota in self.quotas(id) {
            match change(self.bytes.get(&quota).copied().unwrap_or(0)) {
                0 => self.bytes.remove(&quota),
                used => self.bytes.insert(quota, used),
            };
        }
    }

    /// Returns the quotas that the account or key with this ID counts against.
    fn quotas(&self, id: ObjectId) -> Vec<Quota> {
        let account = self.account(id);
        let key = self.key(account.map_or(id, |account| account.external_key));
        let owner = key.and_then(|key| key.owner());
        let mut quotas = Vec::from_iter(account.map(|_| Quota::Account(id)));
        quotas.extend(key.map(|key| Quota::Key(key.id)));
        let member = key.and_then(|key| key.origin.team.as_ref().and(key.creator.as_ref()));
        quotas.extend(member.map(|creator| Quota::Member(creator.id)));
        quotas.extend(owner.into_iter().flat_map(|owner| [Quota::Owner(owner), Quota::AllTeams]));
        quotas
    }
}

fn memory_bytes(order: &Order) -> usize {
    // Each name is stored once as text, and once in base64 within the certificate.
    let lengths = order
        .contents
        .identifiers
        .iter()
        .map(|identifier| identifier.value.len().saturating_mul(3));
    lengths.flat_map(|bytes| [bytes, IDENTIFIER_BYTES]).fold(ORDER_BYTES, usize::saturating_add)
}
