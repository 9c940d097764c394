//! Checks the encoding of registered service instances.

use coffer_core::access::IdentityName;
use coffer_core::catalog::Health;
use coffer_core::catalog::instance_spec::{CheckSpec, InstanceSpec, Probe};
use coffer_core::catalog::registration::{CheckReport, Owner, Registration, RegistrationAction};

use super::*;

fn instance() -> Registration {
    let probes =
        [None, Probe::parse_tcp("[fd::1]:5").ok(), Probe::parse_http("http://[fd::1]").ok()];
    let checks = probes.map(|probe| CheckSpec {
        id: "check".into(),
        name: "name".into(),
        probe,
        period_ms: 1,
        timeout_ms: 2,
        deregister_after_ms: 3,
        status: Health::Warning,
    });
    let [serial, id] = [1, 2].map(|n| ObjectId::from_entropy([n; 17]));
    let spec = InstanceSpec {
        id: "web/1".into(),
        service: ServiceName::parse("Web").unwrap(),
        address: Some([10; 4].into()),
        port: 80,
        tags: ["tag".into()].into(),
        meta: Labels::parse([("key".into(), "value".into())].into()).unwrap(),
        checks: checks.into(),
    };
    let owner = Owner { id, name: IdentityName::parse("app").unwrap() };
    Registration { serial, owner, agent: "fd::1".parse().unwrap(), spec }
}

#[test]
fn registration_commands_round_trip() {
    let serial = instance().serial;
    let changed = vec![(serial, vec![Health::Passing, Health::Critical])];
    let actions = [
        RegistrationAction::Register(Box::new(instance())),
        RegistrationAction::Deregister(serial),
        RegistrationAction::Report(CheckReport { changed, expired: vec![serial] }),
    ];
    let encoded = actions.map(|action| {
        let payload = payload(Action::Service(ServiceAction::Registration(action)));
        let bytes = encode_payload(&payload);
        assert_eq!(decode_payload(&bytes[..]).unwrap(), payload);
        bytes
    });
    assert_golden("entries-registration", &encoded.concat());
}

#[test]
fn registrations_are_restored_from_snapshots() {
    let (mut original, mut builder) = <(StateBuilder, StateBuilder)>::default();
    original.registration(instance());
    let state = original.finish();
    snapshot_records(&state).for_each(|record| restore(record, &mut builder).unwrap());
    assert_eq!(builder.finish().registrations(), state.registrations());
}
