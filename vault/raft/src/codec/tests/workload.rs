//! Sample commands and state for workload certificates.

use coffer_core::access::Names;
use coffer_core::workload::{
    Authority, Ca, CertAction, CertificateRequest, Charge, Holding, Phase, Profile, ProfileSpec,
    Record, Replacement, Requester, ServiceRevision, SharedCertificate, StoredKey,
    TaskCertificateReport, Variables, Workload,
};
use coffer_pki::public;
use coffer_pki::workload::{Name, Reason, Revocation, Serial, Usage};

use super::*;

fn id(n: u8) -> ObjectId {
    ObjectId::from_entropy([n; 17])
}

fn serial(n: u8) -> Serial {
    Serial::from_random([n; 20])
}

fn record(n: u8, requester: Requester) -> Record {
    let service = Some("web".into());
    let hostname = Some("host".into());
    Record {
        charge: Charge::Team(Names::parse("shop-*").unwrap()),
        serial: serial(n),
        issuer: id(2),
        key: public::KeyDigest::from_bytes([3; 32]),
        request: CertificateRequest {
            profile: "shop".into(),
            requester,
            owner: "team shop-*".into(),
            variables: Variables {
                service,
                slot: Some(0),
                hostname,
                address: Some([10, 0, 0, 1].into()),
            },
            names: ["*.a.test", "fd00::1"].map(|name| Name::parse(name).unwrap()).into(),
            usage: Some(Usage::Client),
            ttl_secs: Some(3_600),
            replaces: Some(serial(9)),
        },
        profile_version: 4,
        issued_secs: 5,
        expiry_secs: 6,
        index: 7,
        revoked: Some(Revocation { serial: serial(n), at_secs: 8, reason: Reason::Superseded }),
        is_replaced: n == 1,
        is_archived: n == 2,
    }
}

fn profile() -> Profile {
    let spec = ProfileSpec {
        name: "shop".into(),
        dns: vec![".a.test".into()],
        ip: vec!["node".into(), "fd00::/8".into()],
        allows_wildcards: true,
        usage: Some(Usage::Both),
        ttl_secs: Some(3_600),
        max_ttl_secs: Some(7_200),
        common_name: "service".into(),
        trust_domain: "corp".into(),
        per_hour: Some(5),
    };
    Profile::parse(spec).unwrap()
}

fn ca(n: u8) -> Ca {
    let certificate = "pem".into();
    let cross = "cross".into();
    let subject = "CN=ca".into();
    Ca { id: id(n), root: id(1), certificate, cross, subject, start_secs: 8, expiry_secs: 9 }
}

fn shared_certificate() -> SharedCertificate {
    SharedCertificate { serial: serial(1), key: id(6), leaf: "leaf".into() }
}

fn report() -> TaskCertificateReport {
    let task = id(7).into();
    let serial = Some(serial(1));
    let error = "failed".into();
    TaskCertificateReport { task, position: 1, serial, revision: 3, loaded_revision: 2, error }
}

#[test]
fn certificate_commands_round_trip() {
    let requester = Requester::Service { service: id(4).into(), grant: id(5) };
    let root = Some(ca(1));
    let keys = vec![(id(1), sealed(1))];
    let actions = [
        CertAction::Record(Box::new(record(1, requester)), Some((shared_certificate(), sealed(2)))),
        CertAction::Record(Box::new(record(1, Requester::User)), None),
        CertAction::Revoke(serial(1), Reason::KeyCompromise),
        CertAction::Renew(id(4).into()),
        CertAction::Report(id(8).into(), vec![report()]),
        CertAction::PutProfile(Box::new(profile()), Some(0)),
        CertAction::RemoveProfile("shop".into()),
        CertAction::Replace(Box::new(Replacement {
            expected: 1,
            root,
            signer: ca(2),
            keys,
            is_immediate: true,
        })),
        CertAction::Advance(1),
        CertAction::Abort(2),
        CertAction::RequestCa(id(3), sealed(3)),
        CertAction::Sweep(4),
    ];
    let reseal = KeysAction::Reseal(vec![Resealed {
        location: SealedAt::Workload(id(1)),
        sealed: sealed(4),
    }]);
    let mut encoded = Vec::new();
    for payload in actions.map(Action::Cert).into_iter().chain([Action::Keys(reseal)]).map(payload)
    {
        let bytes = encode_payload(&payload);
        assert_eq!(decode_payload(&bytes[..]).unwrap(), payload);
        encoded.extend(bytes);
    }
    assert_golden("entries-certificates", &encoded);
}

#[test]
fn certificate_state_is_restored_from_a_snapshot() {
    for phase in
        [Phase::Stable, Phase::Reissuing, Phase::Distributing { next: id(3), since_index: 1 }]
    {
        let authority = Authority {
            cas: vec![ca(1), ca(2), ca(3)],
            active: id(2),
            phase,
            version: 3,
            changed_secs: 2,
        };
        let mut builder = StateBuilder::default();
        let workload = builder.workload();
        *workload = Workload {
            authority: Some(Arc::new(authority)),
            requested_key: Some(id(6)),
            revision: 4,
            revocation_index: 5,
            exposed_index: 6,
            ..Workload::default()
        };
        let service = id(4).into();
        let grant = id(5);
        let mut profile = profile();
        profile.version = 7;
        workload.profiles.insert("shop".into(), Arc::new(profile));
        workload.keys.insert(id(6), StoredKey { sealed: sealed(1), index: 8 });
        workload.records.insert(record(
            1,
            Requester::Task { service, grant, task: id(7).into(), node: id(8).into() },
        ));
        workload.records.insert(record(2, Requester::Acme { key: id(1), account: id(2) }));
        workload.shared.insert((service, grant), Arc::new(shared_certificate()));
        workload.services.insert(service, ServiceRevision { changed: 2, renewed: 1 });
        workload.holdings.insert(
            (id(7).into(), 1),
            Arc::new(Holding { report: report(), at_secs: 9, loaded: Some(serial(2)) }),
        );
        let state = builder.finish();
        let mut builder = StateBuilder::default();
        snapshot_records(&state).for_each(|record| restore(record, &mut builder).unwrap());
        assert_eq!(builder.finish().workload(), state.workload());
    }
}
