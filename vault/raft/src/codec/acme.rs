//! Encoding of ACME's commands and snapshot records.

use std::sync::Arc;

use coffer_core::access::Network;
use coffer_core::acme::{
    Account, Acme, AcmeAction, ClientChange, ClientStep, Creator, ExternalKey, KeySpec, Order,
    SpentNonces,
};
use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;
use coffer_pki::acme::{AccountKey, Algorithm, Identifier, NewOrder, Nonce};
use coffer_pki::workload::{DnsPattern, Reason};
use coffer_proto::stored;
use coffer_proto::stored::acme_action::Action as Stored;
use coffer_proto::stored::acme_change::Step;
use coffer_proto::stored::acme_part::Part;

use super::common::{sealed_from, sealed_to};
use super::workload::{record_from, record_to, serial_from, serial_to, valid};
use super::{CodecError, access, required};

pub(super) fn action_to(action: &AcmeAction) -> stored::AcmeAction {
    let action = match action {
        AcmeAction::CreateKey { key, secret, salt } => Stored::CreateKey(stored::NewAcmeKey {
            key: Some(key_to(key, &[])),
            secret: Some(sealed_to(secret)),
            salt: salt.to_string(),
        }),
        AcmeAction::Revoke(serial, reason, client) => Stored::Revoke(stored::AcmeRevocation {
            serial: serial_to(*serial),
            reason: reason.as_str().to_owned(),
            client: client.clone(),
        }),
        AcmeAction::RemoveKey(id) => Stored::RemoveKey(id.to_string()),
        AcmeAction::Client(change) => Stored::Client(stored::AcmeChange {
            account: change.account.to_string(),
            signer: change.signer.bytes().to_vec(),
            nonce: Some(nonce_to(change.nonce)),
            at: change.at.nanos(),
            client: change.client.clone(),
            step: Some(step_to(&change.step)),
        }),
    };
    stored::AcmeAction { action: Some(action) }
}

pub(super) fn action_from(action: stored::AcmeAction) -> Result<AcmeAction, CodecError> {
    Ok(match action.action.ok_or(CodecError::UnknownAction)? {
        Stored::CreateKey(new_key) => AcmeAction::CreateKey {
            key: Box::new(key_from(required("key", new_key.key)?)?),
            secret: sealed_from(new_key.secret)?,
            salt: ObjectId::parse(&new_key.salt)?,
        },
        Stored::Revoke(revocation) => AcmeAction::Revoke(
            serial_from(&revocation.serial)?,
            valid("reason", Reason::parse(&revocation.reason))?,
            revocation.client,
        ),
        Stored::RemoveKey(id) => AcmeAction::RemoveKey(ObjectId::parse(&id)?),
        Stored::Client(change) => AcmeAction::Client(Box::new(ClientChange {
            account: ObjectId::parse(&change.account)?,
            signer: access::key_from(&change.signer)?,
            nonce: nonce_from(required("nonce", change.nonce)?),
            at: Timestamp::from_nanos(change.at),
            client: change.client,
            step: step_from(change.step.ok_or(CodecError::UnknownAction)?)?,
        })),
    })
}

fn step_to(step: &ClientStep) -> Step {
    let account = stored::AcmeAccount::default();
    match step {
        ClientStep::Register { external_key, key, contacts } => {
            Step::Register(stored::AcmeAccount {
                external_key: external_key.to_string(),
                key: Some(public_to(key)),
                contacts: contacts.clone(),
                ..account
            })
        }
        ClientStep::SetContacts(contacts) => {
            Step::SetContacts(stored::AcmeAccount { contacts: contacts.clone(), ..account })
        }
        ClientStep::Deactivate => Step::Deactivate(stored::Blank {}),
        ClientStep::ChangeKey(key) => Step::ChangeKey(public_to(key)),
        ClientStep::Order(id, contents) => Step::Order(contents_to(*id, contents)),
        ClientStep::DeactivateAuthorization(order, position) => {
            let order = order.to_string();
            let position = u32::from(*position);
            Step::DeactivateAuthorization(stored::AcmeAuthorization { order, position })
        }
        ClientStep::Finalize { order, record, chain } => Step::Finalize(stored::AcmeCertificate {
            order: order.to_string(),
            record: Some(record_to(record)),
            chain: chain.clone(),
        }),
    }
}

fn step_from(step: Step) -> Result<ClientStep, CodecError> {
    Ok(match step {
        Step::Register(account) => ClientStep::Register {
            external_key: ObjectId::parse(&account.external_key)?,
            key: public_from(required("key", account.key)?)?,
            contacts: account.contacts,
        },
        Step::SetContacts(account) => ClientStep::SetContacts(account.contacts),
        Step::Deactivate(_) => ClientStep::Deactivate,
        Step::ChangeKey(key) => ClientStep::ChangeKey(public_from(key)?),
        Step::Order(order) => ClientStep::Order(ObjectId::parse(&order.id)?, contents_from(order)),
        Step::DeactivateAuthorization(authorization) => ClientStep::DeactivateAuthorization(
            ObjectId::parse(&authorization.order)?,
            valid("position", authorization.position.try_into().ok())?,
        ),
        Step::Finalize(certificate) => ClientStep::Finalize {
            order: ObjectId::parse(&certificate.order)?,
            record: Box::new(record_from(required("record", certificate.record)?)?),
            chain: certificate.chain,
        },
    })
}

