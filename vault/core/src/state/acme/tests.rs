//! Tests for the ACME rules that depend on time, on volume, or on the order of commands.

use coffer_pki::acme::{AccountKey, Algorithm, Identifier, NewOrder, Nonce, ProblemKind};
use coffer_pki::workload::{Name, Serial};

use super::*;
use crate::access::{Binding, FOREVER, Identity, IdentityName, Names, Role};
use crate::acme::limits::{IDLE_ACCOUNT_SECS, ORDER_SECS};
use crate::acme::{Creator, KeyOrigin, KeySpec, SpentNonces};
use crate::cluster::hold::TimeChange;
use crate::state::command::Action;
use crate::state::tests::{at, cluster, sealed};
use crate::workload::{CertificateRequest, Charge, Record, Records};

const SECOND: u64 = 1_000_000_000;
const NAME: &str = "a.web.coffer.internal";

fn id(n: u64) -> ObjectId {
    ObjectId::parse(&format!("{n:025}")).unwrap()
}

fn account_public_key(account: ObjectId) -> AccountKey {
    AccountKey { algorithm: Algorithm::EdDsa, bytes: account.as_bytes().to_vec() }
}

fn record(n: u8, request: CertificateRequest) -> Record {
    Record {
        serial: Serial::from_random([n; 20]),
        issuer: id(1),
        key: account_public_key(id(1)).digest(),
        request,
        profile_version: 0,
        issued_secs: 1,
        expiry_secs: 9,
        index: 0,
        revoked: None,
        is_replaced: false,
        is_archived: false,
        charge: Charge::Owner,
    }
}

/// A cluster and its time in seconds. Each new object's ID is the index of the previous entry.
struct Fixture(State, u64);

impl Fixture {
    fn run(&mut self, action: AcmeAction) -> Outcome {
        self.0.run(self.0.index + 1, at(self.1 * SECOND, Action::Acme(action)))
    }

    fn user(&mut self, name: &str, n: u64) -> Creator {
        let name = IdentityName::parse(name).unwrap();
        let policy = Arc::make_mut(&mut self.0.policy);
        policy.put_identity(Identity::new(id(n), name.clone()));
        let identity = name.clone();
        policy.put_binding(Binding {
            identity,
            role: Role::Deployer,
            names: Names::all(),
            until: FOREVER,
        });
        Creator { name, id: id(n) }
    }

    fn key(&mut self, creator: Option<Creator>) -> Option<ObjectId> {
        let spec = KeySpec::parse("", "web", &[NAME.into()], &[], u32::MAX).unwrap();
        let id = id(self.0.index);
        let key = Box::new(ExternalKey {
            id,
            spec,
            creator,
            uses: 0,
            expiry_secs: self.1 + 60,
            origin: KeyOrigin::default(),
            block: None,
        });
        (self.run(AcmeAction::CreateKey { key, secret: sealed(), salt: id }) == Outcome::Done)
            .then_some(id)
    }

    /// Applies a change even if its check fails, as a manager with a stale view would.
    fn change(&mut self, account: ObjectId, step: ClientStep) -> Result<(), ProblemKind> {
        let nonce = Nonce { at_nanos: self.1 * SECOND, random: self.0.index };
        let change = ClientChange {
            account,
            signer: account_public_key(account).digest(),
            nonce,
            step,
            at: Timestamp::from_nanos(nonce.at_nanos),
            client: String::new(),
        };
        let checked = self.0.acme_after(&change);
        let before = Arc::clone(&self.0.acme);
        assert_eq!(
            self.run(AcmeAction::Client(Box::new(change))) == Outcome::Done,
            checked.is_ok()
        );
        assert_eq!(Arc::ptr_eq(&before, &self.0.acme), checked.is_err());
        checked.map(drop).map_err(|problem| problem.kind)
    }

    fn account(&mut self, external_key: ObjectId) -> Result<ObjectId, ProblemKind> {
        let id = id(self.0.index);
        let step = ClientStep::Register {
            external_key,
            key: account_public_key(id),
            contacts: Vec::new(),
        };
        self.change(id, step).map(|()| id)
    }

    fn order(&mut self, account: ObjectId) -> Result<ObjectId, ProblemKind> {
        let identifiers = vec![Identifier { kind: "dns".into(), value: NAME.into() }; 100];
        let id = id(self.0.index);
        let contents = NewOrder { identifiers, ..NewOrder::default() };
        self.change(account, ClientStep::Order(id, contents)).map(|()| id)
    }
}

fn with_account() -> (Fixture, ObjectId, ObjectId) {
    let mut fixture = Fixture(cluster(), 1);
    let pat = fixture.user("pat", 1);
    let key = fixture.key(Some(pat)).unwrap();
    let account = fixture.account(key).unwrap();
    (fixture, key, account)
}

