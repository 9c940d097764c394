//! Profiles, and the one check that every certificate passes before it is signed.

use coffer_pki::workload::{DnsName, DnsPattern, NAMES_MAX, Name, Usage};

use super::limits::{
    ACME_TTL_DEFAULT_SECS, COMMON_NAME_BYTES_MAX, MAX_TTL_DEFAULT_SECS, PATTERNS_MAX,
    PER_HOUR_DEFAULT, PROFILE_BYTES_MAX, TTL_DEFAULT_SECS, TTL_MAX_SECS, TTL_MIN_SECS,
};
use super::request::{CertificateRequest, Requester, SERVICE, Variables};
use crate::access::{AccessRefusal, Network, RefusalKind, invalid};
use crate::name::{SecretName, ServiceName};
use crate::time::format_duration;

pub const DEFAULT_PROFILE: &str = "default";
/// The entry in `ip` that allows the address of a task's node.
const NODE_ADDRESS: &str = "node";
/// The number of patterns that a refusal lists.
const PATTERNS_SHOWN: usize = 10;

/// A profile as an administrator wrote it. `workload.proto` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProfileSpec {
    pub name: String,
    pub dns: Vec<String>,
    pub ip: Vec<String>,
    pub allows_wildcards: bool,
    pub usage: Option<Usage>,
    pub ttl_secs: Option<u64>,
    pub max_ttl_secs: Option<u64>,
    pub common_name: String,
    pub trust_domain: String,
    pub per_hour: Option<u32>,
}

/// A validated policy for a class of certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    spec: ProfileSpec,
    networks: Vec<Network>,
    /// The log index of the last change, or 0 for the built-in profile.
    pub version: u64,
}

/// The contents of an allowed certificate, apart from its key and the requested names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    pub usage: Usage,
    pub ttl_secs: u64,
    pub common_name: Option<String>,
    pub uri: Option<String>,
}

impl ProfileSpec {
    /// Checks the DNS patterns, the total size of the patterns and networks, and that the default
    /// profile allows a service only names that contain its own.
    fn validate_names(&self) -> Result<(), AccessRefusal> {
        let bytes: usize = self.dns.iter().chain(&self.ip).map(String::len).sum();
        if self.dns.len().max(self.ip.len()) > PATTERNS_MAX || bytes > PROFILE_BYTES_MAX {
            return Err(invalid(format!(
                "a profile may have {PATTERNS_MAX} DNS patterns and {PATTERNS_MAX} networks, of \
                 {PROFILE_BYTES_MAX} bytes in total"
            )));
        }
        if bytes == 0 {
            return Err(invalid("a profile must allow some names: pass --dns or --ip"));
        }

        // A profile keeps services apart if it allows no addresses, has the service as a whole
        // label of each pattern (hence the added dots), and has no fixed common name.
        let label = format!(".{SERVICE}.");
        let is_per_service = self.ip.is_empty()
            && self.dns.iter().all(|pattern| format!(".{pattern}.").contains(&label))
            && ["", "service", "first-dns"].contains(&self.common_name.as_str());
        if self.name == DEFAULT_PROFILE && !is_per_service {
            return Err(invalid(format!(
                "every team may use the default profile, so each of its names must have {SERVICE} \
                 as a label. For other names or addresses, create another profile"
            )));
        }

        // A pattern can be parsed only once its placeholders are filled in.
        let example = Variables::example("service");
        for pattern in &self.dns {
            let rendered = example.render(pattern).unwrap_or_default();
            if let Err(error) = DnsPattern::parse(&rendered) {
                return Err(invalid(format!(
                    "invalid DNS pattern {pattern:?}: {error}. Use NAME, .NAME or *.NAME, which \
                     may contain {SERVICE}, {{{{.Task.Slot}}}} and {{{{.Node.Hostname}}}}"
                )));
            }
        }
        Ok(())
    }
}

