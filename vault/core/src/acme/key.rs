//! External account keys, which delegate a part of their creator's permission to use a profile.

use std::fmt;
use std::net::IpAddr;

use coffer_pki::acme::{Problem, ProblemKind};
use coffer_pki::workload::{DnsName, DnsPattern, Name};

use super::limits::KEY_TTL_MAX_SECS;
use crate::access::{
    AccessRefusal, Credential, IdentityName, Names, Network, Permissions, Policy,
    RequiredPermission, denied, invalid,
};
use crate::id::ObjectId;
use crate::name::ServiceName;
use crate::time::{Timestamp, format_duration};
use crate::workload::limits::{PATTERNS_MAX, PROFILE_BYTES_MAX};
use crate::workload::{CertificateRequest, Owner, Profile, Requester, Variables};

/// The names and the number of accounts that a key allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpec {
    pub profile: String,
    /// The service in the profile's patterns. A client cannot choose it.
    pub service: Option<String>,
    pub dns: Vec<DnsPattern>,
    pub networks: Vec<Network>,
    pub uses_max: u32,
}

/// An external account key. Its HMAC key is in `Workload::keys`, under the same ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalKey {
    pub id: ObjectId,
    pub spec: KeySpec,
    /// `None` for root.
    pub creator: Option<Creator>,
    pub uses: u32,
    /// The time after which no more accounts can register.
    pub expiry_secs: u64,
    pub origin: KeyOrigin,
    pub block: Option<KeyBlock>,
}

/// The properties that a key inherits from its creator's login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyOrigin {
    /// The login or access token that created the key.
    pub credential: Option<Credential>,
    /// The networks from which its accounts work. An empty list allows any address.
    pub from: Vec<Network>,
    /// The team whose storage it counts against, instead of its creator's.
    pub team: Option<Names>,
    /// Those who created or resumed it, with their sponsors.
    pub authors: Vec<IdentityName>,
}

/// The reason that a key's accounts are refused until an admin resumes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyBlock {
    /// Its creator was suspended or removed, or so was the credential that created it.
    Revoked,
    /// It came back from a backup, and may have been removed since.
    Restored,
}

/// The identity whose permissions a key depends on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Creator {
    pub name: IdentityName,
    /// The identity's ID, so that a later identity with the same name does not revive the key.
    pub id: ObjectId,
}

/// A key's status. Only an open key accepts new accounts, and only a suspended or revoked one
/// refuses existing accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    Open,
    UsedUp,
    Expired,
    /// The HMAC key was destroyed, because a former manager or a thief may have it.
    Closed,
    /// The creator may no longer use the profile, or the key was restored from a backup.
    Suspended,
    Revoked,
}

/// Parses the values of a repeated flag.
fn parse_values<T, E: fmt::Display>(
    flag: &str,
    texts: &[String],
    parse: fn(&str) -> Result<T, E>,
) -> Result<Vec<T>, AccessRefusal> {
    let values = texts.iter().map(|text| {
        parse(text).map_err(|error| invalid(format!("invalid {flag} {text:?}: {error}")))
    });
    values.collect()
}

impl KeySpec {
    /// Parses the options of `coffer cert acme create`. An empty `service` means that none is
    /// given.
    pub fn parse(
        profile: &str,
        service: &str,
        dns: &[String],
        ip: &[String],
        uses_max: u32,
    ) -> Result<Self, AccessRefusal> {
        let bytes: usize = dns.iter().chain(ip).map(String::len).sum();
        if !(1..=PROFILE_BYTES_MAX).contains(&bytes) || dns.len().max(ip.len()) > PATTERNS_MAX {
            return Err(invalid(format!(
                "an ACME key needs --dns or --ip, at most {PATTERNS_MAX} of each and {PROFILE_BYTES_MAX} bytes in total"
            )));
        }
        if uses_max == 0 {
            return Err(invalid("--uses must be at least 1"));
        }

        let profile = Profile::parse_name(profile)?;
        let service = match service {
            "" => None,
            name => Some(ServiceName::parse(name).map_err(invalid)?.as_str().to_ascii_lowercase()),
        };

        let dns = parse_values("--dns", dns, DnsPattern::parse)?;
        let networks = parse_values("--ip", ip, Network::parse)?;
        Ok(Self { profile, service, dns, networks, uses_max })
    }

    /// Derives the service from the names if none was given. Permissions are checked afterward.
    #[must_use]
    pub fn with_service_for(self, profile: &Profile) -> Self {
        let exact = self.dns.iter().filter_map(DnsPattern::exact);
        let names: Vec<_> = exact.cloned().map(Name::Dns).collect();
        Self { service: self.service.or_else(|| profile.service_for(&names)), ..self }
    }

