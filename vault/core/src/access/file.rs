//! Policy files (`docs/how-to/access.md`): one fact a line, and `can` and `cannot` lines that test them. Nothing here knows a cluster;
//! `state/policy_file` compares a file with one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Display;

use coffer_pki::ssh::Fingerprint;

use super::identity::{Binding, FOREVER, Identity, Login};
use super::jwt_login::JwtLogin;
use super::names::{IssuerName, Names, SubjectName};
use super::policy::Policy;
use super::rights::Need;
use super::role::{Kind, Role, Verb};
use crate::id::ObjectId;
use crate::limits::{POLICY_FILE_BYTES_MAX, SUBJECT_BINDINGS_MAX};
use crate::time::Timestamp;

/// What can be true of a policy. Each rests only on those before it in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fact {
    Identity(SubjectName),
    Group(SubjectName),
    Member { group: SubjectName, member: SubjectName },
    Login(SubjectName, Login),
    Grant(SubjectName, Role, Names),
}

/// Where a file says a fact, and until when it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Said {
    pub(crate) line: usize,
    pub(crate) until: Timestamp,
}

/// A login by a manager's user. Only a cluster knows which node the host is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserLine {
    pub(crate) line: usize,
    pub(crate) name: SubjectName,
    pub(crate) host: String,
    pub(crate) uid: u32,
}

/// A `can` or `cannot` line.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Claim {
    line: usize,
    can: bool,
    subject: SubjectName,
    verb: Verb,
    kind: Kind,
    names: Names,
}

/// A policy file that was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyFile {
    /// With a scope the file is about the bindings within these names alone; without one, about all of access.
    pub(crate) scope: Vec<Names>,
    pub(crate) facts: BTreeMap<Fact, Said>,
    pub(crate) users: Vec<UserLine>,
    claims: Vec<Claim>,
}

/// What is wrong with a line. It quotes nothing that was not parsed: a file may be the wrong one, and hold secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {text}")]
pub struct LineError {
    pub line: usize,
    pub text: String,
}

impl PolicyFile {
    /// Reads a file. Each identity and group that it names is declared by that; the subject of a grant is not.
    pub fn parse(text: &str) -> Result<Self, LineError> {
        let (mut file, mut bytes) = (Self::default(), 0_usize);
        for (line, text) in (1..).zip(text.split_inclusive('\n')) {
            bytes = bytes.saturating_add(text.len());
            let read = if bytes > POLICY_FILE_BYTES_MAX {
                Err(format!(
                    "a policy file has at most {POLICY_FILE_BYTES_MAX} bytes: split it by scope"
                ))
            } else {
                file.read_line(line, text)
            };
            read.map_err(|text| LineError { line, text })?;
        }
        file.declare_named();
        let wrong = file.facts.iter().filter_map(|(fact, said)| {
            Some(LineError { line: said.line, text: file.conflict_of(fact)? })
        });
        wrong.min_by_key(|error| error.line).map_or(Ok(()), Err).map(|()| file)
    }

    fn read_line(&mut self, line: usize, text: &str) -> Result<(), String> {
        let words: Vec<_> = text.split_ascii_whitespace().collect();
        let lasting = Said { line, until: FOREVER };
        match words.as_slice() {
            [] => Ok(()),
            [first, ..] if first.starts_with('#') => Ok(()),
            ["scope", names @ ..] if !names.is_empty() => {
                names.iter().try_for_each(|names| self.widen(told(Names::parse(names))?))
            }
            ["identity", name, end @ ..] => {
                self.say(Fact::Identity(subject(name)?), Said { line, until: parse_end(end)? })
            }
            ["group", group, members @ ..] => {
                let group = subject(group)?;
                for member in members {
                    self.say(
                        Fact::Member { group: group.clone(), member: subject(member)? },
                        lasting,
                    )?;
                }
                self.say(Fact::Group(group), lasting)
            }
            ["grant", name, role, names, end @ ..] => {
                let (role, names) = (told(Role::parse(role))?, told(Names::parse(names))?);
                self.say(
                    Fact::Grant(subject(name)?, role, names),
                    Said { line, until: parse_end(end)? },
                )
            }
            ["login", name, "ssh", key] => {
                let key = Fingerprint::parse(key)
                    .ok_or("expected SHA256:..., as 'ssh-keygen -lf KEY.pub' prints it")?;
                self.say(Fact::Login(subject(name)?, Login::SshKey(key)), lasting)
            }
            ["login", name, "jwt", issuer, claims @ ..] => {
                let login = JwtLogin::parse_claims(
                    told(IssuerName::parse(issuer))?,
                    claims.iter().copied(),
                );
                self.say(Fact::Login(subject(name)?, Login::Jwt(told(login)?)), lasting)
            }
            ["login", name, "user", user] => {
                let user =
                    user.rsplit_once(':').and_then(|(host, uid)| Some((host, uid.parse().ok()?)));
                let (host, uid) =
                    user.ok_or("expected a manager and a user ID, as in host-1:1000")?;
                self.users.push(UserLine {
                    line,
                    name: subject(name)?,
                    host: host.to_owned(),
                    uid,
                });
                Ok(())
            }
            [word @ ("can" | "cannot"), name, verb, object] => {
                let (verb, (kind, names)) = (told(Verb::parse(verb))?, parse_object(object)?);
                if !Role::Admin.has(verb, kind) {
                    return Err(format!("{kind} has no verb {verb}: see 'coffer access roles'"));
                }
                let (can, subject) = (*word == "can", subject(name)?);
                self.claims.push(Claim { line, can, subject, verb, kind, names });
                Ok(())
            }
            [first, ..] => Err(format!("expected {}", form_of(first))),
        }
    }

