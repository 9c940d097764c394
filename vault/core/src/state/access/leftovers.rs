//! Lists what an identity has created that outlives its access.

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};

use crate::access::{Author, Credential, Delegation, IdentityName};
use crate::acme::KeyBlock;
use crate::id::{ObjectId, ServiceId, TokenId};
use crate::state::State;
use crate::time::Timestamp;
use crate::words::quoted;

/// Something that an identity created or changed, and that someone should review.
#[derive(Clone, Debug)]
pub(in crate::state) struct Leftover {
    pub creation: Creation,
    /// A unique name, such as `volume:shop`.
    pub key: String,
    /// The name or pattern of the team that it concerns.
    pub scope: String,
    pub description: String,
    /// The command that removes it.
    pub remedy: String,
    pub is_frozen: bool,
}

#[derive(Clone, Debug)]
pub(in crate::state) enum Creation {
    Service(ServiceId),
    Schedule(ObjectId),
    Delegation(IdentityName, Delegation),
    JoinToken(TokenId),
    AcmeKey(ObjectId),
}

impl Leftover {
    pub(in crate::state) fn of_join_token(id: TokenId, description: String) -> Self {
        Self {
            creation: Creation::JoinToken(id),
            key: format!("join-token:{id}"),
            scope: "*".to_owned(),
            description,
            remedy: format!("coffer cluster join-token revoke {id}"),
            is_frozen: false,
        }
    }
}

impl State {
    /// Returns the leftovers of an identity, which may have been removed. They include what others
    /// did with access that it gave them.
    pub(in crate::state) fn leftovers(&self, name: &IdentityName, now: Timestamp) -> Vec<Leftover> {
        let is_match = |author: &Author| author.names().any(|other| other == name);
        let by_or_through = format!("by {name}, or by someone with access from {name}");
        let mut leftovers = Vec::new();

        for service in self.services.iter().filter(|service| service.authors.contains(name)) {
            let kind = service.spec.kind();
            let name = &service.spec.name;
            leftovers.push(Leftover {
                creation: Creation::Service(service.id),
                key: format!("{kind}:{name}"),
                scope: name.to_string(),
                description: format!("created or changed {by_or_through}"),
                remedy: format!("coffer {kind} rm {name}"),
                is_frozen: self.is_frozen(service.id),
            });
        }

        for secret in self.scheduled_secrets() {
            let authors = secret.rotation().map(|rotation| {
                rotation.author.iter().map(|author| &author.name).chain(&rotation.set_by)
            });
            if authors.into_iter().flatten().any(|author| author == name) {
                leftovers.push(Leftover {
                    creation: Creation::Schedule(secret.id),
                    key: format!("schedule:{}", secret.name),
                    scope: secret.name.to_string(),
                    description: format!("set {by_or_through}"),
                    remedy: format!("coffer secret update --rotate-off {}", quoted(&secret.name)),
                    is_frozen: false,
                });
            }
        }

        for (identity, delegation, author) in self.policy.authors() {
            if is_match(author) && self.policy.delegation_expiry(identity, delegation) > Some(now) {
                leftovers.push(describe_delegation(identity, delegation, author));
            }
        }

        for token in self.tokens.iter() {
            if token.author.as_ref().is_some_and(is_match) && token.ended_at(now).is_none() {
                let description = format!("created {by_or_through}");
                leftovers.push(Leftover::of_join_token(token.id, description));
            }
        }

        for key in self.acme.keys_after(None).filter(|key| key.origin.authors.contains(name)) {
            leftovers.push(Leftover {
                creation: Creation::AcmeKey(key.id),
                key: format!("acme-key:{}", key.id),
                scope: key.spec.scope().to_owned(),
                description: format!("created {by_or_through}"),
                remedy: format!("coffer cert acme rm {}", key.id),
                is_frozen: key.block == Some(KeyBlock::Revoked),
            });
        }
        leftovers
    }
}

/// Describes a binding, membership, credential or reinstatement that `author` gave to `identity`.
fn describe_delegation(
    identity: &IdentityName,
    delegation: &Delegation,
    author: &Author,
) -> Leftover {
    let key = match delegation {
        Delegation::Binding(role, names) => format!("binding:{identity}:{role}:{names}"),
        Delegation::Reinstatement => format!("reinstatement:{identity}"),
        Delegation::Group(group) => format!("member:{group}:{identity}"),
        Delegation::Credential(Credential::Token(id)) => format!("token:{id}"),
        Delegation::Credential(Credential::Login(login)) => {
            // An identity can have several logins. The first 16 digits of a hash tell them apart.
            let hash = HEXLOWER.encode(digest(&SHA256, login.to_string().as_bytes()).as_ref());
            format!("login:{identity}:{hash:.16}")
        }
        Delegation::Credential(_) => format!("invitation:{identity}"),
    };

    let summary = match delegation {
        Delegation::Binding(role, names) => format!("binding of {identity} as {role} over {names}"),
        Delegation::Reinstatement => format!("reinstatement of {identity}"),
        Delegation::Group(group) => format!("membership of {identity} in {group}"),
        Delegation::Credential(credential) => format!("{credential} of {identity}"),
    };
    let description = match &author.credential {
        Some(token @ Credential::Token(_)) => format!("{summary}, by {} with {token}", author.name),
        Some(_) | None => format!("{summary}, by {}", author.name),
    };

    // Only a binding can concern a single team. The others concern the whole cluster.
    let scope = if let Delegation::Binding(_, names) = delegation { names.as_str() } else { "*" };
    Leftover {
        creation: Creation::Delegation(identity.clone(), delegation.clone()),
        key,
        scope: scope.to_owned(),
        description,
        remedy: format!("coffer access {}", undo_arguments(identity, delegation)),
        is_frozen: author.is_frozen,
    }
}

/// Returns the arguments with which `coffer access` takes a delegation back.
fn undo_arguments(identity: &IdentityName, delegation: &Delegation) -> String {
    let identity = quoted(identity);
    match delegation {
        Delegation::Binding(role, names) => format!("revoke {identity} {role} {}", quoted(names)),
        Delegation::Group(group) => format!("group rm {group} {identity}"),
        Delegation::Credential(Credential::Token(id)) => format!("token rm {id}"),
        Delegation::Credential(Credential::Login(login)) => {
            format!("update {identity} --rm-login {}", quoted(login))
        }
        Delegation::Reinstatement | Delegation::Credential(_) => format!("suspend {identity}"),
    }
}
