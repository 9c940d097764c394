//! Kinds of objects, verbs, and the six roles that say which verbs hold on which kinds. No verb implies another.

use std::fmt;

use crate::secret::class::Class;

/// A word that is none of those that are known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown {what}: expected one of {}", .known.join(", "))]
pub struct WordError {
    what: &'static str,
    known: Vec<&'static str>,
}

/// An enum whose variants are typed and shown as words.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident, $what:literal: $($variant:ident $word:literal),*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($variant),*
        }

        impl $name {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The word.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word),*
                }
            }

            /// Takes the word, in lower case.
            pub fn parse(text: &str) -> Result<Self, WordError> {
                let found = Self::ALL.iter().copied().find(|one| one.as_str() == text);
                found.ok_or_else(|| WordError { what: $what, known: vec![$($word),*] })
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str(self.as_str())
            }
        }
    };
}

words!(
    /// What is done to an object. `see` is its name and state; `read` its value, or a service's command and logs; `use` is
    /// granting it to a service.
    Verb, "verb": See "see", Read "read", Use "use", Write "write", Remove "remove"
);

words!(
    /// What a right is about.
    Kind, "kind": Secret "secret", Config "config", Service "service", Node "node", Cluster "cluster",
    Access "access", Audit "audit"
);

words!(
    /// A fixed set of rights. The smallest come first.
    Role, "role": Auditor "auditor", Reader "reader", Deployer "deployer", Operator "operator",
    Developer "developer", Admin "admin"
);

impl Kind {
    /// Whether a binding can reach some of them and not others.
    pub fn has_names(self) -> bool {
        match self {
            Self::Secret | Self::Config | Self::Service | Self::Access => true,
            Self::Node | Self::Cluster | Self::Audit => false,
        }
    }
}

impl From<Class> for Kind {
    fn from(class: Class) -> Self {
        match class {
            Class::Secret => Self::Secret,
            Class::Config => Self::Config,
        }
    }
}

impl Role {
    /// Whether the role has a verb on a kind.
    pub fn has(self, verb: Verb, kind: Kind) -> bool {
        let [secret, config, service, node, cluster, access, audit] = match self {
            Self::Reader => ["sr", "sr", "", "", "", "", ""],
            Self::Deployer => ["su", "sruwx", "srwx", "s", "s", "", ""],
            Self::Developer => ["sruwx", "sruwx", "srwx", "s", "s", "", ""],
            Self::Operator => ["s", "s", "srw", "swx", "s", "", "r"],
            Self::Auditor => ["s", "s", "s", "s", "s", "s", "r"],
            Self::Admin => ["sruwx", "sruwx", "srwx", "swx", "sw", "sw", "r"],
        };
        let verbs = match kind {
            Kind::Secret => secret,
            Kind::Config => config,
            Kind::Service => service,
            Kind::Node => node,
            Kind::Cluster => cluster,
            Kind::Access => access,
            Kind::Audit => audit,
        };
        verbs.as_bytes().contains(match verb {
            Verb::See => &b's',
            Verb::Read => &b'r',
            Verb::Use => &b'u',
            Verb::Write => &b'w',
            Verb::Remove => &b'x',
        })
    }

    /// The roles that have a verb on a kind, the smallest first.
    pub fn with(verb: Verb, kind: Kind) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |role| role.has(verb, kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_rights() -> impl Iterator<Item = (Role, Verb, Kind)> {
        let pairs =
            Verb::ALL.iter().flat_map(|verb| Kind::ALL.iter().map(move |kind| (verb, kind)));
        pairs.flat_map(|(verb, kind)| Role::with(*verb, *kind).map(|role| (role, *verb, *kind)))
    }

    /// `Rights::may_grant` relies on it.
    #[test]
    fn an_admin_has_every_right_of_every_role_and_nobody_else_grants() {
        assert!(all_rights().all(|(_, verb, kind)| Role::Admin.has(verb, kind)));
        assert!(Role::with(Verb::Write, Kind::Access).eq([Role::Admin]));
    }

    /// So a specification with parts left out is never sent back, no guess at a value tells anything new, and no refusal
    /// tells of a hidden object.
    #[test]
    fn whoever_writes_an_object_reads_it_and_whoever_has_any_right_sees_it() {
        for (role, verb, kind) in all_rights().filter(|(.., kind)| *kind != Kind::Audit) {
            assert!(role.has(Verb::See, kind), "{role} {kind}");
            let has_content = matches!(kind, Kind::Secret | Kind::Config | Kind::Service);
            assert!(verb != Verb::Write || !has_content || role.has(Verb::Read, kind));
        }
    }

    #[test]
    fn a_role_in_other_letters_is_no_role() {
        assert_eq!(Role::parse("admin"), Ok(Role::Admin));
        for wrong in ["Admin", "admin ", "root", ""] {
            assert!(Role::parse(wrong).is_err(), "{wrong:?}");
        }
    }
}
