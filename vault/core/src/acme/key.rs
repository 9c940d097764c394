//! External account keys, which delegate a part of their creator's right to use a profile.

use std::fmt;

use coffer_pki::workload::{DnsName, DnsPattern, Name};

use super::limits::KEY_TTL_MAX_SECS;
use crate::access::{
    AccessRefusal, Network, Policy, RefusalKind, RequiredRight, Rights, SubjectName,
};
use crate::id::ObjectId;
use crate::name::ServiceName;
use crate::time::{Timestamp, format_duration};
use crate::workload::limits::{PATTERNS_MAX, PROFILE_BYTES_MAX};
use crate::workload::{CertificateRequest, Holder, Profile, Variables};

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
}

/// The identity whose rights a key depends on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Creator {
    pub name: SubjectName,
    /// The identity's ID, so that a later identity with the same name does not revive the key.
    pub id: ObjectId,
}

/// A key's status. Only an open key accepts new accounts, and only suspension affects existing
/// ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    Open,
    UsedUp,
    Expired,
    /// The HMAC key was destroyed, because a former manager or a thief may have it.
    Closed,
    /// The creator may no longer use the profile.
    Suspended,
}

impl fmt::Display for KeyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::UsedUp => "used up",
            Self::Expired => "expired",
            Self::Closed => "closed",
            Self::Suspended => "suspended",
        })
    }
}

fn invalid(text: impl fmt::Display) -> AccessRefusal {
    RefusalKind::Invalid.with_message(text.to_string())
}

impl KeySpec {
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
        let parse_pattern = |text: &String| {
            DnsPattern::parse(text)
                .map_err(|error| invalid(format!("invalid --dns {text:?}: {error}")))
        };
        let parse_network = |text: &String| {
            Network::parse(text).map_err(|error| invalid(format!("invalid --ip {text:?}: {error}")))
        };
        let service = (!service.is_empty()).then(|| ServiceName::parse(service).map_err(invalid));
        Ok(Self {
            profile: Profile::parse_name(profile)?,
            service: service.transpose()?.map(|name| name.as_str().to_ascii_lowercase()),
            dns: dns.iter().map(parse_pattern).collect::<Result<_, _>>()?,
            networks: ip.iter().map(parse_network).collect::<Result<_, _>>()?,
            uses_max,
        })
    }

    /// Derives the service from the names if none was given. Rights are checked afterward.
    #[must_use]
    pub fn with_service_for(self, profile: &Profile) -> Self {
        let exact = self.dns.iter().filter_map(DnsPattern::exact);
        let names: Vec<_> = exact.cloned().map(Name::Dns).collect();
        Self { service: self.service.or_else(|| profile.service_for(&names)), ..self }
    }

    /// Returns the name that the rights to see and remove the key are checked against.
    pub fn scope(&self) -> &str {
        self.service.as_deref().unwrap_or(&self.profile)
    }

    pub fn names(&self) -> Vec<String> {
        let networks = self.networks.iter().map(ToString::to_string);
        self.dns.iter().map(ToString::to_string).chain(networks).collect()
    }

    pub(crate) fn required_rights(&self) -> impl Iterator<Item = RequiredRight> {
        RequiredRight::to_certify(&self.profile, self.service.as_deref())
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
    /// Creates a key for the caller that has `rights`.
    pub fn new(
        id: ObjectId,
        spec: KeySpec,
        rights: &Rights,
        now: Timestamp,
        ttl_secs: u64,
    ) -> Result<Self, AccessRefusal> {
        if !(1..=KEY_TTL_MAX_SECS).contains(&ttl_secs) {
            return Err(invalid(format!(
                "--ttl must be between 1s and {}",
                format_duration(KEY_TTL_MAX_SECS)
            )));
        }
        let creator = rights
            .identity()
            .map(|identity| Creator { name: identity.name.clone(), id: identity.id });
        if creator.is_none() && !rights.is_root() {
            return Err(RefusalKind::Denied.with_message(
"an ACME key must stop working when its creator loses access, so it needs an identity. Log in (coffer login), or retry as root",
));
        }
        Ok(Self { id, spec, creator, uses: 0, expiry_secs: now.secs().saturating_add(ttl_secs) })
    }

    /// Returns whether the creator may still use the profile, regardless of how it logs in.
    pub(crate) fn is_authorized(&self, policy: &Policy, now: Timestamp) -> bool {
        self.creator.as_ref().is_none_or(|creator| {
            let rights = policy.rights_of_subject(&creator.name, now);
            rights.identity().map(|identity| identity.id) == Some(creator.id)
                && self.spec.required_rights().all(|right| rights.binding_for(&right).is_some())
        })
    }

    /// Returns an account's request for a certificate. The names have not been checked.
    pub(crate) fn request(&self, account: ObjectId, names: Vec<Name>) -> CertificateRequest {
        CertificateRequest {
            profile: self.spec.profile.clone(),
            holder: Holder::Acme { key: self.id, account },
            owner: self
                .creator
                .as_ref()
                .map_or_else(String::new, |creator| format!("user {}", creator.name)),
            variables: self.spec.variables(),
            names,
            usage: None,
            ttl_secs: None,
            replaces: None,
        }
    }
}