#[test]
fn keys_orders_and_idle_accounts_expire() {
    let (mut fixture, key, account) = with_account();
    fixture.order(account).unwrap();
    fixture.1 += ORDER_SECS;
    assert_eq!(fixture.account(key), Err(ProblemKind::Unauthorized));
    fixture.order(account).unwrap();
    assert_eq!(fixture.0.acme.orders_of(account).count(), 1);
    fixture.1 += IDLE_ACCOUNT_SECS;
    fixture.0.run_until(fixture.1 * SECOND);
    assert_eq!(fixture.order(account), Err(ProblemKind::AccountDoesNotExist));
}

#[test]
fn order_from_a_jump_expires_on_time() {
    let (mut fixture, _, account) = with_account();
    let correct_secs = fixture.1;
    fixture.1 += 400 * ORDER_SECS;
    let order = fixture.order(account).unwrap();
    let set_back = TimeChange::SetBack(Timestamp::from_secs(correct_secs));
    fixture.0.run(fixture.0.index + 1, at(fixture.1 * SECOND, set_back.into()));
    let is_open = |age_secs| fixture.0.acme.order(account, order, correct_secs + age_secs).is_ok();
    assert_eq!([ORDER_SECS - 1, ORDER_SECS].map(is_open), [true, false]);
}

#[test]
fn key_from_a_jump_expires_on_time() {
    let mut fixture = Fixture(cluster(), 400 * ORDER_SECS);
    let pat = fixture.user("pat", 1);
    let key = fixture.key(Some(pat)).unwrap();
    let set_back = TimeChange::SetBack(Timestamp::from_secs(1));
    fixture.0.run(fixture.0.index + 1, at(fixture.1 * SECOND, set_back.into()));
    assert_eq!(fixture.0.acme.key(key).unwrap().expiry_secs, 61);
}

#[test]
fn account_from_a_jump_expires_on_time() {
    let mut fixture = Fixture(cluster(), 400 * ORDER_SECS);
    let pat = fixture.user("pat", 1);
    let key = fixture.key(Some(pat)).unwrap();
    let accounts = [(); 3].map(|()| fixture.account(key).unwrap());
    // The second account has a certificate from the jump, and the third has a valid one.
    for (index, issued_secs) in [(1, fixture.1), (2, 1)] {
        let request =
            fixture.0.acme.key(key).unwrap().request(accounts[usize::from(index)], vec![]);
        let record = Record { issued_secs, expiry_secs: issued_secs + 8, ..record(index, request) };
        fixture.0.workload_mut().records.insert(record);
    }
    let set_back = TimeChange::SetBack(Timestamp::from_secs(1));
    fixture.0.run(fixture.0.index + 1, at(fixture.1 * SECOND, set_back.into()));
    let idle_since = |id| fixture.0.acme.account(id).unwrap().expiry_secs - IDLE_ACCOUNT_SECS;
    assert_eq!(accounts.map(idle_since), [1, 1, 9]);
}

#[test]
fn idle_account_is_dropped_only_after_the_hold() {
    let (mut fixture, _, account) = with_account();
    fixture.1 += IDLE_ACCOUNT_SECS;
    // The first order starts the hold, and the second is placed during it.
    fixture.order(account).unwrap();
    fixture.order(account).unwrap();
    fixture.0.run_until(fixture.1 * SECOND);
    assert_eq!(fixture.order(account), Err(ProblemKind::AccountDoesNotExist));
}

#[test]
fn hold_keeps_expired_orders_until_a_limit() {
    // An account has room for 52 of these orders.
    for (expired_count, expected_count) in [(51, 52), (52, 1)] {
        let (mut fixture, _, account) = with_account();
        for _ in 0..expired_count {
            fixture.order(account).unwrap();
        }
        fixture.1 += 2 * ORDER_SECS;
        fixture.order(account).unwrap();
        assert!(fixture.0.time_history().hold.is_some());
        assert_eq!(fixture.0.acme.orders_of(account).count(), expected_count);
    }
}

#[test]
fn accounts_survive_a_clock_that_was_ahead() {
    let (mut fixture, _, account) = with_account();
    fixture.0.clock = Timestamp::from_nanos(4 * IDLE_ACCOUNT_SECS * SECOND);
    fixture.order(account).unwrap();
}

#[test]
fn caller_without_an_identity_cannot_create_keys() {
    let (Fixture(state, _), id, _) = with_account();
    let spec = state.acme.key(id).unwrap().spec.clone();
    let now = state.clock;
    let created = ExternalKey::new(id, spec, &state.policy.permissions_of_user(None, now), now, 60);
    assert_eq!(created.unwrap_err().kind, RefusalKind::Denied);
}

