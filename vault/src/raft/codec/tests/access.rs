//! Identities, bindings and logins, in the log and in snapshots.

use pki::public::KeyDigest as SessionKey;
use pki::ssh::Fingerprint;
use vault_core::access::{
    Binding, Caller, CodeDigest, FOREVER, IdentityChange, Login, Names, RefusalKind, Role, Step,
    SubjectName,
};
use vault_core::cluster::ApiRoot;

use super::*;

fn steps() -> Vec<(&'static str, Action)> {
    let [alice, team, group] =
        ["alice", "team", "local:coffer"].map(|name| SubjectName::parse(name).unwrap());
    let (id, session, code) =
        (ObjectId::from_entropy([7; 17]), SessionKey::from_bytes([1; 32]), CodeDigest([2; 32]));
    let bound = |subject: &SubjectName, until| Binding {
        subject: subject.clone(),
        role: Role::Developer,
        names: Names::all(),
        until,
    };
    let change = |code| IdentityChange {
        invite: Some(code),
        grant: Some(bound(&alice, Timestamp::from_nanos(1 << 60))),
        is_suspended: Some(false),
        until: Some(FOREVER),
        add_login: Some(Login::User(NodeId::from_entropy([2; 17]), 1000)),
        ..IdentityChange::of(alice.clone(), id)
    };
    let steps = [
        ("access-invite", Step::Identity(Box::new(change(code)))),
        ("access-login", Step::Login { session, by: Fingerprint([3; 32]), code: Some(code) }),
        ("access-invite-again", Step::Identity(Box::new(change(CodeDigest([4; 32]))))),
        (
            "access-group",
            Step::Group { name: team.clone(), add: vec![alice.clone()], remove: Vec::new() },
        ),
        ("access-grant", Step::Grant(bound(&team, FOREVER))),
        ("access-revoke", Step::Revoke(bound(&group, FOREVER))),
        ("access-logout", Step::Logout(SessionKey::from_bytes([9; 32]))),
        ("access-remove", Step::Remove(group)),
    ];
    let root = Action::SetApiRoot(
        ApiRoot { certificate: "pem".into(), key: sealed(7), is_known_to_former: true },
        false,
    );
    let others = [("access-api-root", root), ("access-read", Action::Read(vec![(id, 3)]))];
    steps.into_iter().map(|(name, step)| (name, Action::Access(step))).chain(others).collect()
}

#[test]
fn every_step_reads_as_it_was_written_and_is_written_as_it_always_was() {
    for (name, action) in steps() {
        let key = Some(SessionKey::from_bytes([5; 32]));
        let actor = Some(Actor { caller: Some(Caller::Remote), key, ..Actor::NOBODY });
        let command = Command { at: Timestamp::from_nanos(9), request: None, actor, action };
        let stored = command_to(&command);
        assert_golden(name, &stored.encode_to_vec());
        assert_eq!(command_from(stored, Level::known()).unwrap(), command, "{name}");
    }
    let refused = Outcome::Refused(RefusalKind::Denied.because("no").into());
    assert_eq!(outcome_from(Some(outcome_to(&refused))).unwrap(), refused);
}

/// Above all, a binding of a built-in group that was taken away does not come back.
#[test]
fn a_policy_comes_back_from_a_snapshot_as_it_was() {
    let mut state = State::default();
    let created = Action::CreateCluster(Box::new(create_cluster()));
    for (index, action) in
        (1..).zip([created].into_iter().chain(steps().into_iter().map(|step| step.1)))
    {
        state.apply(
            index,
            Command { at: Timestamp::from_nanos(index), request: None, actor: None, action },
        );
        let mut restoring = Restoring::default();
        records_of(&state).for_each(|record| restore(record, &mut restoring).unwrap());
        let restored = restoring.finish();
        assert_eq!(
            (restored.policy(), restored.cluster()),
            (state.policy(), state.cluster()),
            "{index}"
        );
    }
    let records = super::super::access::records_of(state.policy());
    let bytes =
        records.flat_map(|record| stored::SnapshotRecord { record: Some(record) }.encode_to_vec());
    assert_golden("snapshot-policy", &bytes.collect::<Vec<_>>());
}
