//! Tests the encoding of issuers, tokens, JWT logins and program sessions in the log and in
//! snapshots.

use coffer_core::access::{
    self, Binding, CodeDigest, FOREVER, IdentityChange, IdentityName, Issuer, IssuerName, JwtEntry,
    JwtLogin, LeaseTerms, Login, Names, Network, Policy, PolicyChange, Role, SessionChange,
};
use coffer_pki::jwt::KeySet;
use coffer_pki::public::KeyDigest as SessionKey;

use super::*;

fn issuer() -> Issuer {
    let zero = "A".repeat(43);
    let keys = format!(r#"{{"keys":[{{"kty":"EC","crv":"P-256","x":"{zero}","y":"{zero}"}}]}}"#);
    let zero_ca = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    Issuer {
        keys: Some(KeySet::parse(keys.as_bytes()).unwrap().into()),
        ca: Some(zero_ca.into()),
        ..Issuer::parse("issuer corp oidc https://id client-id=c scope=a device-flow private")
            .unwrap()
    }
}

/// The number of steps applied to build the policy in the golden snapshot.
const SNAPSHOT_STEPS: usize = 10;

fn steps() -> impl Iterator<Item = (&'static str, PolicyChange)> {
    let [ci, new_name, ops] =
        ["ci", "new", "corp:Ops"].map(|name| IdentityName::parse(name).unwrap());
    let [first, second, person] = [
        "github repository_id=1 environment=a",
        "github repository_id=1 environment=b%20c",
        "corp sub=s",
    ]
    .map(|text| JwtLogin::parse(&format!("jwt {text}")).unwrap());
    let id = ObjectId::from_entropy([7; 17]);
    let key = |n| SessionKey::from_bytes([n; 32]);
    let change = |login: &JwtLogin, n| {
        let digest = access::TokenDigest([n; 32]);
        let until = Timestamp::from_nanos(99);
        let token = access::Token {
            digest,
            until,
            from: vec![Network::parse("10.0.0.0/8").unwrap()],
            used_at: None,
        };
        let add_login = Some(Login::Jwt(login.clone()));
        let add_token = Some(token);
        PolicyChange::Identity(Box::new(IdentityChange {
            add_login,
            add_token,
            ..IdentityChange::new(ci.clone(), id)
        }))
    };
    let job = JwtEntry::new(key(1), second.clone());
    let groups = vec![ops.clone()];
    let code = Some(CodeDigest([2; 32]));
    let new_identity = Some((new_name, id));
    let token = access::TokenDigest([2; 32]);
    let from = [10, 0, 0, 1].into();
    let removal =
        IdentityChange { remove_token: Some(token), ..IdentityChange::new(ci.clone(), id) };
    [
        ("access-set-issuer", PolicyChange::SetIssuer(issuer().into())),
        (
            "access-grant-told",
            PolicyChange::Grant(Binding {
                identity: ops,
                role: Role::Reader,
                names: Names::all(),
                until: FOREVER,
            }),
        ),
        ("access-add-login", change(&first, 1)),
        ("access-add-login-again", change(&second, 2)),
        ("access-jwt-login", PolicyChange::JwtLogin(Box::new(job))),
        (
            "access-oidc-login",
            PolicyChange::JwtLogin(Box::new(JwtEntry {
                session: key(2),
                login: person,
                groups,
                code,
                newcomer: new_identity,
                is_by_device_flow: true,
            })),
        ),
        (
            "access-token-login",
            PolicyChange::TokenLogin { session: key(3), token, from, is_extensible: true },
        ),
    ]
    .into_iter()
    .chain(session_steps(key(3), key(4)))
    .chain([
        ("access-remove-token", PolicyChange::Identity(Box::new(removal))),
        ("access-remove-issuer", PolicyChange::RemoveIssuer { name: issuer().name, force: true }),
    ])
}

fn session_steps(parent: SessionKey, key: SessionKey) -> [(&'static str, PolicyChange); 3] {
    let terms = LeaseTerms { ttl_ns: 20, max_ttl_ns: 50, is_renewable: true };
    let github = Issuer::preset(&IssuerName::parse("github").unwrap()).unwrap();
    let github = Issuer { audiences: vec!["vault".into()], ..github };
    [
        ("access-audiences", PolicyChange::SetIssuer(github.into())),
        ("access-child", PolicyChange::Session(SessionChange::CreateChild { key, parent, terms })),
        ("access-renew", PolicyChange::Session(SessionChange::Renew { key, ttl_ns: 30 })),
    ]
}

/// Removes a field that was added after the vector was written.
fn without_provider_groups(
    mut record: stored::snapshot_record::Record,
) -> stored::snapshot_record::Record {
    if let stored::snapshot_record::Record::Identity(identity) = &mut record {
        identity.provider_groups.clear();
    }
    record
}

#[test]
fn trust_commands_round_trip_and_match_golden_bytes() {
    let mut policy = Policy::empty();
    let timestamp = Timestamp::from_nanos(9);
    for (count, (name, step)) in (1..).zip(steps()) {
        policy = policy.with_change(&step, timestamp).unwrap();
        let command = Command {
            at: timestamp,
            era: 0,
            request: None,
            actor: None,
            action: Action::Access(step),
        };
        let stored = command_to(&command);
        assert_golden(name, &stored.encode_to_vec());
        assert_eq!(command_from(stored, Level::max_supported()).unwrap(), command, "{name}");
        let records = || super::super::access::snapshot_records(&policy);
        let mut builder = StateBuilder::default();
        records().for_each(|record| restore(record, &mut builder).unwrap());
        assert_eq!(*builder.policy(), policy, "{name}");
        if count == SNAPSHOT_STEPS {
            let bytes = records()
                .map(without_provider_groups)
                .flat_map(|record| stored::SnapshotRecord { record: Some(record) }.encode_to_vec());
            assert_golden("snapshot-programs", &bytes.collect::<Vec<_>>());
        }
    }
}