    fn widen(&mut self, names: Names) -> Result<(), String> {
        self.scope.push(names);
        let is_full = self.scope.len() > SUBJECT_BINDINGS_MAX;
        if is_full {
            Err(format!("a scope has at most {SUBJECT_BINDINGS_MAX} names"))
        } else {
            Ok(())
        }
    }

    fn say(&mut self, fact: Fact, said: Said) -> Result<(), String> {
        match self.facts.entry(fact) {
            Entry::Occupied(earlier) if earlier.get().until != said.until => {
                Err(format!("line {} says the same with another end: keep one", earlier.get().line))
            }
            entry @ (Entry::Occupied(_) | Entry::Vacant(_)) => {
                entry.or_insert(said);
                Ok(())
            }
        }
    }

    fn declare_named(&mut self) {
        let named = self.facts.iter().filter_map(|(fact, said)| match fact {
            Fact::Member { member: name, .. } | Fact::Login(name, _) => {
                Some((name.clone(), said.line))
            }
            Fact::Identity(_) | Fact::Group(_) | Fact::Grant(..) => None,
        });
        let users = self.users.iter().map(|user| (user.name.clone(), user.line));
        for (name, line) in named.chain(users).collect::<Vec<_>>() {
            self.facts.entry(Fact::Identity(name)).or_insert(Said { line, until: FOREVER });
        }
    }

    /// Why a fact does not go with the rest of the file.
    fn conflict_of(&self, fact: &Fact) -> Option<String> {
        match fact {
            Fact::Grant(_, _, names) if !self.reaches(names) => {
                Some(format!("'{names}' is outside the scope of this file"))
            }
            Fact::Grant(name, ..) => self.unknown(name),
            _ if !self.scope.is_empty() => Some(
                "a file with a scope holds grants only: identities, groups and logins belong in a file without one".to_owned(),
            ),
            Fact::Identity(name) | Fact::Group(name) if name.has_members_elsewhere() => {
                Some(format!("{name} is a built-in group, or one of an OIDC provider: it can only have grants"))
            }
            Fact::Identity(name) if self.facts.contains_key(&Fact::Group(name.clone())) => {
                Some(format!("{name} is a group, so it cannot be an identity, be a member or log in"))
            }
            Fact::Identity(_) | Fact::Group(_) | Fact::Member { .. } | Fact::Login(..) => None,
        }
    }

    /// A slip in a name would otherwise grant to nobody, or pass every `cannot`.
    fn unknown(&self, name: &SubjectName) -> Option<String> {
        let has = |fact: fn(SubjectName) -> Fact| self.facts.contains_key(&fact(name.clone()));
        let is_known = !self.scope.is_empty()
            || name.has_members_elsewhere()
            || has(Fact::Identity)
            || has(Fact::Group);
        (!is_known).then(|| format!("the file has no identity or group {name}: add 'identity {name}', or a scope if the file is about some names only"))
    }

    /// Whether bindings over these names are this file's business.
    pub(crate) fn reaches(&self, names: &Names) -> bool {
        self.scope.is_empty() || self.scope.iter().any(|scope| scope.covers(names.as_str()))
    }

