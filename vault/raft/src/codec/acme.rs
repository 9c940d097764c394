//! Encoding of ACME's commands and snapshot records.

use std::sync::Arc;

use coffer_core::access::Network;
use coffer_core::acme::{
    Account, Acme, AcmeAction, ClientChange, ClientStep, Creator, ExternalKey, KeyBlock, KeyOrigin,
    KeySpec, Order, SpentNonces,
};
use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;
use coffer_pki::acme::{AccountKey, Algorithm, Identifier, NewOrder, Nonce};
use coffer_pki::workload::{DnsPattern, Reason};
use coffer_proto::stored;
use coffer_proto::stored::acme_action::Action as Stored;
use coffer_proto::stored::acme_change::Step;
use coffer_proto::stored::acme_part::Part;

use super::common::{decode_sealed, encode_sealed, parse_all};
use super::workload::{
    decode_record, decode_serial, encode_record, encode_serial, require_in_range,
};
use super::{CodecError, access, required};

pub(super) fn encode_action(action: &AcmeAction) -> stored::AcmeAction {
    let action = match action {
        AcmeAction::CreateKey { key, secret, salt } => Stored::CreateKey(stored::NewAcmeKey {
            key: Some(encode_key(key)),
            secret: Some(encode_sealed(secret)),
            salt: salt.to_string(),
        }),
        AcmeAction::Revoke(serial, reason, client) => Stored::Revoke(stored::AcmeRevocation {
            serial: encode_serial(*serial),
            reason: reason.as_str().to_owned(),
            client: client.clone(),
        }),
        AcmeAction::ResumeKey(id) => Stored::ResumeKey(id.to_string()),
        AcmeAction::RemoveKey(id) => Stored::RemoveKey(id.to_string()),
        AcmeAction::Client(change) => Stored::Client(stored::AcmeChange {
            account: change.account.to_string(),
            signer: change.signer.bytes().to_vec(),
            nonce: Some(encode_nonce(change.nonce)),
            at: change.at.nanos(),
            client: change.client.clone(),
            step: Some(encode_step(&change.step)),
        }),
    };
    stored::AcmeAction { action: Some(action) }
}

pub(super) fn decode_action(action: stored::AcmeAction) -> Result<AcmeAction, CodecError> {
    Ok(match action.action.ok_or(CodecError::UnknownAction)? {
        Stored::CreateKey(new_key) => AcmeAction::CreateKey {
            key: Box::new(decode_key(required("key", new_key.key)?)?),
            secret: decode_sealed(new_key.secret)?,
            salt: ObjectId::parse(&new_key.salt)?,
        },
        Stored::Revoke(revocation) => AcmeAction::Revoke(
            decode_serial(&revocation.serial)?,
            require_in_range("reason", Reason::parse(&revocation.reason))?,
            revocation.client,
        ),
        Stored::ResumeKey(id) => AcmeAction::ResumeKey(ObjectId::parse(&id)?),
        Stored::RemoveKey(id) => AcmeAction::RemoveKey(ObjectId::parse(&id)?),
        Stored::Client(change) => AcmeAction::Client(Box::new(ClientChange {
            account: ObjectId::parse(&change.account)?,
            signer: access::decode_key(&change.signer)?,
            nonce: decode_nonce(required("nonce", change.nonce)?),
            at: Timestamp::from_nanos(change.at),
            client: change.client,
            step: decode_step(change.step.ok_or(CodecError::UnknownAction)?)?,
        })),
    })
}

/// Encodes a change that an ACME client requested. Some steps reuse the message of a snapshot's
/// account or order, and fill in only the fields that they set.
fn encode_step(step: &ClientStep) -> Step {
    match step {
        ClientStep::Register { external_key, key, contacts } => {
            Step::Register(stored::AcmeAccount {
                external_key: external_key.to_string(),
                key: Some(encode_public(key)),
                contacts: contacts.clone(),
                ..Default::default()
            })
        }
        ClientStep::SetContacts(contacts) => Step::SetContacts(stored::AcmeAccount {
            contacts: contacts.clone(),
            ..Default::default()
        }),
        ClientStep::Deactivate => Step::Deactivate(stored::Blank {}),
        ClientStep::ChangeKey(key) => Step::ChangeKey(encode_public(key)),
        ClientStep::Order(id, contents) => Step::Order(encode_contents(*id, contents)),
        ClientStep::DeactivateAuthorization(order, position) => {
            let order = order.to_string();
            let position = u32::from(*position);
            Step::DeactivateAuthorization(stored::AcmeAuthorization { order, position })
        }
        ClientStep::Finalize { order, record, chain } => Step::Finalize(stored::AcmeCertificate {
            order: order.to_string(),
            record: Some(encode_record(record)),
            chain: chain.clone(),
        }),
    }
}

