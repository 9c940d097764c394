//! Checks a client's change, and computes its result without applying it.

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_pki::acme::{AccountKey, NewOrder, Problem, ProblemKind};

use crate::acme::limits::{DOWNLOAD_SECS, IDLE_ACCOUNT_SECS, ORDER_SECS, READY_ORDERS_MAX};
use crate::acme::{
    Account, Acme, AcmeReply, ClientChange, ClientStep, ExternalKey, KeyStatus, Order,
};
use crate::id::ObjectId;
use crate::state::State;
use crate::time::Timestamp;

/// The result of a client's change.
pub struct AcmeUpdate {
    pub(super) next: Acme,
    /// The external key of the client's account.
    pub key: Arc<ExternalKey>,
    pub reply: AcmeReply,
}

impl State {
    /// Computes the result of a change, without applying it.
    pub fn acme_after(&self, change: &ClientChange) -> Result<AcmeUpdate, Problem> {
        let trusted = self.trusted_time(change.at);
        match self.acme_after_sweep(change, trusted) {
            // Expired accounts and orders give way at a limit, even during a hold.
            Err(problem) if problem.kind == ProblemKind::RateLimited && trusted < change.at => {
                self.acme_after_sweep(change, change.at)
            }
            result => result,
        }
    }

    /// Like `acme_after`, but first drops the accounts and orders that had expired by `expired_by`.
    fn acme_after_sweep(
        &self,
        change: &ClientChange,
        expired_by: Timestamp,
    ) -> Result<AcmeUpdate, Problem> {
        let mut next = Acme::clone(&self.acme);
        let now = change.at;
        next.sweep(expired_by.secs());
        self.register_if_new(&mut next, change)?;

        // The account may have changed its key since the manager verified the signature.
        let account = Account::clone(next.account(change.account).ok_or_else(no_account)?);
        if account.key.digest() != change.signer {
            return Err(no_account());
        }
        let key = self.acme_key_of(&account, now)?;

        let spent_nonces = Arc::make_mut(next.spent.entry(key.id).or_default());
        spent_nonces.spend(change.nonce, self.time.hold.is_some())?;
        let reply = self.apply_client_step(&mut next, account, &change.step, now)?;
        Ok(AcmeUpdate { next, key, reply })
    }

    /// Creates the account if a change is a registration, and counts the use of its external key.
    fn register_if_new(&self, next: &mut Acme, change: &ClientChange) -> Result<(), Problem> {
        let ClientStep::Register { external_key, key, contacts } = &change.step else {
            return Ok(());
        };
        let binding_key = self.acme.key(*external_key).ok_or_else(Problem::bad_binding)?;
        if self.acme_key_status(binding_key, change.at) != KeyStatus::Open {
            return Err(Problem::bad_binding());
        }

        let uses = binding_key.uses.saturating_add(1);
        next.put_key(ExternalKey { uses, ..ExternalKey::clone(binding_key) });
        next.put_account(Account {
            id: change.account,
            external_key: binding_key.id,
            key: require_unused_key(next, key)?,
            contacts: contacts.clone(),
            is_deactivated: false,
            expiry_secs: change.at.secs().saturating_add(IDLE_ACCOUNT_SECS),
        });
        next.require_within_quotas(change.account)
    }

    /// Returns an account's external key, provided that the account may make requests.
    pub(super) fn acme_key_of(
        &self,
        account: &Account,
        now: Timestamp,
    ) -> Result<Arc<ExternalKey>, Problem> {
        if account.is_deactivated {
            return Err(ProblemKind::Deactivated.with_detail("this account is deactivated"));
        }
        let key = self.acme.key(account.external_key);
        if key.is_some_and(|key| key.block.is_some()) {
            return Err(ProblemKind::Unauthorized.with_detail(
                "this account's external account key is revoked or suspended; see: coffer cert acme ls",
            ));
        }
        key.filter(|key| key.is_authorized(&self.policy, now.max(self.clock))).cloned().ok_or_else(|| {
            ProblemKind::Unauthorized.with_detail(
                "the creator of this account's external account key may no longer use its profile; see: coffer cert acme ls",
            )
        })
    }

    /// Applies a step to `next` on behalf of an authenticated account, and returns the response.
    fn apply_client_step(
        &self,
        next: &mut Acme,
        mut account: Account,
        step: &ClientStep,
        now: Timestamp,
    ) -> Result<AcmeReply, Problem> {
        match step {
            // The caller has already created the account.
            ClientStep::Register { .. } => {}
            ClientStep::SetContacts(contacts) => account.contacts.clone_from(contacts),
            ClientStep::Deactivate => account.is_deactivated = true,
            ClientStep::ChangeKey(key) => account.key = require_unused_key(next, key)?,
            ClientStep::Order(id, contents) => {
                // Refuse the order now if it could never be finalized.
                self.acme_request(&account, contents, now)?;
                return add_order(next, account.id, *id, contents, now.secs());
            }
            ClientStep::DeactivateAuthorization(id, position) => {
                let mut order = Arc::unwrap_or_clone(next.order(account.id, *id, now.secs())?);
                order.deactivated.insert(*position);
                return Ok(AcmeReply::Authorization(next.put_order(order), *position));
            }
            ClientStep::Finalize { order, record, chain } => {
                let mut order = Arc::unwrap_or_clone(next.order(account.id, *order, now.secs())?);
                self.require_matches_order(&account, &order, record, now)?;

                // The account must outlive its certificate, so that it can renew it.
                let expiry_secs = record.expiry_secs.saturating_add(IDLE_ACCOUNT_SECS);
                account.expiry_secs = account.expiry_secs.max(expiry_secs);
                next.put_account(account);

                // Keep the order only until the client has had time to download the chain.
                order.chain = Some(chain.clone());
                order.expiry_secs = now.secs().saturating_add(DOWNLOAD_SECS);
                return Ok(AcmeReply::Order(next.put_order(order)));
            }
        }

        // The steps that get here concern only the account.
        Ok(AcmeReply::Account(next.put_account(account)))
    }
}

pub(super) fn no_account() -> Problem {
    ProblemKind::AccountDoesNotExist.with_detail(
        "this account does not exist: register with a key from 'coffer cert acme create'",
    )
}

fn require_unused_key(acme: &Acme, key: &AccountKey) -> Result<AccountKey, Problem> {
    let Some(owner) = acme.account_by_key(key.digest()) else { return Ok(key.clone()) };
    let problem = ProblemKind::KeyInUse.with_detail("an account already has this key");
    Err(Problem { account: Some(owner.id.to_string()), ..problem })
}

fn add_order(
    next: &mut Acme,
    account: ObjectId,
    id: ObjectId,
    contents: &NewOrder,
    now_secs: u64,
) -> Result<AcmeReply, Problem> {
    let unexpired = next.orders_of(account).filter(|order| now_secs < order.expiry_secs);
    if unexpired.filter(|order| order.is_ready()).count() >= READY_ORDERS_MAX {
        return Err(ProblemKind::RateLimited.with_detail(format!(
            "this account has {READY_ORDERS_MAX} open orders: finalize some, or wait a day for them to expire"
        )));
    }
    let order = next.put_order(Order {
        id,
        account,
        contents: contents.clone(),
        expiry_secs: now_secs.saturating_add(ORDER_SECS),
        deactivated: BTreeSet::new(),
        chain: None,
    });
    next.require_within_quotas(account)?;
    Ok(AcmeReply::NewOrder(order))
}