#[test]
fn acme_storage_is_limited_per_account_key_and_creator() {
    let (mut fixture, key, account) = with_account();
    let [pat, sam] = [("pat", 1), ("sam", 2)].map(|(name, n)| Some(fixture.user(name, n)));
    assert_eq!((0..100).map_while(|_| fixture.order(account).ok()).count(), 52);
    assert_eq!((0..3_000).map_while(|_| fixture.account(key).ok()).count(), 1_785);
    let mut keys: Vec<_> = (0..300).map_while(|_| fixture.key(pat.clone())).collect();
    assert_eq!(keys.len(), 256);
    keys.extend([key, fixture.key(sam).unwrap()]);
    for key in keys {
        fixture.run(AcmeAction::RemoveKey(key));
    }
    Arc::make_mut(&mut fixture.0.acme).salt = None;
    assert_eq!((&*fixture.0.acme, fixture.0.workload.keys.len()), (&Acme::default(), 0));
}

#[test]
fn reusing_creators_name_does_not_reactivate_key() {
    let (mut fixture, _, account) = with_account();
    fixture.user("pat", 2);
    assert_eq!(fixture.order(account), Err(ProblemKind::Unauthorized));
}

#[test]
fn pending_change_by_a_replaced_key_is_refused() {
    let (mut fixture, _, account) = with_account();
    fixture.change(account, ClientStep::ChangeKey(account_public_key(id(99)))).unwrap();
    assert_eq!(fixture.order(account), Err(ProblemKind::AccountDoesNotExist));
}

#[test]
fn finalize_is_checked_again_when_applied() {
    let (mut fixture, _, account) = with_account();
    let id = fixture.order(account).unwrap();
    let state = &fixture.0;
    let now = fixture.0.clock;
    let order = state.acme.order(account, id, 0).unwrap();
    let mut request =
        state.final_request(state.acme.account(account).unwrap(), &order, now).unwrap();
    // The profile allows this name, but the key does not.
    request.names.push(Name::parse("b.web.coffer.internal").unwrap());
    let record = Box::new(record(1, request));
    let step = ClientStep::Finalize { order: id, record, chain: String::new() };
    assert_eq!(fixture.change(account, step), Err(ProblemKind::Unauthorized));
}

#[test]
fn one_account_cannot_fill_its_keys_certificate_records() {
    let (fixture, key, account) = with_account();
    let names = vec![Name::parse(&("a.".repeat(120) + "b")).unwrap(); 100];
    let request = |account| fixture.0.acme.key(key).unwrap().request(account, names.clone());
    let mut records = Records::default();
    for n in 0..100 {
        records.insert(record(n, request(account)));
    }
    let has_room = |account| records.require_capacity(&record(100, request(account))).is_ok();
    assert_eq!([account, id(99)].map(has_room), [false, true]);
}

#[test]
fn forgotten_nonces_stay_spent() {
    let mut spent = SpentNonces::<2>::default();
    let mut spend = |at_nanos| spent.spend(Nonce { at_nanos, random: 0 }, false).is_ok();
    // Nonces from a time when the clock was far ahead must not block later ones.
    assert_eq!([u64::MAX, u64::MAX - 1, 2, 1, 4, 3].map(&mut spend), [true; 6]);
    assert_eq!([1, 2, 3, 4].map(spend), [false; 4]);
}

#[test]
fn hold_keeps_nonces_spent_across_a_jump() {
    for is_on_hold in [false, true] {
        let mut spent = SpentNonces::<4>::default();
        let mut spend = |at_nanos| spent.spend(Nonce { at_nanos, random: 0 }, is_on_hold).is_ok();
        assert!(spend(1) && spend(1 << 60));
        assert_eq!(spend(1), !is_on_hold);
    }
}

#[test]
fn full_acme_storage_leaves_room_for_other_users() {
    let (mut fixture, _, account) = with_account();
    for number in 2..12 {
        let user = fixture.user(&format!("user-{number}"), number);
        while fixture.key(Some(user.clone())).is_some() {}
    }
    for _ in 0..10 {
        fixture.order(account).unwrap();
    }
}

#[test]
fn one_user_gets_half_of_a_teams_acme_storage() {
    let mut fixture = Fixture(cluster(), 1);
    Arc::make_mut(&mut fixture.0.policy).pin_team(Names::parse("web").unwrap());
    let key_counts = [1, 2, 3].map(|number| {
        let user = fixture.user(&format!("user-{number}"), number);
        std::iter::from_fn(|| fixture.key(Some(user.clone()))).count()
    });
    assert_eq!(key_counts, [256, 256, 0]);
    assert!(fixture.0.suggests("coffer cert acme rm"));
}