/// Returns the snapshot records. Each object follows the one whose quota it counts against.
pub(super) fn parts_of(acme: &Acme) -> impl Iterator<Item = stored::AcmePart> {
    let salt = acme.salt.iter().map(|salt| Part::Salt(salt.to_string()));
    let spent_nonces = |id| acme.spent.get(id).map_or(&[][..], |spent| &spent.0);
    let keys = acme.keys_after(None).map(move |key| Part::Key(key_to(key, spent_nonces(&key.id))));
    let accounts = acme.accounts().map(|account| {
        Part::Account(stored::AcmeAccount {
            id: account.id.to_string(),
            external_key: account.external_key.to_string(),
            key: Some(public_to(&account.key)),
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
            ..contents_to(order.id, &order.contents)
        })
    });
    salt.chain(keys).chain(accounts).chain(orders).map(|part| stored::AcmePart { part: Some(part) })
}

pub(super) fn restore(part: stored::AcmePart, acme: &mut Acme) -> Result<(), CodecError> {
    match part.part.ok_or(CodecError::UnknownAction)? {
        Part::Salt(salt) => acme.salt = Some(ObjectId::parse(&salt)?),
        Part::Key(key) => {
            if !key.spent.is_empty() {
                let spent = SpentNonces(key.spent.iter().copied().map(nonce_from).collect());
                acme.spent.insert(ObjectId::parse(&key.id)?, Arc::new(spent));
            }
            acme.put_key(key_from(key)?);
        }
        Part::Account(account) => {
            acme.put_account(Account {
                id: ObjectId::parse(&account.id)?,
                external_key: ObjectId::parse(&account.external_key)?,
                key: public_from(required("key", account.key)?)?,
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
                contents: contents_from(order),
            });
        }
    }
    Ok(())
}

fn key_to(key: &ExternalKey, spent: &[Nonce]) -> stored::AcmeKey {
    let ExternalKey { id, spec, creator, uses, expiry_secs } = key;
    stored::AcmeKey {
        id: id.to_string(),
        profile: spec.profile.clone(),
        service: spec.service.clone(),
        dns: spec.dns.iter().map(ToString::to_string).collect(),
        ip: spec.networks.iter().map(ToString::to_string).collect(),
        uses_max: spec.uses_max,
        creator: creator.as_ref().map(|creator| creator.name.to_string()),
        creator_id: creator.as_ref().map(|creator| creator.id.to_string()),
        uses: *uses,
        expiry_secs: *expiry_secs,
        spent: spent.iter().copied().map(nonce_to).collect(),
    }
}

fn key_from(key: stored::AcmeKey) -> Result<ExternalKey, CodecError> {
    let name = key.creator.as_deref().map(access::subject_from).transpose()?;
    let id = key.creator_id.as_deref().map(ObjectId::parse).transpose()?;
    Ok(ExternalKey {
        id: ObjectId::parse(&key.id)?,
        spec: KeySpec {
            profile: key.profile,
            service: key.service,
            dns: valid("dns", key.dns.iter().map(|text| DnsPattern::parse(text).ok()).collect())?,
            networks: valid("ip", key.ip.iter().map(|text| Network::parse(text).ok()).collect())?,
            uses_max: key.uses_max,
        },
        creator: name
            .map(|name| required("creator", id).map(|id| Creator { name, id }))
            .transpose()?,
        uses: key.uses,
        expiry_secs: key.expiry_secs,
    })
}

fn contents_to(id: ObjectId, contents: &NewOrder) -> stored::AcmeOrder {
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

fn contents_from(order: stored::AcmeOrder) -> NewOrder {
    let stored::AcmeOrder { identifiers, not_after_secs, profile, replaces, .. } = order;
    let identifier = |stored::AcmeIdentifier { kind, value }| Identifier { kind, value };
    let identifiers = identifiers.into_iter().map(identifier).collect();
    NewOrder { identifiers, not_after_secs, profile, replaces }
}

fn public_to(key: &AccountKey) -> stored::AcmePublicKey {
    stored::AcmePublicKey { algorithm: key.algorithm.as_str().to_owned(), key: key.bytes.clone() }
}

fn public_from(key: stored::AcmePublicKey) -> Result<AccountKey, CodecError> {
    let algorithm = valid("algorithm", Algorithm::parse(&key.algorithm))?;
    Ok(AccountKey { algorithm, bytes: key.key })
}

fn nonce_to(Nonce { at_nanos, random }: Nonce) -> stored::AcmeNonce {
    stored::AcmeNonce { at_nanos, random }
}

fn nonce_from(stored::AcmeNonce { at_nanos, random }: stored::AcmeNonce) -> Nonce {
    Nonce { at_nanos, random }
}
