//! The certificates that a task spec requests. This checks their form; a profile decides which
//! names and lifetimes are allowed.

use std::fmt;
use std::net::IpAddr;

use coffer_pki::workload::{DnsName, KeyType, NAMES_MAX, Name, Usage};

use super::{ServiceSpec, Signal};
use crate::name::SecretName;
use crate::number::saturate;

/// The maximum number of certificates of one service. Each is renewed and reported separately.
pub const CERTIFICATES_MAX: usize = 8;

/// The maximum length of a DNS name before its placeholders are filled in.
const DNS_BYTES_MAX: usize = 320;

/// The maximum length of a reload command, which is sent to the task in one datagram.
const EXEC_BYTES_MAX: usize = 4 << 10;

/// The permission bits that a key file may have. Any other bit usually means that an octal mode was
/// written without its leading zero.
const KEY_MODE_MAX: u32 = 0o644;

const SERVICE_PLACEHOLDER: &str = "{{.Service.Name}}";
const TASK_PLACEHOLDERS: [&str; 2] = ["{{.Task.Slot}}", "{{.Node.Hostname}}"];

/// A certificate that a service's tasks receive as files in `/run/secrets/TARGET`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateGrant {
    /// The profile's name, in lowercase.
    pub profile: String,
    /// The name of the directory.
    pub target: String,
    /// DNS names, which may contain placeholders. If empty, the profile's exact names are used.
    pub dns: Vec<String>,
    pub addresses: Vec<CertificateAddress>,
    /// Defaults to the profile's setting, as does `ttl_secs`.
    pub usage: Option<Usage>,
    pub ttl_secs: Option<u64>,
    pub key_type: KeyType,
    pub per: Per,
    /// The files' owner. Defaults to the task's user.
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// The mode of `key.pem` and `both.pem`.
    pub key_mode: u32,
    /// A signal that the task receives after the files change.
    pub signal: Option<Signal>,
    /// A command that `/bin/sh -c` runs in the task after the files change.
    pub exec: Option<String>,
}

/// The scope of a key and its certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Per {
    /// All tasks share a key that the managers generate.
    #[default]
    Service,
    /// Each task has its own key, which never leaves its node.
    Task,
}

/// An IP address to include in a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateAddress {
    /// The address of the task's node.
    Node,
    Fixed(IpAddr),
}

/// The reason that a spec's certificates are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateGrantError {
    #[error("too many certificates: {count}, the limit is {CERTIFICATES_MAX}")]
    TooMany { count: usize },
    #[error("too many names in a certificate: {count}, the limit is {NAMES_MAX}")]
    NamesTooMany { count: usize },
    #[error("invalid certificate profile name: see 'coffer cert profile ls'")]
    Profile,
    #[error(
        "invalid certificate target: expected the name of a directory in /run/secrets, such as web, made of letters, digits, '-', '_' and '.'"
    )]
    Target,
    #[error(
        "DNS name {position} of certificate {target} is invalid: expected a name such as web.example.com, which may contain {SERVICE_PLACEHOLDER}, {}. For an address, use ip=",
        TASK_PLACEHOLDERS.join(" or ")
    )]
    Dns { target: String, position: usize },
    #[error("invalid certificate address: expected an IPv4 or IPv6 address, or node")]
    Address,
    #[error("certificate {target} uses {what}, which differs between tasks: add per=task")]
    NeedsPerTask { target: String, what: &'static str },
    #[error("a certificate's uid and gid must be numbers from 0 to 4294967294")]
    Owner,
    #[error(
        "invalid key mode 0{mode:o}: use an octal mode with a leading zero and no bits beyond 0644, such as 0400 or 0440"
    )]
    Mode { mode: u32 },
    #[error(
        "the command for certificate {target} must have 1 to {EXEC_BYTES_MAX} bytes: put a longer one in a script"
    )]
    Exec { target: String },
    #[error("certificate {target} and {other} both use /run/secrets/{target}: change one target")]
    Conflict { target: String, other: String },
    #[error(
        "a volume's certificate cannot have signal or exec: each container or unit opts in to a signal or restart itself, as it does for secrets"
    )]
    VolumeNotification,
}

impl CertificateGrant {
    /// Creates a grant with the `default` profile and default settings.
    pub fn new(target: &str) -> Self {
        Self {
            profile: "default".to_owned(),
            target: target.to_owned(),
            dns: Vec::new(),
            addresses: Vec::new(),
            usage: None,
            ttl_secs: None,
            key_type: KeyType::default(),
            per: Per::default(),
            uid: None,
            gid: None,
            key_mode: 0o400,
            signal: None,
            exec: None,
        }
    }

