//! Encoding of the authors of credentials and permissions, of pinned teams, and of former logins.

use coffer_core::access::{
    Author, Binding, Credential, Delegation, FOREVER, FormerLogin, IdentityName, Policy,
};

use super::stored::{self, credential, delegation};
use super::{
    CodecError, Record, decode_binding, decode_code, decode_identity_name, decode_identity_names,
    decode_key, decode_login, decode_token_digest, encode_binding, encode_login, required,
};

pub(super) fn snapshot_records(policy: &Policy) -> impl Iterator<Item = Record> {
    let delegations = policy.authors().map(|(identity, delegation, author)| {
        Record::Delegation(stored::Delegation {
            identity: identity.to_string(),
            author: Some(encode_author(author)),
            kind: Some(encode_delegation(identity, delegation)),
        })
    });
    let teams = policy.pinned_teams().map(|team| Record::PinnedTeam(team.to_string()));
    let logins = policy.former_logins().map(|(login, former)| {
        Record::FormerLogin(stored::FormerLogin {
            login: Some(encode_login(login)),
            owners: former.owners.iter().map(ToString::to_string).collect(),
            index: former.index,
            is_blocked: former.is_blocked,
        })
    });
    delegations.chain(teams).chain(logins)
}

fn encode_delegation(identity: &IdentityName, delegation: &Delegation) -> delegation::Kind {
    match delegation {
        // A delegation has no expiry, so `until` is ignored when this is decoded.
        Delegation::Binding(role, names) => delegation::Kind::Binding(encode_binding(&Binding {
            identity: identity.clone(),
            role: *role,
            names: names.clone(),
            until: FOREVER,
        })),
        Delegation::Reinstatement => delegation::Kind::Reinstatement(stored::Blank {}),
        Delegation::Group(group) => delegation::Kind::Group(group.to_string()),
        Delegation::Credential(credential) => {
            delegation::Kind::Credential(encode_credential(credential))
        }
    }
}

pub(in crate::codec) fn restore_former_login(
    policy: &mut Policy,
    record: stored::FormerLogin,
) -> Result<(), CodecError> {
    let stored::FormerLogin { login, owners, index, is_blocked } = record;
    let former = FormerLogin { owners: decode_identity_names(&owners)?, index, is_blocked };
    policy.put_former_login(decode_login(required("login", login)?)?, former);
    Ok(())
}

pub(in crate::codec) fn restore_delegation(
    policy: &mut Policy,
    record: stored::Delegation,
) -> Result<(), CodecError> {
    let delegation = match required("delegation", record.kind)? {
        delegation::Kind::Binding(binding) => Delegation::from(&decode_binding(binding)?),
        delegation::Kind::Reinstatement(_) => Delegation::Reinstatement,
        delegation::Kind::Group(group) => Delegation::Group(decode_identity_name(&group)?),
        delegation::Kind::Credential(credential) => {
            Delegation::Credential(decode_credential(credential)?)
        }
    };
    let author = decode_author(required("author", record.author)?)?;
    policy.put_author(decode_identity_name(&record.identity)?, delegation, author);
    Ok(())
}

pub(in crate::codec) fn encode_author(author: &Author) -> stored::Author {
    stored::Author {
        name: author.name.to_string(),
        sponsors: author.sponsors.iter().map(ToString::to_string).collect(),
        credential: author.credential.as_ref().map(encode_credential),
        is_cluster_admin: author.is_cluster_admin,
        is_frozen: author.is_frozen,
    }
}

pub(in crate::codec) fn decode_author(author: stored::Author) -> Result<Author, CodecError> {
    Ok(Author {
        name: decode_identity_name(&author.name)?,
        sponsors: decode_identity_names(&author.sponsors)?,
        credential: author.credential.map(decode_credential).transpose()?,
        is_cluster_admin: author.is_cluster_admin,
        is_frozen: author.is_frozen,
    })
}

pub(in crate::codec) fn encode_credential(credential: &Credential) -> stored::Credential {
    let kind = match credential {
        Credential::Login(login) => credential::Kind::Login(encode_login(login)),
        Credential::Session(key) => credential::Kind::Session(key.bytes().to_vec()),
        Credential::Invitation(code) => credential::Kind::Invitation(code.0.to_vec()),
        Credential::Token(digest) => credential::Kind::Token(digest.0.to_vec()),
    };
    stored::Credential { kind: Some(kind) }
}

pub(in crate::codec) fn decode_credential(
    credential: stored::Credential,
) -> Result<Credential, CodecError> {
    Ok(match required("credential", credential.kind)? {
        credential::Kind::Login(login) => Credential::Login(decode_login(login)?),
        credential::Kind::Session(key) => Credential::Session(decode_key(&key)?),
        credential::Kind::Invitation(code) => Credential::Invitation(decode_code(&code)?),
        credential::Kind::Token(digest) => Credential::Token(decode_token_digest(&digest)?),
    })
}
