//! Checks the encoding of the history of access, and of cases.

use coffer_core::access::{self, IdentityName, Names};
use coffer_core::exposure::{
    Case, CaseAction, ClusterKey, Fingerprint, Freeze, Item, ItemKind, ItemState, Items, Party,
    Reason, RemovedNode, RestoreGap, Sighting, Signature, Span, Subject, Target, Workload,
};
use coffer_core::secret::VersionRef;

use super::*;

const TIME: Timestamp = Timestamp::from_nanos(5);
const SPAN: Span = Span { from: TIME, until: Timestamp::from_nanos(6), is_merged: true };

fn object() -> ObjectId {
    ObjectId::from_entropy([1; 17])
}

fn bob() -> IdentityName {
    IdentityName::parse("bob").unwrap()
}

fn signature() -> Arc<Signature> {
    Arc::new(Signature { by: "alice".into(), at: TIME, note: "note".into() })
}

fn item() -> Item {
    let mentions = vec![(access::Kind::Secret, "a/b c".into())];
    Item {
        key: "key".into(),
        kind: ItemKind::Duplicate,
        scope: "db".into(),
        reason: Arc::new(Reason { text: "text".into(), mentions, is_gap: true, is_unsure: false }),
        versions: vec![1, 2],
        fingerprints: vec![Fingerprint(3)],
        state: ItemState::Accepted,
        closed: Some(signature()),
        rounds_left: Some(0),
        is_forced: true,
        index: 4,
    }
}

#[test]
fn case_commands_round_trip() {
    let subjects = [
        Subject::Identity(bob()),
        Subject::Token("3fa2".into(), bob()),
        Subject::Node(object().into()),
        Subject::Version(object(), 2),
    ];
    let openings =
        subjects.map(|subject| CaseAction::Open { subject, since: TIME, note: "note".into() });
    let actions = openings.into_iter().chain([
        CaseAction::Record(1, vec![item()]),
        CaseAction::Settle {
            case: 1,
            keys: vec!["key".into()],
            is_accepted: true,
            note: "note".into(),
        },
        CaseAction::Adopt(1, "key".into()),
        CaseAction::Rotate { case: 1, key: "key".into(), is_forced: false },
        CaseAction::Rotate { case: 1, key: "key".into(), is_forced: true },
        CaseAction::StartRound(1, "key".into()),
        CaseAction::Reopen(1, "key".into()),
        CaseAction::Close(1),
        CaseAction::Remove(1),
        CaseAction::AcceptGap("note".into()),
    ]);
    let encoded = actions.map(|action| {
        let payload = payload(Action::Case(action));
        let bytes = encode_payload(&payload);
        assert_eq!(decode_payload(&bytes[..]).unwrap(), payload);
        bytes
    });
    assert_golden("entries-cases", &encoded.collect::<Vec<_>>().concat());
}

#[test]
fn history_and_cases_are_restored_from_snapshots() {
    let (mut original, mut builder) = <(StateBuilder, StateBuilder)>::default();
    let exposure = original.exposure();
    let id = object();
    let team = Names::parse("shop-*").unwrap();
    let workload =
        Workload { team: team.clone(), id: Some(id.into()), title: "volume shop".into() };
    let workload = Party::Workload(Arc::new(workload));
    for link in [
        (Party::Node(id.into()), Target::Cluster),
        (Party::Anyone, Target::Names(team.clone(), Some(access::Role::Reader))),
        (Party::Token("3fa2".into()), Target::Through(Party::Identity(bob()))),
        (Party::Identity(bob()), Target::Created(workload.clone())),
        (Party::Identity(bob()), Target::Gift(bob(), Box::new(Target::Names(team.clone(), None)))),
        (workload, Target::Secret(id, Some(VersionRef::Number(1)))),
    ] {
        exposure.links.open.insert(link.clone(), SPAN);
        let ledger = exposure.links.ledgers.entry(team.clone()).or_default();
        ledger.exact.insert(link.clone(), vec![SPAN, Span::since(TIME)]);
        ledger.merged.insert(link, SPAN);
    }
    let sighting = Sighting {
        secret: Some(id),
        name: "db".into(),
        versions: 1..=2,
        span: SPAN,
        current: Some(SPAN),
    };
    exposure.sightings.past.insert(Fingerprint(3), vec![Arc::new(sighting)]);
    exposure
        .removed_nodes
        .insert(id.into(), RemovedNode { hostname: "web".into(), at: TIME, is_suspect: true });
    exposure.gap = Some(Arc::new(RestoreGap { span: SPAN, acceptance: Some(signature()) }));
    let versions = [((id, VersionRef::parse("current").unwrap()), 2)].into();
    exposure.frozen.insert(id.into(), Arc::new(Freeze { cases: [2].into(), versions }));
    exposure.replaced_keys.insert(ClusterKey::RootCa, TIME);
    exposure.join_tokens.insert(id.into(), [None, Some(id.into())].into());
    exposure.last_case = 3;
    let case = Case {
        number: 2,
        subject: Subject::Identity(bob()),
        title: "bob".into(),
        since: TIME,
        opened: signature(),
        index: 7,
        is_by_team: true,
        closed_at: Some(TIME),
        items: Items::unit(item().key, Arc::new(item())),
    };
    exposure.cases.insert(2, case);
    let state = original.finish();
    snapshot_records(&state).for_each(|record| restore(record, &mut builder).unwrap());
    assert_eq!(builder.finish().exposure(), state.exposure());
}
