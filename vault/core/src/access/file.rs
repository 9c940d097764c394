//! The parser for policy files (see `docs/how-to/access.md`). Each line either declares a fact,
//! such as an identity or a grant, or is a `can` or `cannot` test. This module does not use the
//! cluster state; `state/access/policy_file` compares a file with a cluster's policy.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Display;
use std::sync::Arc;

use coffer_pki::ssh::Fingerprint;

use super::identity::{Binding, FOREVER, Identity, Login};
use super::issuer::Issuer;
use super::jwt_login::JwtLogin;
use super::names::{IdentityName, IssuerName, Names};
use super::permissions::RequiredPermission;
use super::policy::Policy;
use super::role::{Kind, Role, Verb};
use crate::id::ObjectId;
use crate::limits::{IDENTITY_BINDINGS_MAX, ISSUERS_MAX, POLICY_FILE_BYTES_MAX};
use crate::time::Timestamp;
use crate::words;

/// One declaration in a policy file, such as an identity, a group or a grant. The order of the
/// variants matters: a fact can refer only to facts of earlier variants, so sorted facts can be
/// applied in order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fact {
    Issuer(IssuerFact),
    Identity(IdentityName),
    Group(IdentityName),
    Member { group: IdentityName, member: IdentityName },
    Login(IdentityName, Login),
    Grant(IdentityName, Role, Names),
}

/// An issuer with all of its settings. These facts are ordered by name first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IssuerFact(pub(crate) Arc<Issuer>);

impl Ord for IssuerFact {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_settings = || self.0.to_line().cmp(&other.0.to_line());
        self.0.name.cmp(&other.0.name).then_with(by_settings)
    }
}

impl PartialOrd for IssuerFact {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Fact {
    pub(crate) fn issuer(&self) -> Option<&Issuer> {
        if let Self::Issuer(IssuerFact(issuer)) = self { Some(issuer) } else { None }
    }
}

/// The line number at which a fact is declared, and the fact's expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Declaration {
    pub(crate) line: usize,
    pub(crate) until: Timestamp,
}

/// A login for a local user on a manager. Resolving the hostname to a node requires the cluster
/// state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserLine {
    pub(crate) line: usize,
    pub(crate) name: IdentityName,
    pub(crate) host: String,
    pub(crate) uid: u32,
}

/// A `can` or `cannot` line.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Claim {
    line: usize,
    can: bool,
    identity: IdentityName,
    verb: Verb,
    kind: Kind,
    names: Names,
}

/// A parsed policy file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyFile {
    /// The name patterns whose bindings this file manages. If the list is empty, the file manages
    /// the whole policy.
    pub(crate) scope: Vec<Names>,
    pub(crate) facts: BTreeMap<Fact, Declaration>,
    pub(crate) users: Vec<UserLine>,
    claims: Vec<Claim>,
}

/// An error on one line of a policy file. It never quotes unparsed text, in case the user passed
/// the wrong file and it contains secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {text}")]
pub struct LineError {
    pub line: usize,
    pub text: String,
}

/// The parts of a line in a plan that a client acts on. A plan's lines cannot go through
/// [`PolicyFile::parse`], because they abbreviate an issuer's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FactLine<'a> {
    /// The name in an `identity` line.
    pub identity: Option<&'a str>,
    /// The expiry, as it is written.
    pub until: Option<&'a str>,
}

impl<'a> FactLine<'a> {
    pub fn parse(line: &'a str) -> Self {
        let words = split_words(line);
        Self {
            identity: if let ["identity", name, ..] = words[..] { Some(name) } else { None },
            until: if let [_, _, .., "until", time] = words[..] { Some(time) } else { None },
        }
    }
}

impl PolicyFile {
    /// Parses a policy file. Any line that mentions an identity or group also declares it, except
    /// for a `grant` line.
    pub fn parse(text: &str) -> Result<Self, LineError> {
        let mut file = Self::default();
        let mut bytes = 0_usize;
        for (line, text) in (1..).zip(text.split_inclusive('\n')) {
            bytes = bytes.saturating_add(text.len());
            let result = if bytes > POLICY_FILE_BYTES_MAX {
                Err(format!(
                    "a policy file can be at most {POLICY_FILE_BYTES_MAX} bytes: split it by scope"
                ))
            } else {
                file.read_line(line, text)
            };
            result.map_err(|text| LineError { line, text })?;
        }
        file.declare_mentioned_identities();
        let conflicts = file.facts.iter().filter_map(|(fact, declaration)| {
            Some(LineError { line: declaration.line, text: file.find_conflict(fact)? })
        });
        conflicts.min_by_key(|error| error.line).map_or(Ok(()), Err).map(|()| file)
    }