    /// Returns the name that the permissions to see and remove the key are checked against.
    pub fn scope(&self) -> &str {
        self.service.as_deref().unwrap_or(&self.profile)
    }

    pub fn names(&self) -> Vec<String> {
        let networks = self.networks.iter().map(ToString::to_string);
        self.dns.iter().map(ToString::to_string).chain(networks).collect()
    }

    pub(crate) fn required_permissions(&self) -> impl Iterator<Item = RequiredPermission> {
        RequiredPermission::to_certify(&self.profile, self.service.as_deref())
    }

    pub(crate) fn allows(&self, name: &Name) -> bool {
        match name {
            Name::Dns(name) => self.dns.iter().any(|pattern| pattern.matches(name)),
            Name::Ip(address) => self.networks.iter().any(|network| network.contains(*address)),
        }
    }

    /// Returns a pattern that matches none of the profile's names, which indicates a user error.
    pub(crate) fn useless_pattern(&self, profile: &Profile) -> Option<&DnsPattern> {
        let overlaps = |outer: &DnsPattern, inner: &DnsPattern| {
            let label = if inner.exact().is_some() { "" } else { "a" };
            let example = format!("{label}{}", inner.to_string().trim_start_matches('*'));
            DnsName::parse(&example).is_ok_and(|name| outer.matches(&name))
        };
        let allowed = profile.patterns(&self.variables());
        self.dns.iter().find(|pattern| {
            !allowed.iter().any(|other| overlaps(other, pattern) || overlaps(pattern, other))
        })
    }

    fn variables(&self) -> Variables {
        Variables { service: self.service.clone(), ..Variables::default() }
    }
}

impl ExternalKey {
    /// Creates a key for the caller that has `permissions`.
    pub fn new(
        id: ObjectId,
        spec: KeySpec,
        permissions: &Permissions,
        now: Timestamp,
        ttl_secs: u64,
    ) -> Result<Self, AccessRefusal> {
        if !(1..=KEY_TTL_MAX_SECS).contains(&ttl_secs) {
            return Err(invalid(format!(
                "--ttl must be between 1s and {}",
                format_duration(KEY_TTL_MAX_SECS)
            )));
        }
        let creator = permissions
            .identity()
            .map(|identity| Creator { name: identity.name.clone(), id: identity.id });
        if creator.is_none() && !permissions.is_root() {
            return Err(denied(
                "an ACME key must stop working when its creator loses access, so it needs an identity. Log in (coffer login), or retry as root",
            ));
        }
        let origin = KeyOrigin { from: permissions.networks().to_vec(), ..KeyOrigin::default() };
        let expiry_secs = now.secs().saturating_add(ttl_secs);
        Ok(Self { id, spec, creator, uses: 0, expiry_secs, origin, block: None })
    }

    /// Rejects a client outside the networks of the token that created the key.
    pub fn require_source(&self, address: Option<IpAddr>) -> Result<(), Problem> {
        let from = &self.origin.from;
        if from.is_empty()
            || address.is_some_and(|address| from.iter().any(|network| network.contains(address)))
        {
            return Ok(());
        }
        Err(ProblemKind::Unauthorized.with_detail(
            "the token that created this external account key may not be used from your address",
        ))
    }

    /// Returns the team or user whose storage the key counts against, or `None` for root.
    pub(crate) fn owner(&self) -> Option<String> {
        let creator = &self.creator.as_ref()?.name;
        let team = self.origin.team.as_ref().map(|team| Owner::Team(team.as_str()));
        Some(team.unwrap_or_else(|| Owner::User(creator.as_str())).to_string())
    }

    /// Returns whether the creator may still use the profile, regardless of how it logs in.
    pub(crate) fn is_authorized(&self, policy: &Policy, now: Timestamp) -> bool {
        self.creator.as_ref().is_none_or(|creator| {
            let permissions = policy.permissions_of_name(&creator.name, now);
            permissions.identity().map(|identity| identity.id) == Some(creator.id)
                && self
                    .spec
                    .required_permissions()
                    .all(|permission| permissions.binding_for(&permission).is_some())
        })
    }

    /// Returns an account's request for a certificate. The names have not been checked.
    pub(crate) fn request(&self, account: ObjectId, names: Vec<Name>) -> CertificateRequest {
        let owner = self.creator.as_ref().map(|creator| Owner::User(creator.name.as_str()));
        CertificateRequest {
            profile: self.spec.profile.clone(),
            requester: Requester::Acme { key: self.id, account },
            owner: owner.map_or_default(|owner| owner.to_string()),
            variables: self.spec.variables(),
            names,
            usage: None,
            ttl_secs: None,
            replaces: None,
        }
    }
}