fn decode_step(step: Step) -> Result<ClientStep, CodecError> {
    Ok(match step {
        Step::Register(account) => ClientStep::Register {
            external_key: ObjectId::parse(&account.external_key)?,
            key: decode_public(required("key", account.key)?)?,
            contacts: account.contacts,
        },
        Step::SetContacts(account) => ClientStep::SetContacts(account.contacts),
        Step::Deactivate(_) => ClientStep::Deactivate,
        Step::ChangeKey(key) => ClientStep::ChangeKey(decode_public(key)?),
        Step::Order(order) => {
            ClientStep::Order(ObjectId::parse(&order.id)?, decode_contents(order))
        }
        Step::DeactivateAuthorization(authorization) => ClientStep::DeactivateAuthorization(
            ObjectId::parse(&authorization.order)?,
            require_in_range("position", authorization.position.try_into().ok())?,
        ),
        Step::Finalize(certificate) => ClientStep::Finalize {
            order: ObjectId::parse(&certificate.order)?,
            record: Box::new(decode_record(required("record", certificate.record)?)?),
            chain: certificate.chain,
        },
    })
}

/// Returns the snapshot records. Each object follows the one whose quota it counts against.
pub(super) fn snapshot_parts(acme: &Acme) -> impl Iterator<Item = stored::AcmePart> {
    let salt = acme.salt.iter().map(|salt| Part::Salt(salt.to_string()));
    let keys = acme.keys_after(None).map(|key| {
        let nonces = acme.spent.get(&key.id).into_iter().flat_map(|spent| spent.0.iter());
        let spent = nonces.copied().map(encode_nonce).collect();
        Part::Key(stored::AcmeKey { spent, ..encode_key(key) })
    });

    let accounts = acme.accounts().map(|account| {
        Part::Account(stored::AcmeAccount {
            id: account.id.to_string(),
            external_key: account.external_key.to_string(),
            key: Some(encode_public(&account.key)),
            contacts: account.contacts.clone(),
            is_deactivated: account.is_deactivated,
            expiry_secs: account.expiry_secs,
        })
    });

    let orders = acme.accounts().flat_map(|account| acme.orders_of(account.id)).map(|order| {
        Part::Order(stored::AcmeOrder {
            account: order.account.to_string(),
            expiry_secs: order.expiry_secs,
            deactivated: order.deactivated.iter().copied().collect(),
            chain: order.chain.clone(),
            ..encode_contents(order.id, &order.contents)
        })
    });

    salt.chain(keys).chain(accounts).chain(orders).map(|part| stored::AcmePart { part: Some(part) })
}

/// Adds one part of a snapshot to `acme`.
pub(super) fn restore(part: stored::AcmePart, acme: &mut Acme) -> Result<(), CodecError> {
    match part.part.ok_or(CodecError::UnknownAction)? {
        Part::Salt(salt) => acme.salt = Some(ObjectId::parse(&salt)?),
        Part::Key(key) => {
            // The state keeps a key's spent nonces apart from the key.
            if !key.spent.is_empty() {
                let spent = SpentNonces(key.spent.iter().copied().map(decode_nonce).collect());
                acme.spent.insert(ObjectId::parse(&key.id)?, Arc::new(spent));
            }
            acme.put_key(decode_key(key)?);
        }
        Part::Account(account) => {
            acme.put_account(Account {
                id: ObjectId::parse(&account.id)?,
                external_key: ObjectId::parse(&account.external_key)?,
                key: decode_public(required("key", account.key)?)?,
                contacts: account.contacts,
                is_deactivated: account.is_deactivated,
                expiry_secs: account.expiry_secs,
            });
        }
        Part::Order(mut order) => {
            acme.put_order(Order {
                id: ObjectId::parse(&order.id)?,
                account: ObjectId::parse(&order.account)?,
                expiry_secs: order.expiry_secs,
                deactivated: order.deactivated.iter().copied().collect(),
                chain: order.chain.take(),
                contents: decode_contents(order),
            });
        }
    }
    Ok(())
}