impl Profile {
    /// Returns the `default` profile. Every name in it contains the service's name as a whole
    /// label, so the permissions on service names keep teams apart.
    pub(super) fn built_in() -> Self {
        let dns =
            [("", ""), ("", ".localhost"), ("", ".coffer.internal"), (".", ".coffer.internal")];
        let spec = ProfileSpec {
            name: DEFAULT_PROFILE.to_owned(),
            dns: dns.map(|(before, after)| format!("{before}{SERVICE}{after}")).into(),
            usage: Some(Usage::Both),
            ..ProfileSpec::default()
        };
        Self { spec, networks: Vec::new(), version: 0 }
    }

    /// Parses a profile's name. An empty one means `default`.
    pub fn parse_name(text: &str) -> Result<String, AccessRefusal> {
        match SecretName::parse_plain(text) {
            Ok(_) => Ok(text.to_ascii_lowercase()),
            Err(_) if text.is_empty() => Ok(DEFAULT_PROFILE.to_owned()),
            Err(_) => Err(invalid(
                "invalid profile name: use at most 64 letters, digits, '-', '_' and '.'",
            )),
        }
    }

    /// Validates a profile as an administrator wrote it.
    pub fn parse(mut spec: ProfileSpec) -> Result<Self, AccessRefusal> {
        spec.name = Self::parse_name(&spec.name)?;
        spec.validate_names()?;

        let mut networks = Vec::new();
        for text in spec.ip.iter().filter(|text| *text != NODE_ADDRESS) {
            match Network::parse(text) {
                Ok(network) => networks.push(network),
                Err(error) => return Err(invalid(format!("invalid network {text:?}: {error}"))),
            }
        }

        Self { spec, networks, version: 0 }.with_valid_terms()
    }

    /// Checks the lifetimes, the common name and the trust domain, and returns the profile.
    fn with_valid_terms(self) -> Result<Self, AccessRefusal> {
        let ProfileSpec { ttl_secs, max_ttl_secs, common_name, trust_domain, .. } = &self.spec;
        let mut lifetimes = ttl_secs.iter().chain(max_ttl_secs);
        if lifetimes.any(|secs| !(TTL_MIN_SECS..=TTL_MAX_SECS).contains(secs)) {
            return Err(invalid("--ttl and --max-ttl must be between 1 hour and 365 days"));
        }
        if ttl_secs.zip(*max_ttl_secs).is_some_and(|(ttl, max)| ttl > max) {
            return Err(invalid("--ttl must not exceed --max-ttl"));
        }

        let is_printable = common_name.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if common_name.len() > COMMON_NAME_BYTES_MAX || !is_printable {
            return Err(invalid(format!(
                "a common name may have at most {COMMON_NAME_BYTES_MAX} printable ASCII characters"
            )));
        }

        // The remaining checks apply only to profiles that issue SPIFFE IDs.
        if trust_domain.is_empty() {
            return Ok(self);
        }
        let domain = DnsName::parse(trust_domain);
        if !domain.is_ok_and(|name| !name.is_wildcard() && name.as_str() == trust_domain) {
            return Err(invalid(
                "a trust domain must be a lowercase DNS name, such as example.org",
            ));
        }
        if self.usage() != Usage::Both {
            return Err(invalid("SPIFFE requires both server and client use: pass --use both"));
        }

        Ok(self)
    }

    pub fn spec(&self) -> &ProfileSpec {
        &self.spec
    }

    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Returns the broadest key usage that a request may ask for.
    pub fn usage(&self) -> Usage {
        let default = if self.spec.trust_domain.is_empty() { Usage::Server } else { Usage::Both };
        self.spec.usage.unwrap_or(default)
    }

    pub fn per_hour(&self) -> u32 {
        self.spec.per_hour.unwrap_or(PER_HOUR_DEFAULT)
    }

    pub(crate) fn allows_node_address(&self) -> bool {
        self.spec.ip.iter().any(|text| text == NODE_ADDRESS)
    }

