//! Object kinds, verbs, and the roles that define which verbs are allowed on each kind. No verb
//! implies another.

use std::fmt;

use crate::secret::class::Class;

/// An error for an unknown verb, kind or role.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown {noun}: expected one of {}", .choices.join(", "))]
pub struct WordError {
    pub(crate) noun: &'static str,
    pub(crate) choices: Vec<&'static str>,
}

/// Defines an enum whose variants are parsed from and displayed as keywords.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident, $noun:literal: $($variant:ident $word:literal),*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($variant),*
        }

        impl $name {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the variant's keyword.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word),*
                }
            }

            /// Parses a lowercase keyword.
            pub fn parse(text: &str) -> Result<Self, WordError> {
                let variant = Self::ALL.iter().copied().find(|variant| variant.as_str() == text);
                variant.ok_or_else(|| WordError { noun: $noun, choices: vec![$($word),*] })
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

pub(crate) use words;

words!(
    /// An action on an object. `see` shows the object's name and state. `read` shows its value or,
    /// for a service, its command and logs. `use` allows granting the object to a service.
    /// `register` allows adding instances to the catalog under a service name.
    Verb, "verb": See "see", Read "read", Use "use", Write "write", Remove "remove",
    Register "register"
);

words!(
    /// The kind of object that a permission applies to.
    Kind, "kind": Secret "secret", Config "config", Service "service", Node "node", Cluster "cluster",
    Access "access", Audit "audit", Cert "cert"
);

words!(
    /// A fixed set of permissions. Roles are ordered from least to most privileged.
    Role, "role": Viewer "viewer", Auditor "auditor", Reader "reader", Registrar "registrar",
        Certifier "certifier", Deployer "deployer", Operator "operator", Developer "developer",
    Admin "admin"
);

impl Kind {
    /// Returns whether permissions on this kind can be limited to specific names.
    pub fn has_names(self) -> bool {
        match self {
            Self::Secret | Self::Config | Self::Service | Self::Access | Self::Cert => true,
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
    /// Returns whether the role allows an action on this kind of object.
    pub fn allows(self, verb: Verb, kind: Kind) -> bool {
        self.verbs_on(kind).contains(&verb)
    }

    /// Defines the roles. Whatever is not listed here is denied.
    #[expect(clippy::match_same_arms, reason = "grouped by role, so that each can be reviewed")]
    fn verbs_on(self, kind: Kind) -> &'static [Verb] {
        use Kind::{Access, Audit, Cert, Cluster, Config, Node, Secret, Service};
        use Verb::{Read, Register, Remove, See, Use, Write};

        match (self, kind) {
            (Self::Viewer, Service | Node) => &[See],
            (Self::Reader, Secret | Config) => &[See, Read],
            (Self::Registrar, Service) => &[See, Register],
            (Self::Certifier, Cert) => &[See, Use],

            (Self::Auditor, Secret | Config | Service | Node | Cluster | Access | Cert) => &[See],
            (Self::Auditor, Audit) => &[Read],

            (Self::Operator, Secret | Config | Cluster | Cert) => &[See],
            (Self::Operator, Service) => &[See, Read, Write],
            (Self::Operator, Node) => &[See, Write, Remove],
            (Self::Operator, Audit) => &[Read],

            // These two differ only in what they may do with secrets.
            (Self::Deployer, Secret) => &[See, Use],
            (Self::Developer, Secret) => &[See, Read, Use, Write, Remove],
            (Self::Deployer | Self::Developer, Config) => &[See, Read, Use, Write, Remove],
            (Self::Deployer | Self::Developer, Service) => &[See, Read, Write, Remove],
            (Self::Deployer | Self::Developer, Node | Cluster) => &[See],
            (Self::Deployer | Self::Developer, Cert) => &[See, Use, Remove],

            (Self::Admin, Secret | Config) => &[See, Read, Use, Write, Remove],
            (Self::Admin, Service) => &[See, Read, Write, Remove, Register],
            (Self::Admin, Node) => &[See, Write, Remove],
            (Self::Admin, Cluster | Access) => &[See, Write],
            (Self::Admin, Audit) => &[Read],
            (Self::Admin, Cert) => &[See, Use, Write, Remove],

            _ => &[],
        }
    }

    /// Returns whether the role can get a secret's value, directly or through a service.
    pub(crate) fn obtains_secrets(self) -> bool {
        self.allows(Verb::Read, Kind::Secret) || self.allows(Verb::Use, Kind::Secret)
    }

    /// Returns the roles that allow an action on this kind of object, least privileged first.
    pub fn allowing(verb: Verb, kind: Kind) -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(move |role| role.allows(verb, kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_permissions() -> impl Iterator<Item = (Role, Verb, Kind)> {
        let pairs =
            Verb::ALL.iter().flat_map(|verb| Kind::ALL.iter().map(move |kind| (verb, kind)));
        pairs.flat_map(|(verb, kind)| Role::allowing(*verb, *kind).map(|role| (role, *verb, *kind)))
    }

    /// `RequiredPermission::to_grant` relies on the admin role including every other role's
    /// permissions.
    #[test]
    fn admin_has_all_permissions_and_only_admin_grants() {
        assert!(all_permissions().all(|(_, verb, kind)| Role::Admin.allows(verb, kind)));
        assert!(Role::allowing(Verb::Write, Kind::Access).eq([Role::Admin]));
    }

    /// Every role that can write an object can also read it, so a client never writes back a
    /// redacted spec, and a writer learns nothing new by guessing a value. Every role with any
    /// permission on an object can also see it, so errors never reveal a hidden object.
    #[test]
    fn writers_can_read_and_every_permission_includes_see() {
        for (role, verb, kind) in all_permissions().filter(|(.., kind)| *kind != Kind::Audit) {
            assert!(role.allows(Verb::See, kind), "{role} {kind}");
            let has_content = matches!(kind, Kind::Secret | Kind::Config | Kind::Service);
            assert!(verb != Verb::Write || !has_content || role.allows(Verb::Read, kind));
        }
    }

    #[test]
    fn role_names_must_match_exactly() {
        assert_eq!(Role::parse("admin"), Ok(Role::Admin));
        for invalid in ["Admin", "admin ", "root", ""] {
            assert!(Role::parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