    /// Adds what one line declares, or the test that it states. `line` is its number.
    fn read_line(&mut self, line: usize, text: &str) -> Result<(), String> {
        let permanent = Declaration { line, until: FOREVER };
        match split_words(text).as_slice() {
            [] => Ok(()),
            [first, ..] if first.starts_with('#') => Ok(()),
            ["scope", patterns @ ..] if !patterns.is_empty() => {
                patterns.iter().try_for_each(|pattern| self.add_to_scope(pattern))
            }
            ["issuer", ..] => self.declare_issuer(stringify_error(Issuer::parse(text))?, permanent),
            ["identity", name, expiry @ ..] => {
                let fact = Fact::Identity(parse_identity(name)?);
                self.declare(fact, Declaration { line, until: parse_expiry(expiry)? })
            }
            ["group", group, members @ ..] => {
                let group = parse_identity(group)?;
                for member in members {
                    let member = parse_identity(member)?;
                    self.declare(Fact::Member { group: group.clone(), member }, permanent)?;
                }
                self.declare(Fact::Group(group), permanent)
            }
            ["grant", name, role, names, expiry @ ..] => {
                let role = stringify_error(Role::parse(role))?;
                let names = stringify_error(Names::parse(names))?;
                let fact = Fact::Grant(parse_identity(name)?, role, names);
                self.declare(fact, Declaration { line, until: parse_expiry(expiry)? })
            }
            ["login", name, "ssh", key] => {
                let key = Fingerprint::parse(key)
                    .ok_or("expected SHA256:..., as printed by 'ssh-keygen -lf KEY.pub'")?;
                self.declare(Fact::Login(parse_identity(name)?, Login::SshKey(key)), permanent)
            }
            ["login", name, "jwt", issuer, claims @ ..] => {
                let issuer = stringify_error(IssuerName::parse(issuer))?;
                let name = parse_identity(name)?;
                let login =
                    stringify_error(JwtLogin::parse_claims(issuer, claims.iter().copied()))?;
                self.declare(Fact::Login(name, Login::Jwt(login)), permanent)
            }
            ["login", name, "user", user] => self.add_user(line, name, user),
            [word @ ("can" | "cannot"), name, verb, object] => {
                let verb = stringify_error(Verb::parse(verb))?;
                let (kind, names) = parse_object(object)?;
                // An admin has every permission, so one that an admin lacks does not exist.
                if !Role::Admin.allows(verb, kind) {
                    return Err(format!("{kind} has no verb {verb}: see 'coffer access roles'"));
                }
                let identity = parse_identity(name)?;
                self.claims.push(Claim { line, can: *word == "can", identity, verb, kind, names });
                Ok(())
            }
            [first, ..] => Err(format!("expected {}", syntax_of(first))),
        }
    }

    /// Adds a login for a local user, who is given as `HOST:UID`.
    fn add_user(&mut self, line: usize, name: &str, user: &str) -> Result<(), String> {
        let syntax = "expected a manager and a user ID, as in host-1:1000";
        let (host, uid) = user.rsplit_once(':').ok_or(syntax)?;
        let uid = uid.parse().map_err(|_| syntax)?;
        self.users.push(UserLine { line, name: parse_identity(name)?, host: host.to_owned(), uid });
        Ok(())
    }

    fn add_to_scope(&mut self, pattern: &str) -> Result<(), String> {
        self.scope.push(stringify_error(Names::parse(pattern))?);
        if self.scope.len() > IDENTITY_BINDINGS_MAX {
            return Err(format!("a scope can have at most {IDENTITY_BINDINGS_MAX} names"));
        }
        Ok(())
    }

    fn declare_issuer(&mut self, issuer: Issuer, declaration: Declaration) -> Result<(), String> {
        stringify_error(issuer.validate())?;
        let earlier: Vec<_> = self.facts.keys().map_while(Fact::issuer).collect();
        if earlier.iter().any(|other| other.name == issuer.name) {
            return Err(format!("the issuer {} is declared twice: remove one line", issuer.name));
        }
        if earlier.len() >= ISSUERS_MAX {
            return Err(format!("at most {ISSUERS_MAX} issuers are allowed"));
        }
        self.declare(Fact::Issuer(IssuerFact(Arc::new(issuer))), declaration)
    }

