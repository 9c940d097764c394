//! Checks the encoding of ACME's commands and snapshot records.

use coffer_core::access::{Credential, IdentityName, Names, TokenDigest};
use coffer_core::acme::{
    Account, AcmeAction, ClientChange, ClientStep, Creator, ExternalKey, KeyBlock, KeyOrigin,
    KeySpec, Order, SpentNonces,
};
use coffer_pki::acme::{AccountKey, Algorithm, Identifier, NewOrder, Nonce};
use coffer_pki::workload::{Reason, Serial};

use super::*;

const NONCE: Nonce = Nonce { at_nanos: 5, random: 6 };

fn id(n: u8) -> ObjectId {
    ObjectId::from_entropy([n; 17])
}

fn key() -> ExternalKey {
    let spec = KeySpec::parse("shop", "web", &["*.a.b".into()], &["10.0.0.0/8".into()], 3).unwrap();
    let creator = Some(Creator { name: IdentityName::parse("pat").unwrap(), id: id(9) });
    let origin = KeyOrigin {
        credential: Some(Credential::Token(TokenDigest([3; 32]))),
        from: spec.networks.clone(),
        authors: Vec::new(),
        team: Names::parse("web").ok(),
    };
    ExternalKey {
        id: id(1),
        spec,
        creator,
        uses: 2,
        expiry_secs: 7,
        origin,
        block: Some(KeyBlock::Revoked),
    }
}

fn account_key() -> AccountKey {
    AccountKey { algorithm: Algorithm::EdDsa, bytes: vec![4; 32] }
}

fn new_order() -> NewOrder {
    NewOrder {
        identifiers: vec![Identifier { kind: "dns".into(), value: "C.a.b".into() }],
        not_after_secs: Some(8),
        profile: Some("shop".into()),
        replaces: Some("a.b".into()),
    }
}

#[test]
fn acme_commands_round_trip() {
    let contacts = vec!["mailto:a@b".to_owned()];
    let steps = [
        ClientStep::SetContacts(contacts.clone()),
        ClientStep::Register { external_key: id(1), key: account_key(), contacts },
        ClientStep::Deactivate,
        ClientStep::ChangeKey(account_key()),
        ClientStep::Order(id(3), new_order()),
        ClientStep::DeactivateAuthorization(id(3), 1),
    ];
    let change = |step| ClientChange {
        account: id(2),
        signer: account_key().digest(),
        nonce: NONCE,
        at: Timestamp::from_nanos(7),
        client: "c".into(),
        step,
    };
    let changes = steps.map(|step| AcmeAction::Client(Box::new(change(step))));
    let create_key = AcmeAction::CreateKey { key: Box::new(key()), secret: sealed(1), salt: id(8) };
    let revoke = AcmeAction::Revoke(Serial::from_random([1; 20]), Reason::Superseded, "c".into());
    let actions = [create_key, revoke, AcmeAction::RemoveKey(id(1)), AcmeAction::ResumeKey(id(1))]
        .into_iter()
        .chain(changes);
    let encoded = actions.map(Action::Acme).map(payload).flat_map(|payload| {
        let bytes = encode_payload(&payload);
        assert_eq!(decode_payload(&bytes[..]).unwrap(), payload);
        bytes
    });
    assert_golden("entries-acme", &encoded.collect::<Vec<_>>());
}

#[test]
fn acme_state_is_restored_with_its_quotas() {
    let (mut original, mut builder) = <(StateBuilder, StateBuilder)>::default();
    let acme = original.acme();
    acme.salt = Some(id(8));
    acme.put_key(key());
    acme.spent.insert(id(1), Arc::new(SpentNonces(vec![NONCE])));
    acme.put_account(Account {
        id: id(2),
        external_key: id(1),
        key: account_key(),
        contacts: vec!["mailto:a@b".into()],
        is_deactivated: true,
        expiry_secs: 9,
    });
    acme.put_order(Order {
        id: id(3),
        account: id(2),
        contents: new_order(),
        expiry_secs: 8,
        deactivated: [0].into(),
        chain: Some("pem".into()),
    });
    let state = original.finish();
    let mut bytes = Vec::new();
    for record in snapshot_records(&state) {
        let record = stored::SnapshotRecord { record: Some(record) }.encode_to_vec();
        restore(decode_record(&record).unwrap(), &mut builder).unwrap();
        bytes.extend(record);
    }
    assert_eq!(builder.acme(), state.acme());
    assert_golden("snapshot-acme", &bytes);
}
