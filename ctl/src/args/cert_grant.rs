//! The `--cert` options of services and volumes. Stack files use the same fields.

use clap::Args;
use coffer_core::service::{
    CertificateAddress, CertificateGrant, CertificateGrantError, Keyword, Signal, SignalError,
};
use coffer_core::time::format_duration;

use super::duration;
use crate::grant::parse_mode;

const SECOND_NS: u64 = 1_000_000_000;

/// Help for `--cert`. This is not a doc comment because rustdoc would treat the brackets as links.
const HELP: &str = "TLS certificate to keep renewed in /run/secrets/TARGET: TARGET[,FIELD=VALUE...]. Fields: signal=HUP or exec=COMMAND to reload the program, profile, dns and ip (both repeatable), use=server|client|both, ttl, key=p256|p384|ed25519, per=service|task, uid, gid, mode";

/// The certificates of a new service.
#[derive(Debug, Args)]
pub(crate) struct CertGrantArgs {
    #[arg(long = "cert", value_name = "CERT", value_parser = parse, help = HELP)]
    certs: Vec<CertificateGrant>,
    /// Shell command to run in the task after a renewal. Applies to each --cert without exec=
    #[arg(long, value_name = "COMMAND", requires = "certs")]
    cert_exec: Option<String>,
}

/// Changes to the certificates of a service or volume.
#[derive(Debug, Args)]
pub(crate) struct ChangeCertGrantArgs {
    /// Add a certificate, or replace the one with the same target (same syntax as 'create --cert')
    #[arg(long, value_name = "CERT", value_parser = parse)]
    cert_add: Vec<CertificateGrant>,
    /// Remove a certificate
    #[arg(long, value_name = "TARGET")]
    cert_rm: Vec<String>,
}