    /// The first line that says a fact, which a file of tests must not.
    pub fn first_fact_line(&self) -> Option<usize> {
        self.facts.values().map(|said| said.line).min()
    }

    /// How many `can` and `cannot` lines there are.
    pub fn test_count(&self) -> usize {
        self.claims.len()
    }

    /// The `can` and `cannot` lines of `tests` that do not hold under this file's facts.
    pub fn failures(&self, tests: &Self, now: Timestamp) -> Vec<LineError> {
        let policy = self.policy();
        let failure = |claim: &Claim| {
            let is_outside = claim.kind.has_names() && !self.reaches(&claim.names);
            let outside =
                is_outside.then(|| format!("'{}' is outside the scope of this file", claim.names));
            let text =
                self.unknown(&claim.subject).or(outside).or_else(|| claim.failure(&policy, now))?;
            Some(LineError { line: claim.line, text })
        };
        tests.claims.iter().filter_map(failure).collect()
    }

    /// As far as rights go: logins are left out.
    fn policy(&self) -> Policy {
        let mut policy = Policy::empty();
        for (fact, Said { until, .. }) in &self.facts {
            match fact.clone() {
                Fact::Identity(name) => {
                    let id = ObjectId::from_entropy(Default::default());
                    policy.put_identity(Identity { until: *until, ..Identity::new(id, name) });
                }
                Fact::Member { group, member } => {
                    let identity = policy.identity(member.as_str()).expect("members are declared");
                    let mut identity = Identity::clone(identity);
                    identity.groups.insert(group);
                    policy.put_identity(identity);
                }
                Fact::Grant(subject, role, names) => {
                    policy.put_binding(Binding { subject, role, names, until: *until });
                }
                Fact::Group(_) | Fact::Login(..) => {}
            }
        }
        policy
    }
}

impl Claim {
    /// `can` is about all of the names, `cannot` about each of them.
    fn failure(&self, policy: &Policy, now: Timestamp) -> Option<String> {
        let Self { can, subject, verb, kind, names, .. } = self;
        let rights = policy.rights_of_subject(subject, now);
        let need = |names: &Names| Need::new(*verb, *kind, names.as_str());
        if *can {
            let is_missing = rights.binding_for(&need(names)).is_none();
            return is_missing
                .then(|| format!("{subject} cannot {}: no grant gives that", need(names)));
        }
        let narrower =
            rights.bindings().map(|one| &one.names).filter(|own| names.covers(own.as_str()));
        [names].into_iter().chain(narrower).map(need).find_map(|need| {
            Some(format!("{subject} can {need}, by: grant {}", rights.binding_for(&need)?))
        })
    }
}

fn told<T>(parsed: Result<T, impl Display>) -> Result<T, String> {
    parsed.map_err(|error| error.to_string())
}

fn subject(text: &str) -> Result<SubjectName, String> {
    told(SubjectName::parse(text))
}

fn parse_end(words: &[&str]) -> Result<Timestamp, String> {
    let until = match words {
        [] => Some(FOREVER),
        ["until", moment] => Timestamp::parse(moment),
        _ => None,
    };
    let text = "expected the end of the line, 'until 2027-06-30' or 'until 2027-06-30T18:00:00Z' (comments go on lines of their own)";
    until.ok_or_else(|| text.to_owned())
}

fn parse_object(text: &str) -> Result<(Kind, Names), String> {
    let Some((kind, names)) = text.split_once('/') else {
        return Ok((told(Kind::parse(text))?, Names::all()));
    };
    match told(Kind::parse(kind))? {
        kind if kind.has_names() => Ok((kind, told(Names::parse(names))?)),
        kind => Err(format!("rights to the {kind} have no names: write '{kind}' alone")),
    }
}

fn form_of(first: &str) -> &'static str {
    match first {
        "scope" => "'scope NAMES'",
        "identity" => "'identity NAME [until MOMENT]'",
        "group" => "'group NAME [MEMBER...]'",
        "grant" => "'grant SUBJECT ROLE NAMES [until MOMENT]'",
        "login" => {
            "'login NAME ssh SHA256:...', 'login NAME user HOST:UID' or 'login NAME jwt ISSUER CLAIM=VALUE...'. Tokens are secrets, and are not in the file"
        }
        "can" | "cannot" => "'can SUBJECT VERB KIND[/NAMES]', or the same with 'cannot'",
        _ => "a line that begins with identity, group, login, grant, scope, can, cannot or '#'",
    }
}