    /// Returns the DNS patterns that apply, skipping those that need an unknown variable.
    pub fn patterns(&self, variables: &Variables) -> Vec<DnsPattern> {
        let rendered = self.spec.dns.iter().filter_map(|pattern| variables.render(pattern));
        rendered.filter_map(|text| DnsPattern::parse(&text).ok()).collect()
    }

    /// Returns the names for a request that lists none.
    pub fn default_names(&self, variables: &Variables) -> Vec<Name> {
        let patterns = self.patterns(variables);
        patterns.iter().filter_map(DnsPattern::exact).cloned().map(Name::Dns).collect()
    }

    /// Returns the templates of a task's default names. They include those that need an unconfirmed
    /// hostname, so that the request fails instead of silently lacking a name.
    pub(crate) fn exact_templates(&self, variables: &Variables) -> Vec<&String> {
        let applies = |text: &&String| variables.slot.is_some() || variables.render(text).is_some();
        self.spec.dns.iter().filter(|text| !text.starts_with(['.', '*'])).filter(applies).collect()
    }

    /// Guesses which service a manual request is for, from the first name that needs one.
    pub fn service_for(&self, names: &[Name]) -> Option<String> {
        let name = self.first_refused(names, &Variables::default())?;
        let text = name.to_string();
        // A pattern's service is a fixed number of labels from its end.
        let candidate = |pattern: &String| {
            let position = pattern.rsplit_once(SERVICE)?.1.matches('.').count();
            let label = text.rsplit('.').nth(position)?;
            let service = Some(ServiceName::parse(label).ok()?.to_string());
            let variables = Variables { service, ..Variables::default() };
            let pattern = DnsPattern::parse(&variables.render(pattern)?).ok()?;
            variables.service.filter(|_| matches!(name, Name::Dns(name) if pattern.matches(name)))
        };
        self.spec.dns.iter().find_map(candidate)
    }

    /// Checks a complete request. Anything that the profile does not allow is refused, never
    /// trimmed.
    pub fn check_request(&self, request: &CertificateRequest) -> Result<Terms, AccessRefusal> {
        let CertificateRequest { names, variables, .. } = request;
        if !(1..=NAMES_MAX).contains(&names.len()) {
            let count = names.len();
            let allowed = self.describe_allowed_names(variables);
            return Err(invalid(format!(
                "a certificate needs 1 to {NAMES_MAX} names, but the request has {count}: list its \
                 names, or pass --service. Profile {} allows {allowed}",
                self.name()
            )));
        }

        if let Some(name) = self.first_refused(names, variables) {
            let is_wildcard = matches!(name, Name::Dns(name) if name.is_wildcard());
            let kind = if is_wildcard { "wildcard" } else { "name" };
            let allowed = self.describe_allowed_names(variables);
            return Err(self.refuse(&format!("the {kind} {name}"), &allowed));
        }

        let domain = &self.spec.trust_domain;
        // A certificate has a SPIFFE ID only if the profile has a trust domain.
        let spiffe_service = if domain.is_empty() { None } else { variables.service.as_ref() };
        Ok(Terms {
            usage: self.check_usage(request.usage)?,
            ttl_secs: self.check_ttl(request)?,
            common_name: self.common_name(request)?,
            uri: spiffe_service.map(|service| format!("spiffe://{domain}/service/{service}")),
        })
    }

    /// Limits a request's lifetime to the maximum, and defaults its key usage to the broadest
    /// allowed.
    pub fn clamp_request(&self, request: CertificateRequest) -> CertificateRequest {
        let (_, max) = self.lifetimes(&request);
        CertificateRequest {
            ttl_secs: request.ttl_secs.map(|secs| secs.min(max)),
            usage: request.usage.or_else(|| Some(self.usage())),
            ..request
        }
    }