/// Encodes an external key without its spent nonces, which only `snapshot_parts` adds.
fn encode_key(key: &ExternalKey) -> stored::AcmeKey {
    let ExternalKey { id, spec, creator, uses, expiry_secs, origin, block } = key;
    stored::AcmeKey {
        id: id.to_string(),
        profile: spec.profile.clone(),
        service: spec.service.clone(),
        dns: spec.dns.iter().map(ToString::to_string).collect(),
        ip: spec.networks.iter().map(ToString::to_string).collect(),
        uses_max: spec.uses_max,
        creator: creator.as_ref().map(|creator| creator.name.to_string()),
        creator_id: creator.as_ref().map(|creator| creator.id.to_string()),
        credential: origin.credential.as_ref().map(access::authors::encode_credential),
        from: origin.from.iter().map(ToString::to_string).collect(),
        authors: origin.authors.iter().map(ToString::to_string).collect(),
        team: origin.team.as_ref().map(ToString::to_string),
        is_revoked: *block == Some(KeyBlock::Revoked),
        is_restored: *block == Some(KeyBlock::Restored),
        uses: *uses,
        expiry_secs: *expiry_secs,
        spent: Vec::new(),
    }
}

/// Decodes an external key. Its spent nonces are left to `restore`.
fn decode_key(key: stored::AcmeKey) -> Result<ExternalKey, CodecError> {
    let creator_name = key.creator.as_deref().map(access::decode_identity_name).transpose()?;
    let creator_id = key.creator_id.as_deref().map(ObjectId::parse).transpose()?;
    let block = match (key.is_revoked, key.is_restored) {
        (true, _) => Some(KeyBlock::Revoked),
        (false, true) => Some(KeyBlock::Restored),
        (false, false) => None,
    };

    Ok(ExternalKey {
        id: ObjectId::parse(&key.id)?,
        spec: KeySpec {
            profile: key.profile,
            service: key.service,
            dns: parse_all("dns", &key.dns, DnsPattern::parse)?,
            networks: parse_all("ip", &key.ip, Network::parse)?,
            uses_max: key.uses_max,
        },
        creator: match creator_name {
            Some(name) => Some(Creator { name, id: required("creator", creator_id)? }),
            None => None,
        },
        origin: KeyOrigin {
            credential: key.credential.map(access::authors::decode_credential).transpose()?,
            from: parse_all("from", &key.from, Network::parse)?,
            authors: access::decode_identity_names(&key.authors)?,
            team: key.team.as_deref().map(access::decode_names).transpose()?,
        },
        block,
        uses: key.uses,
        expiry_secs: key.expiry_secs,
    })
}

fn encode_contents(id: ObjectId, contents: &NewOrder) -> stored::AcmeOrder {
    let NewOrder { identifiers, not_after_secs, profile, replaces } = contents.clone();
    let identifier = |Identifier { kind, value }| stored::AcmeIdentifier { kind, value };
    stored::AcmeOrder {
        id: id.to_string(),
        identifiers: identifiers.into_iter().map(identifier).collect(),
        not_after_secs,
        profile,
        replaces,
        ..stored::AcmeOrder::default()
    }
}

fn decode_contents(order: stored::AcmeOrder) -> NewOrder {
    let stored::AcmeOrder { identifiers, not_after_secs, profile, replaces, .. } = order;
    let identifier = |stored::AcmeIdentifier { kind, value }| Identifier { kind, value };
    let identifiers = identifiers.into_iter().map(identifier).collect();
    NewOrder { identifiers, not_after_secs, profile, replaces }
}

fn encode_public(key: &AccountKey) -> stored::AcmePublicKey {
    stored::AcmePublicKey { algorithm: key.algorithm.as_str().to_owned(), key: key.bytes.clone() }
}

fn decode_public(key: stored::AcmePublicKey) -> Result<AccountKey, CodecError> {
    let algorithm = require_in_range("algorithm", Algorithm::parse(&key.algorithm))?;
    Ok(AccountKey { algorithm, bytes: key.key })
}

fn encode_nonce(Nonce { at_nanos, random }: Nonce) -> stored::AcmeNonce {
    stored::AcmeNonce { at_nanos, random }
}

fn decode_nonce(stored::AcmeNonce { at_nanos, random }: stored::AcmeNonce) -> Nonce {
    Nonce { at_nanos, random }
}