    fn declare(&mut self, fact: Fact, declaration: Declaration) -> Result<(), String> {
        match self.facts.entry(fact) {
            Entry::Occupied(earlier) if earlier.get().until != declaration.until => Err(format!(
                "this repeats line {} with a different expiry: remove one of them",
                earlier.get().line
            )),
            entry @ (Entry::Occupied(_) | Entry::Vacant(_)) => {
                entry.or_insert(declaration);
                Ok(())
            }
        }
    }

    fn declare_mentioned_identities(&mut self) {
        let mentioned = self.facts.iter().filter_map(|(fact, declaration)| match fact {
            Fact::Member { member: name, .. } | Fact::Login(name, _) => {
                Some((name.clone(), declaration.line))
            }
            Fact::Issuer(_) | Fact::Identity(_) | Fact::Group(_) | Fact::Grant(..) => None,
        });
        let users = self.users.iter().map(|user| (user.name.clone(), user.line));
        for (name, line) in mentioned.chain(users).collect::<Vec<_>>() {
            self.facts.entry(Fact::Identity(name)).or_insert(Declaration { line, until: FOREVER });
        }
    }

    /// Returns the reason that a fact conflicts with the rest of the file, if it does.
    fn find_conflict(&self, fact: &Fact) -> Option<String> {
        match fact {
            Fact::Grant(_, _, names) if !self.is_in_scope(names) => {
                Some(format!("'{names}' is outside the scope of this file"))
            }
            Fact::Grant(name, ..) => self.undeclared_name_error(name),
            _ if !self.scope.is_empty() => Some(
                "a file with a scope can contain only grants: put issuers, identities, groups and logins in a file without a scope".to_owned(),
            ),
            Fact::Identity(name) | Fact::Group(name) if name.has_implicit_members() => {
                Some(format!("{name} is a built-in group or an OIDC provider's group, so the file can only grant roles to it"))
            }
            Fact::Identity(name) if self.facts.contains_key(&Fact::Group(name.clone())) => {
                Some(format!("{name} is a group, so it cannot also be an identity, join a group or have a login"))
            }
            Fact::Issuer(_) | Fact::Identity(_) | Fact::Group(_) | Fact::Member { .. } | Fact::Login(..) => None,
        }
    }

    /// Returns an error message if a name is not declared in the file. Without this check, a
    /// misspelled name would have no permissions and would pass every `cannot` test.
    fn undeclared_name_error(&self, name: &IdentityName) -> Option<String> {
        let is_declared =
            |fact: fn(IdentityName) -> Fact| self.facts.contains_key(&fact(name.clone()));
        let is_known = !self.scope.is_empty()
            || name.has_implicit_members()
            || is_declared(Fact::Identity)
            || is_declared(Fact::Group);
        (!is_known).then(|| format!("the file has no identity or group {name}: add 'identity {name}', or add a scope if the file covers only some names"))
    }

    /// Returns whether bindings over these names are within the file's scope.
    pub(crate) fn is_in_scope(&self, names: &Names) -> bool {
        self.scope.is_empty() || self.scope.iter().any(|scope| scope.covers(names.as_str()))
    }

    /// Returns the number of the first line that declares a fact. This is used to reject test files
    /// that contain anything other than `can` and `cannot` lines.
    pub fn first_fact_line(&self) -> Option<usize> {
        self.facts.values().map(|declaration| declaration.line).min()
    }

    /// Returns the number of `can` and `cannot` lines.
    pub fn test_count(&self) -> usize {
        self.claims.len()
    }

    /// Returns the `can` and `cannot` lines in `tests` that fail under this file's policy.
    pub fn failures(&self, tests: &Self, now: Timestamp) -> Vec<LineError> {
        let policy = self.policy();
        let failure = |claim: &Claim| {
            let is_outside = claim.kind.has_names() && !self.is_in_scope(&claim.names);
            let outside =
                is_outside.then(|| format!("'{}' is outside the scope of this file", claim.names));
            let text = self
                .undeclared_name_error(&claim.identity)
                .or(outside)
                .or_else(|| claim.failure(&policy, now))?;
            Some(LineError { line: claim.line, text })
        };
        tests.claims.iter().filter_map(failure).collect()
    }