    fn first_refused<'a>(&self, names: &'a [Name], variables: &Variables) -> Option<&'a Name> {
        let patterns = self.patterns(variables);
        let is_allowed = |name: &Name| match name {
            Name::Dns(name) => {
                (self.spec.allows_wildcards || !name.is_wildcard())
                    && patterns.iter().any(|pattern| pattern.matches(name))
            }
            Name::Ip(address) => {
                self.networks.iter().any(|network| network.contains(*address))
                    || self.allows_node_address() && variables.address == Some(*address)
            }
        };
        names.iter().find(|name| !is_allowed(name))
    }

    fn check_usage(&self, requested: Option<Usage>) -> Result<Usage, AccessRefusal> {
        let widest = self.usage();
        let is_spiffe = !self.spec.trust_domain.is_empty();
        match requested {
            None if widest == Usage::Both && !is_spiffe => Ok(Usage::Server),
            None => Ok(widest),
            Some(usage) if usage == widest || widest.includes(usage) && !is_spiffe => Ok(usage),
            Some(usage) => {
                let [requested, allowed] =
                    [usage, widest].map(|usage| format!("use={}", usage.as_str()));
                Err(self.refuse(&requested, &allowed))
            }
        }
    }

    /// Returns the default and the maximum lifetime for a request, in seconds.
    fn lifetimes(&self, request: &CertificateRequest) -> (u64, u64) {
        let (default, max) = if matches!(request.requester, Requester::Acme { .. }) {
            (ACME_TTL_DEFAULT_SECS, ACME_TTL_DEFAULT_SECS)
        } else {
            (TTL_DEFAULT_SECS, MAX_TTL_DEFAULT_SECS)
        };
        let default = self.spec.ttl_secs.unwrap_or(default);
        (default, self.spec.max_ttl_secs.unwrap_or_else(|| max.max(default)))
    }

    fn check_ttl(&self, request: &CertificateRequest) -> Result<u64, AccessRefusal> {
        let (default, max) = self.lifetimes(request);
        match request.ttl_secs {
            None => Ok(default.min(max)),
            Some(secs) if (TTL_MIN_SECS..=max).contains(&secs) => Ok(secs),
            Some(secs) => Err(self.refuse(
                &format!("a lifetime of {}", format_duration(secs)),
                &format!("{} to {}", format_duration(TTL_MIN_SECS), format_duration(max)),
            )),
        }
    }

    fn common_name(&self, request: &CertificateRequest) -> Result<Option<String>, AccessRefusal> {
        let first_dns = request.names.iter().find(|name| matches!(name, Name::Dns(_)));
        let (name, requirement) = match self.spec.common_name.as_str() {
            "" => return Ok(None),
            "first-dns" => {
                (first_dns.map(ToString::to_string), "a first DNS name of at most 64 bytes")
            }
            "service" => (request.variables.service.clone(), "a service (--service)"),
            fixed => return Ok(Some(fixed.to_owned())),
        };
        match name.filter(|name| name.len() <= COMMON_NAME_BYTES_MAX) {
            None => Err(invalid(format!(
                "profile {} needs {requirement} for the common name",
                self.name()
            ))),
            name => Ok(name),
        }
    }

    fn describe_allowed_names(&self, variables: &Variables) -> String {
        let describe = |pattern: &String| {
            let text = variables.render(pattern).unwrap_or_else(|| pattern.clone());
            match (text.strip_prefix('.'), text.strip_prefix("*.")) {
                (Some(domain), _) => format!("names below {domain}"),
                (_, Some(domain)) => format!("names one label below {domain}"),
                (None, None) => text,
            }
        };
        let address = |text: &String| text.replace(NODE_ADDRESS, "the address of a task's node");
        let descriptions =
            self.spec.dns.iter().map(describe).chain(self.spec.ip.iter().map(address));
        crate::words::truncated_list(&descriptions.collect::<Vec<_>>(), PATTERNS_SHOWN)
    }

    fn refuse(&self, requested: &str, allowed: &str) -> AccessRefusal {
        RefusalKind::OutsideProfile.with_message(format!(
            "profile {} does not allow {requested}; it allows {allowed}. Choose another profile, or have an admin create one: coffer cert profile --help",
            self.name()
        ))
    }
}

#[cfg(test)]
mod tests;