/// An error in a certificate option.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CertArgError {
    #[error(
        "expected FIELD=VALUE after each comma: repeat dns= for each name, and use --cert-exec for a command that contains commas"
    )]
    NotAPair,
    #[error(
        "unknown field {0:?}: expected target, profile, dns, ip, use, ttl, key, per, uid, gid, mode, signal or exec"
    )]
    UnknownField(String),
    #[error("invalid {field}: expected {expected}")]
    Value { field: String, expected: &'static str },
    #[error("a certificate needs a target, which names its directory in /run/secrets")]
    TargetMissing,
    #[error("no certificate has the target {0:?}: see 'coffer service inspect --pretty NAME'")]
    NotFound(String),
    #[error("--cert-exec needs a certificate: add one with --cert-add")]
    ExecWithoutCertificate,
    #[error(transparent)]
    Signal(#[from] SignalError),
    #[error(transparent)]
    Grant(#[from] CertificateGrantError),
}

impl CertGrantArgs {
    pub(crate) fn grants(self) -> Vec<CertificateGrant> {
        let exec = self.cert_exec.as_deref();
        self.certs.into_iter().map(|grant| with_default_exec(grant, exec)).collect()
    }
}

impl ChangeCertGrantArgs {
    /// Applies removals, and then additions. `exec` applies to the added certificates, or to all
    /// certificates if none is added.
    pub(crate) fn apply(
        self,
        grants: &mut Vec<CertificateGrant>,
        exec: Option<&str>,
    ) -> Result<(), CertArgError> {
        for target in self.cert_rm {
            let position = grants.iter().position(|grant| grant.target == target);
            grants.remove(position.ok_or(CertArgError::NotFound(target))?);
        }
        if exec.is_some() && self.cert_add.is_empty() {
            if grants.is_empty() {
                return Err(CertArgError::ExecWithoutCertificate);
            }
            for grant in grants.iter_mut() {
                grant.exec = command(exec);
            }
        }
        for added in self.cert_add.into_iter().map(|grant| with_default_exec(grant, exec)) {
            match grants.iter_mut().find(|grant| grant.target == added.target) {
                Some(grant) => *grant = added,
                None => grants.push(added),
            }
        }
        Ok(())
    }
}

fn with_default_exec(grant: CertificateGrant, exec: Option<&str>) -> CertificateGrant {
    CertificateGrant { exec: grant.exec.or_else(|| command(exec)), ..grant }
}

fn command(exec: Option<&str>) -> Option<String> {
    exec.filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Parses a `--cert` value. The first field may be a bare target.
pub(crate) fn parse(text: &str) -> Result<CertificateGrant, CertArgError> {
    let fields = text.split(',').enumerate().map(|(index, field)| {
        field.split_once('=').or_else(|| (index == 0).then_some(("target", field)))
    });
    from_fields(&fields.collect::<Option<Vec<_>>>().ok_or(CertArgError::NotAPair)?)
}

/// Builds a grant from field names and values. The target defaults to the profile's name.
pub(crate) fn from_fields(
    fields: &[(&str, impl AsRef<str>)],
) -> Result<CertificateGrant, CertArgError> {
    let mut grant = CertificateGrant::new("");
    for (field, value) in fields {
        set_field(&mut grant, &field.to_lowercase(), value.as_ref())?;
    }
    if grant.target.is_empty() {
        return Err(CertArgError::TargetMissing);
    }
    grant.checked()?;
    Ok(grant)
}

/// Sets one field of a grant. `dns` and `ip` add to a list instead.
fn set_field(grant: &mut CertificateGrant, field: &str, value: &str) -> Result<(), CertArgError> {
    let invalid = |expected| CertArgError::Value { field: field.to_owned(), expected };
    match field {
        "target" => {
            let relative_path = value.strip_prefix("/run/secrets/").unwrap_or(value);
            relative_path.clone_into(&mut grant.target);
        }
        // `source` and `src` mirror the syntax of `--secret`.
        "profile" | "source" | "src" => {
            grant.profile = value.to_ascii_lowercase();
            // The target defaults to the profile's name, as it was typed.
            if grant.target.is_empty() {
                value.clone_into(&mut grant.target);
            }
        }
        "dns" => grant.dns.push(value.to_owned()),
        "ip" => grant.addresses.push(CertificateAddress::parse(value)?),
        "use" => {
            let usage = Keyword::parse_word(value);
            grant.usage = Some(usage.ok_or_else(|| invalid("server, client or both"))?);
        }
        "ttl" => {
            let ns = duration::parse(value).map_err(|_| invalid("a duration such as 12h or 7d"))?;
            grant.ttl_secs = Some(ns / SECOND_NS);
        }
        "key" => {
            let key_type = Keyword::parse_word(value);
            grant.key_type = key_type.ok_or_else(|| invalid("p256, p384 or ed25519"))?;
        }
        "per" => {
            grant.per = Keyword::parse_word(value).ok_or_else(|| invalid("service or task"))?;
        }
        "uid" => grant.uid = Some(value.parse().map_err(|_| invalid("a number"))?),
        "gid" => grant.gid = Some(value.parse().map_err(|_| invalid("a number"))?),
        "mode" => grant.key_mode = parse_mode(value).map_err(|_| invalid("a mode such as 0440"))?,
        "signal" => grant.signal = Some(Signal::parse(value)?),
        "exec" => grant.exec = Some(value.to_owned()),
        _ => return Err(CertArgError::UnknownField(field.to_owned())),
    }
    Ok(())
}

/// Formats a grant as a `--cert` value, omitting fields that have default values.
pub(crate) fn text(grant: &CertificateGrant) -> String {
    let defaults = fields(&CertificateGrant::new(""));
    let changed = fields(grant).into_iter().filter(|field| !defaults.contains(field));
    std::iter::once(grant.target.clone()).chain(changed).collect::<Vec<_>>().join(",")
}

fn fields(grant: &CertificateGrant) -> Vec<String> {
    let mut fields = vec![format!("profile={}", grant.profile)];
    fields.extend(grant.dns.iter().map(|name| format!("dns={name}")));
    fields.extend(grant.addresses.iter().map(|address| format!("ip={address}")));
    fields.extend(grant.usage.map(|usage| format!("use={}", usage.word())));
    fields.extend(grant.ttl_secs.map(|secs| format!("ttl={}", format_duration(secs))));
    fields.extend([format!("key={}", grant.key_type.word()), format!("per={}", grant.per.word())]);
    fields.extend(grant.uid.map(|uid| format!("uid={uid}")));
    fields.extend(grant.gid.map(|gid| format!("gid={gid}")));
    fields.push(format!("mode=0{:o}", grant.key_mode));
    fields.extend(grant.signal.map(|signal| format!("signal={signal}")));
    fields.extend(grant.exec.iter().map(|command| format!("exec={command}")));
    fields
}