    /// Checks the rules that do not depend on the rest of the spec, and returns the grant.
    pub fn checked(&self) -> Result<&Self, CertificateGrantError> {
        SecretName::parse_plain(&self.target).map_err(|_| CertificateGrantError::Target)?;
        let has_uppercase = self.profile.contains(char::is_uppercase);
        if has_uppercase || SecretName::parse_plain(&self.profile).is_err() {
            return Err(CertificateGrantError::Profile);
        }

        let target = self.target.clone();
        let count = self.dns.len().saturating_add(self.addresses.len());
        if count > NAMES_MAX {
            return Err(CertificateGrantError::NamesTooMany { count });
        }
        if let Some(index) = self.dns.iter().position(|name| !is_dns_template(name)) {
            return Err(CertificateGrantError::Dns { target, position: index.saturating_add(1) });
        }
        if self.per == Per::Service
            && let Some(what) = self.task_specific_name()
        {
            return Err(CertificateGrantError::NeedsPerTask { target, what });
        }

        // System calls interpret `u32::MAX` as "leave the owner unchanged".
        if [self.uid, self.gid].contains(&Some(u32::MAX)) {
            return Err(CertificateGrantError::Owner);
        }
        if self.key_mode & !KEY_MODE_MAX != 0 {
            return Err(CertificateGrantError::Mode { mode: self.key_mode });
        }

        if let Some(command) = &self.exec
            && (command.trim().is_empty() || command.len() > EXEC_BYTES_MAX)
        {
            return Err(CertificateGrantError::Exec { target });
        }

        Ok(self)
    }

    /// Estimates the grant's memory usage, except for `exec`, which counts as part of the command.
    pub(super) fn memory_bytes(&self) -> u64 {
        let dns = self.dns.iter().map(|name| name.len().saturating_add(size_of::<String>()));
        let rest = [self.profile.len(), self.target.len(), size_of_val(self.addresses.as_slice())];
        let bytes = dns.chain(rest).fold(size_of::<Self>(), usize::saturating_add);
        saturate::<u64>(bytes)
    }

    fn task_specific_name(&self) -> Option<&'static str> {
        let is_used = |placeholder: &&str| self.dns.iter().any(|name| name.contains(placeholder));
        let node = self.addresses.contains(&CertificateAddress::Node).then_some("ip=node");
        TASK_PLACEHOLDERS.into_iter().find(is_used).or(node)
    }
}

impl CertificateAddress {
    /// Parses an IP address or `node`.
    pub fn parse(text: &str) -> Result<Self, CertificateGrantError> {
        match Name::parse(text) {
            Ok(Name::Ip(address)) => Ok(Self::Fixed(address)),
            Ok(Name::Dns(_)) if text == "node" => Ok(Self::Node),
            Ok(Name::Dns(_)) | Err(_) => Err(CertificateGrantError::Address),
        }
    }
}

impl fmt::Display for CertificateAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("node"),
            Self::Fixed(address) => address.fmt(f),
        }
    }
}

impl ServiceSpec {
    pub(super) fn validate_certificates(&self) -> Result<(), CertificateGrantError> {
        let grants = &self.task.certificates;
        if grants.len() > CERTIFICATES_MAX {
            return Err(CertificateGrantError::TooMany { count: grants.len() });
        }
        for grant in grants {
            let CertificateGrant { target, signal, exec, .. } = grant.checked()?;
            if self.is_volume() && (signal.is_some() || exec.is_some()) {
                return Err(CertificateGrantError::VolumeNotification);
            }
            if let Some(other) = self.target_conflict(target) {
                return Err(CertificateGrantError::Conflict { target: target.clone(), other });
            }
        }
        Ok(())
    }

    /// Describes anything else that is at or below a certificate's directory.
    fn target_conflict(&self, target: &str) -> Option<String> {
        if self.task.certificates.iter().filter(|grant| grant.target == target).count() > 1 {
            return Some("another certificate".to_owned());
        }
        // A volume has its secrets and configs in one directory.
        let mut files =
            self.task.files().filter(|grant| grant.class.is_secret() || self.is_volume());
        let is_inside = |path: &str| path.split('/').next() == Some(target);
        let conflicting = files.find(|grant| grant.name_in_directory().is_some_and(is_inside))?;
        Some(format!("{} {}", conflicting.class, conflicting.name))
    }
}

