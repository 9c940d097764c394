//! Tests the encoding of identities, bindings and logins in the log and in snapshots.

use coffer_core::access::{
    AccessRequest, Author, Batch, Binding, Caller, CodeDigest, Credential, Decision, Delegation,
    FOREVER, IdentityChange, IdentityName, Login, Names, Policy, PolicyChange, RefusalKind,
    RequestChange, RequestedGrant, Role, Verdict,
};
use coffer_core::audit::attribution::Note;
use coffer_core::cluster::ApiRoot;
use coffer_core::state::command::{ClusterAction, SecretAction};
use coffer_pki::public::KeyDigest as SessionKey;
use coffer_pki::ssh::Fingerprint;

use super::*;

fn steps() -> Vec<(&'static str, Action)> {
    let [alice, team, group] =
        ["alice", "team", "local:coffer"].map(|name| IdentityName::parse(name).unwrap());
    let id = ObjectId::from_entropy([7; 17]);
    let session = SessionKey::from_bytes([1; 32]);
    let code = CodeDigest([2; 32]);
    let binding = |identity: &IdentityName, until| Binding {
        identity: identity.clone(),
        role: Role::Developer,
        names: Names::all(),
        until,
    };
    let change = |code| IdentityChange {
        invite: Some(code),
        grant: Some(binding(&alice, Timestamp::from_nanos(1 << 60))),
        is_suspended: Some(false),
        until: Some(FOREVER),
        add_login: Some(Login::User(NodeId::from_entropy([2; 17]), 1000)),
        ..IdentityChange::new(alice.clone(), id)
    };
    let steps = [
        ("access-invite", PolicyChange::Identity(Box::new(change(code)))),
        (
            "access-login",
            PolicyChange::Login { session, by: Fingerprint([3; 32]), code: Some(code) },
        ),
        ("access-invite-again", PolicyChange::Identity(Box::new(change(CodeDigest([4; 32]))))),
        (
            "access-group",
            PolicyChange::Group {
                name: team.clone(),
                add: vec![alice.clone()],
                remove: Vec::new(),
            },
        ),
        ("access-grant", PolicyChange::Grant(binding(&team, FOREVER))),
        ("access-revoke", PolicyChange::Revoke(binding(&group, FOREVER))),
        ("access-logout", PolicyChange::Logout(SessionKey::from_bytes([9; 32]))),
        ("access-remove", PolicyChange::Remove(group)),
    ];
    let root = Action::Cluster(ClusterAction::SetApiRoot(
        ApiRoot { certificate: "pem".into(), key: sealed(7), is_exposed: true },
        false,
    ));
    let others = [
        ("access-api-root", root),
        ("access-read", Action::Secret(SecretAction::Read(vec![(id, 3)]))),
    ];
    steps.into_iter().map(|(name, step)| (name, Action::Access(step))).chain(others).collect()
}

#[test]
fn access_commands_round_trip_and_match_golden_bytes() {
    for (name, action) in steps() {
        let key = Some(SessionKey::from_bytes([5; 32]));
        let actor = Some(Actor { caller: Some(Caller::Remote), key, ..Actor::CLUSTER });
        let command =
            Command { at: Timestamp::from_nanos(9), era: 0, request: None, actor, action };
        let stored = command_to(&command);
        assert_golden(name, &stored.encode_to_vec());
        assert_eq!(command_from(stored, Level::max_supported()).unwrap(), command, "{name}");
    }
    let refused = Outcome::Refused(RefusalKind::Denied.with_message("no").into());
    assert_eq!(decode_outcome(Some(encode_outcome(&refused))).unwrap(), refused);
}