    /// Builds the policy that the file describes. Logins are omitted, since only permissions are
    /// tested.
    fn policy(&self) -> Policy {
        let mut policy = Policy::empty();
        for (fact, &Declaration { until, .. }) in &self.facts {
            match fact.clone() {
                Fact::Identity(name) => {
                    // Permissions do not depend on an identity's ID.
                    policy.put_identity(Identity { until, ..Identity::new(ObjectId::MIN, name) });
                }
                Fact::Member { group, member } => {
                    // Identities sort before memberships, so the member is already there.
                    let identity = policy.identity(member.as_str()).expect("members are declared");
                    let mut identity = Identity::clone(identity);
                    identity.groups.insert(group);
                    policy.put_identity(identity);
                }
                Fact::Grant(identity, role, names) => {
                    policy.put_binding(Binding { identity, role, names, until });
                }
                Fact::Issuer(_) | Fact::Group(_) | Fact::Login(..) => {}
            }
        }
        policy
    }
}

impl Claim {
    /// Returns an error message if the test fails. A `can` test passes if the identity has the
    /// permission on every matching name, and a `cannot` test passes if it has the permission on
    /// none of them.
    fn failure(&self, policy: &Policy, now: Timestamp) -> Option<String> {
        let Self { can, identity, verb, kind, names, .. } = self;
        let permissions = policy.permissions_of_name(identity, now);
        let permission_over = |names: &Names| RequiredPermission::new(*verb, *kind, names.as_str());
        if *can {
            let is_missing = permissions.binding_for(&permission_over(names)).is_none();
            return is_missing.then(|| {
                format!("{identity} cannot {}: no grant allows it", permission_over(names))
            });
        }
        let narrower = permissions
            .bindings()
            .map(|binding| &binding.names)
            .filter(|bound| names.covers(bound.as_str()));
        [names].into_iter().chain(narrower).map(permission_over).find_map(|permission| {
            Some(format!(
                "{identity} can {permission}: allowed by 'grant {}'",
                permissions.binding_for(&permission)?
            ))
        })
    }
}

fn split_words(line: &str) -> Vec<&str> {
    let words = words::split(line, '\'', |c| c.is_ascii_whitespace());
    words.filter(|word| !word.is_empty()).collect()
}

fn stringify_error<T>(parsed: Result<T, impl Display>) -> Result<T, String> {
    parsed.map_err(|error| error.to_string())
}

fn parse_identity(text: &str) -> Result<IdentityName, String> {
    stringify_error(IdentityName::parse(text))
}

fn parse_expiry(words: &[&str]) -> Result<Timestamp, String> {
    let until = match words {
        [] => Some(FOREVER),
        ["until", time] => Timestamp::parse(time),
        _ => None,
    };
    let text = "expected the end of the line, 'until 2027-06-30' or 'until 2027-06-30T18:00:00Z' (comments must be on their own lines)";
    until.ok_or_else(|| text.to_owned())
}

fn parse_object(text: &str) -> Result<(Kind, Names), String> {
    let Some((kind, names)) = text.split_once('/') else {
        return Ok((stringify_error(Kind::parse(text))?, Names::all()));
    };
    match stringify_error(Kind::parse(kind))? {
        kind if kind.has_names() => Ok((kind, stringify_error(Names::parse(names))?)),
        kind => Err(format!("{kind} permissions do not take names: write just '{kind}'")),
    }
}

fn syntax_of(first: &str) -> &'static str {
    match first {
        "scope" => "'scope NAMES'",
        "identity" => "'identity NAME [until TIME]'",
        "group" => "'group NAME [MEMBER...]'",
        "grant" => "'grant IDENTITY ROLE NAMES [until TIME]'",
        "login" => {
            "'login NAME ssh SHA256:...', 'login NAME user HOST:UID' or 'login NAME jwt ISSUER CLAIM=VALUE...'. Tokens are secrets, and do not belong in the file"
        }
        "can" | "cannot" => "'can IDENTITY VERB KIND[/NAMES]', or the same with 'cannot'",
        _ => {
            "a line that begins with issuer, identity, group, login, grant, scope, can, cannot or '#'"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_lines_yield_their_identity_and_expiry() {
        let time = "2027-06-30T00:00:00Z";
        for (line, identity, until) in [
            ("", None, None),
            ("identity ann", Some("ann"), None),
            ("identity ann until 2027-06-30T00:00:00Z", Some("ann"), Some(time)),
            ("grant ann reader 'a b/*' until 2027-06-30T00:00:00Z", None, Some(time)),
            ("grant until reader *", None, None),
        ] {
            assert_eq!(FactLine::parse(line), FactLine { identity, until }, "{line}");
        }
    }
}
