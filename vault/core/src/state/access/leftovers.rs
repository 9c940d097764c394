//! Lists what an identity has created that outlives its access.

use std::collections::BTreeSet;

use crate::access::{Author, Credential, Delegation, SubjectName};
use crate::acme::KeyBlock;
use crate::state::State;
use crate::time::Timestamp;
use crate::words::quoted;

/// Something that an identity created or changed, and that someone should review.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leftover {
    /// A unique description, such as `volume shop`.
    pub item: String,
    /// The command that removes it.
    pub remedy: String,
}

impl State {
    /// Returns the leftovers of an identity, which may have been removed. They include what others
    /// did with access that it gave them. In this order, certificates come after what would
    /// renew them.
    pub fn leftovers(&self, name: &SubjectName, now: Timestamp) -> Vec<Leftover> {
        let is_match = |author: &Author| author.names().any(|other| other == name);
        let mut leftovers = self.workloads_of(name, now);
        for (subject, delegation, author) in self.policy.authors() {
            if is_match(author) && self.policy.delegation_expiry(subject, delegation) > Some(now) {
                leftovers.push(describe_delegation(subject, delegation, author));
            }
        }
        for token in self.tokens.iter() {
            if token.author.as_ref().is_some_and(is_match) && token.ended_at(now).is_none() {
                leftovers.push(Leftover {
                    item: format!("join token {}", token.id),
                    remedy: format!("coffer cluster join-token revoke {}", token.id),
                });
            }
        }
        for key in self.acme.keys_after(None) {
            let note = if key.block == Some(KeyBlock::Revoked) { " (revoked)" } else { "" };
            if key.origin.authors.contains(name) {
                leftovers.push(Leftover {
                    item: format!("ACME key {}{note}", key.id),
                    remedy: format!("coffer cert acme rm {}", key.id),
                });
            }
        }
        leftovers.sort();
        leftovers
    }

    /// Returns an identity's services, volumes, schedules and certificates.
    fn workloads_of(&self, name: &SubjectName, now: Timestamp) -> Vec<Leftover> {
        let mut leftovers = Vec::new();
        let removed = self
            .workload
            .records
            .former_authors
            .iter()
            .filter(|(_, authors)| authors.contains(name));
        let mut holders: BTreeSet<_> =
            removed.map(|(holder, _)| holder.clone()).chain([format!("user {name}")]).collect();
        for service in self.services.iter().filter(|service| service.authors.contains(name)) {
            holders.insert(service.certificate_holder());
            let kind = service.spec.kind();
            leftovers.push(Leftover {
                item: format!("{kind} {}", service.spec.name),
                remedy: format!("coffer {kind} rm {}", service.spec.name),
            });
        }
        for secret in self.scheduled_secrets() {
            if secret.rotation().is_some_and(|rotation| {
                [&rotation.author, &rotation.set_by]
                    .into_iter()
                    .flatten()
                    .any(|author| author == name)
            }) {
                leftovers.push(Leftover {
                    item: format!("rotation schedule of {}", secret.name),
                    remedy: format!("coffer secret update --rotate-off {}", quoted(&secret.name)),
                });
            }
        }
        for record in self.workload.records.after(None) {
            let request = &record.request;
            let holder = request
                .holder
                .service()
                .and_then(|_| request.account())
                .unwrap_or_else(|| request.owner.clone());
            if self.certificate_status(record, now.secs()).is_accepted() && holders.remove(&holder)
            {
                leftovers.push(Leftover {
                    item: format!("workload certificates of {holder}"),
                    remedy: format!("coffer cert revoke --holder '{holder}'"),
                });
            }
        }
        leftovers
    }
}

fn describe_delegation(
    subject: &SubjectName,
    delegation: &Delegation,
    author: &Author,
) -> Leftover {
    let word = quoted(subject);
    let (item, arguments) = match delegation {
        Delegation::Binding(role, names) => (
            format!("binding of {subject} as {role} over {names}"),
            format!("revoke {word} {role} {}", quoted(names)),
        ),
        Delegation::Reinstatement => {
            (format!("reinstatement of {subject}"), format!("suspend {word}"))
        }
        Delegation::Group(group) => {
            (format!("membership of {subject} in {group}"), format!("group rm {group} {word}"))
        }
        Delegation::Credential(credential) => {
            let arguments = match credential {
                Credential::Token(digest) => format!("token rm {digest}"),
                Credential::Login(login) => format!("update {word} --rm-login {}", quoted(login)),
                Credential::Invitation(_) | Credential::Session(_) => format!("suspend {word}"),
            };
            (format!("{credential} of {subject}"), arguments)
        }
    };
    let item = match &author.credential {
        Some(token @ Credential::Token(_)) => format!("{item}, by {} with {token}", author.name),
        Some(_) | None => format!("{item}, by {}", author.name),
    };
    Leftover { item, remedy: format!("coffer access {arguments}") }
}