/// Restoring must not bring back a built-in group's binding that was revoked.
#[test]
fn policy_is_restored_from_snapshot() {
    let mut state = State::default();
    let create_action = Action::Cluster(ClusterAction::Create(Box::new(create_cluster())));
    for (index, action) in
        (1..).zip([create_action].into_iter().chain(steps().into_iter().map(|step| step.1)))
    {
        state.apply(
            index,
            Command {
                at: Timestamp::from_nanos(index),
                era: 0,
                request: None,
                actor: None,
                action,
            },
        );
        let mut builder = StateBuilder::default();
        snapshot_records(&state).for_each(|record| restore(record, &mut builder).unwrap());
        let restored = builder.finish();
        assert_eq!(
            (restored.policy(), restored.cluster()),
            (state.policy(), state.cluster()),
            "{index}"
        );
    }
    let records = super::super::access::snapshot_records(state.policy());
    let bytes =
        records.flat_map(|record| stored::SnapshotRecord { record: Some(record) }.encode_to_vec());
    assert_golden("snapshot-policy", &bytes.collect::<Vec<_>>());
}

#[test]
fn access_requests_and_batches_round_trip() {
    let [alice, bob] = ["alice", "bob"].map(|name| IdentityName::parse(name).unwrap());
    let [id, requester] = [1, 2].map(|byte| ObjectId::from_entropy([byte; 17]));
    let role = Role::Reader;
    let names = Names::all();
    let reason = Note::new("why");
    let grant = RequestedGrant { identity: alice.clone(), role, names, duration_secs: 60, reason };
    let decision = Decision { verdict: Verdict::Denied, decided_by: Some(bob) };
    let batch = Batch {
        index: 7,
        steps: vec![PolicyChange::Grant(grant.binding(FOREVER)), PolicyChange::Remove(alice)],
    };
    for (name, step) in [
        ("access-request", PolicyChange::Request(RequestChange::Open(id, grant.clone()))),
        ("access-request-close", PolicyChange::Request(RequestChange::Close(id, decision.clone()))),
        ("access-apply", PolicyChange::Apply(batch)),
    ] {
        let action = Action::Access(step);
        let command =
            Command { at: Timestamp::from_nanos(9), era: 0, request: None, actor: None, action };
        let stored = command_to(&command);
        assert_golden(name, &stored.encode_to_vec());
        assert_eq!(command_from(stored, Level::max_supported()).unwrap(), command, "{name}");
    }
    let mut policy = Policy::empty();
    let until = Timestamp::from_nanos(9);
    policy.put_request(AccessRequest { id, requester, grant, until, decision: Some(decision) });
    policy.set_index(7);
    let mut builder = StateBuilder::default();
    let mut bytes = Vec::new();
    for record in super::super::access::snapshot_records(&policy) {
        bytes.extend(stored::SnapshotRecord { record: Some(record.clone()) }.encode_to_vec());
        restore(record, &mut builder).unwrap();
    }
    assert_golden("snapshot-requests", &bytes);
    assert_eq!(*builder.policy(), policy);
}

#[test]
fn authors_teams_and_former_logins_are_restored() {
    let name = IdentityName::parse("alice").unwrap();
    let team = Names::parse("shop-*").unwrap();
    let credential = Some(Credential::Login(Login::SshKey(Fingerprint([1; 32]))));
    let author = Author {
        name: name.clone(),
        credential,
        is_cluster_admin: true,
        is_frozen: true,
        sponsors: [name.clone()].into(),
    };
    let mut original = StateBuilder::default();
    original.policy().pin_team(team.clone());
    let former =
        coffer_core::access::FormerLogin { owners: vec![name.clone()], index: 7, is_blocked: true };
    original.policy().put_former_login(Login::SshKey(Fingerprint([3; 32])), former);
    for delegation in [
        Delegation::Binding(Role::Certifier, team),
        Delegation::Group(name.clone()),
        Delegation::Reinstatement,
        Delegation::Credential(Credential::Invitation(CodeDigest([2; 32]))),
    ] {
        original.policy().put_author(name.clone(), delegation, author.clone());
    }
    let state = original.finish();
    let mut restored = StateBuilder::default();
    snapshot_records(&state).for_each(|record| restore(record, &mut restored).unwrap());
    assert_eq!(restored.policy(), state.policy());
}