/// Returns whether the text is a DNS name once its placeholders are filled in.
fn is_dns_template(text: &str) -> bool {
    let placeholders = TASK_PLACEHOLDERS.into_iter().chain([SERVICE_PLACEHOLDER]);
    let sample =
        || placeholders.fold(text.to_owned(), |name, placeholder| name.replace(placeholder, "z"));
    text.len() <= DNS_BYTES_MAX && DnsName::parse(&sample()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ObjectId;

    use crate::secret::Class;
    use crate::service::Grant;
    use crate::service::tests::{grant, spec, spec_with_grants, with};

    type Change = fn(&mut CertificateGrant);

    fn with_certificate(
        spec: ServiceSpec,
        change: impl FnOnce(&mut CertificateGrant),
    ) -> ServiceSpec {
        let mut grant = CertificateGrant::new("tls");
        change(&mut grant);
        with(spec, |task| task.certificates.push(grant))
    }

    fn volume(spec: ServiceSpec) -> ServiceSpec {
        ServiceSpec { mode: crate::service::Mode::Volume, ..spec }
    }

    fn assert_error(spec: &ServiceSpec, expected: &str) {
        let error = spec.clone().checked().err().map_or_default(|error| error.to_string());
        let matches = error.contains(expected) && error.is_empty() == expected.is_empty();
        assert!(matches, "expected {expected:?}, found {error:?}: {:?}", spec.task);
    }

    #[test]
    fn invalid_certificate_grants_are_rejected() {
        let rows: &[(Change, &str)] = &[
            (|_| (), ""),
            (|grant| grant.target = "a/b".into(), "invalid certificate target"),
            (|grant| grant.target = "..data".into(), "invalid certificate target"),
            (|grant| grant.profile = "Shop".into(), "invalid certificate profile"),
            (|grant| grant.dns = vec!["*.{{.Service.Name}}.example".into(); NAMES_MAX], ""),
            (|grant| grant.dns = vec!["a".into(); NAMES_MAX + 1], "too many names"),
            (|grant| grant.dns = vec!["a".into(), "{{.Task.ID}}".into()], "DNS name 2 of"),
            (|grant| grant.dns = vec![SERVICE_PLACEHOLDER.repeat(20)], "DNS name 1 of"),
            (|grant| grant.dns = vec!["10.0.0.1".into()], "use ip="),
            (|grant| grant.dns = vec!["{{.Task.Slot}}.a".into()], "add per=task"),
            (|grant| (grant.dns, grant.per) = (vec!["{{.Node.Hostname}}".into()], Per::Task), ""),
            (|grant| grant.addresses = vec![CertificateAddress::Node], "uses ip=node"),
            (|grant| grant.gid = Some(u32::MAX), "uid and gid"),
            (|grant| grant.key_mode = 440, "invalid key mode 0670"),
            (|grant| grant.exec = Some(" ".into()), "1 to 4096 bytes"),
            (|grant| grant.exec = Some("a\0".into()), "NUL"),
            (|grant| grant.exec = Some("a".repeat(EXEC_BYTES_MAX + 1)), "1 to 4096 bytes"),
        ];
        for (change, expected) in rows {
            assert_error(&with_certificate(spec("web"), change), expected);
        }
        let add =
            |spec, number: usize| with_certificate(spec, |grant| grant.target = number.to_string());
        assert_error(&(0..CERTIFICATES_MAX).fold(spec("web"), add), "");
        assert_error(&(0..=CERTIFICATES_MAX).fold(spec("web"), add), "too many certificates");
    }

    #[test]
    fn certificate_directory_cannot_be_shared() {
        let with_file = |class, target| {
            let file = Grant { class, ..grant(ObjectId::from_entropy([1; 17]), "db", target) };
            with_certificate(spec_with_grants("web", vec![file]), |_| ())
        };
        assert_error(&with_file(Class::Secret, "tls"), "and secret db both use /run/secrets/tls");
        assert_error(&with_file(Class::Secret, "/run/secrets/tls/dh.pem"), "and secret db");
        assert_error(&with_file(Class::Secret, "tls2"), "");
        assert_error(&with_file(Class::Config, "tls"), "");
        assert_error(&volume(with_file(Class::Config, "tls")), "and config db");
        assert_error(
            &with_certificate(with_file(Class::Secret, "db"), |_| ()),
            "another certificate",
        );
    }

    #[test]
    fn volume_certificates_cannot_signal_or_run_commands() {
        let changes: [Change; 2] =
            [|grant| grant.signal = Some(Signal::TERM), |grant| grant.exec = Some("id".into())];
        for change in changes {
            let service = with_certificate(spec("web"), change);
            assert_error(&service, "");
            assert_error(&volume(service), "cannot have signal or exec");
        }
    }

    #[test]
    fn certificates_count_as_secrets_and_toward_memory() {
        let large = with_certificate(spec("web"), |grant| {
            (grant.dns, grant.exec) = (vec!["a".repeat(60); 100], Some("b".repeat(6_000)));
        });
        assert!(large.memory_bytes() > spec("web").memory_bytes() + 12_000);
        assert!(large.task.reads_secrets());
    }
}
