//! `coffer cluster ca`: shows or rotates the root CA and reports progress.
//!
//! Interrupting the command does not stop a rotation.

mod progress;

use std::path::Path;

use coffer_core::secret::Class;
use coffer_proto::api;
use coffer_proto::v1::{AbortRootRequest, RootStatusResponse, RotateRootRequest, SignByRequest};
use serde_json::json;

use crate::args::{ExternalCa, JsonArgs, RootArgs};
use crate::client::{Client, RootRotation};
use crate::codec::Wiped;
use crate::commands::ca::print_pem;
use crate::exit::Failure;
use crate::host::Host;
use crate::plaintext::Plaintext;
use crate::signals::Signals;
use crate::{human, out};

const COMPROMISED_ADVICE: &str = "Other keys may have leaked too. Consider running `coffer cluster rotate-keys` and `coffer cluster unlock-key --rotate`.";

/// An error from a root CA command. Messages match Docker's where possible.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RootError {
    #[error("`--{0}` flag requires the `--rotate` flag to update the CA")]
    NeedsRotate(&'static str),
    #[error(
        "the --ca-cert flag requires that a --ca-key flag and/or --external-ca flag be provided as well"
    )]
    NoKey,
    #[error("the --ca-key flag requires that a --ca-cert flag be provided as well")]
    NoCertificate,
    #[error(
        "rotating to an external CA requires the `--ca-cert` flag to specify the external CA's cert - to add an external CA with the current root CA certificate, use the `update` command instead"
    )]
    NoExternalCertificate,
    #[error(
        "cacert= does not match the current root CA; to switch to it, run: coffer cluster ca --rotate --ca-cert FILE --external-ca SPEC"
    )]
    OtherRoot,
    #[error(
        "an external CA for a new cluster needs its root certificate: specify cacert=FILE exactly once"
    )]
    NoRootOfExternal,
    #[error("'none' is only valid on its own, as in: coffer cluster update --external-ca none")]
    NoneAmongOthers,
    #[error("file contents must be in PEM format")]
    NoPem,
    #[error("no root CA rotation is in progress")]
    NoRotation,
}

/// Runs `coffer cluster ca` without a subcommand.
pub(crate) async fn run(host: &Host, args: RootArgs) -> Result<(), Failure> {
    if let Some(flag) = args.needs_rotate() {
        return Err(RootError::NeedsRotate(flag).into());
    }
    if args.rotate {
        return rotate(host, args).await;
    }

    let client = Client::connect(host).await?;
    if args.abort {
        client.call(api::roots::ABORT, AbortRootRequest {}).await?;
        return follow(&client, args.detach, args.quiet).await;
    }

    if args.status {
        return show_rotation(client.root_status().await?, args.format);
    }

    // Print the exact bytes whose digest appears in the join tokens.
    print_pem("Certificate", &client.root().await?, args.format)
}

/// Prints the progress of the current rotation. Fails if there is none, in either format.
fn show_rotation(status: RootStatusResponse, format: JsonArgs) -> Result<(), Failure> {
    if format.is_json() {
        let rotation = status.rotation.as_ref().map(progress::to_json);
        out::line(json!({ "Rotation": rotation, "ExternalCAs": status.external }))?;
        return if rotation.is_some() { Ok(()) } else { Err(Failure::silent(1)) };
    }

    if let Some(line) = signer(&status) {
        out::line(line)?;
    }
    progress::show(&status.rotation.ok_or(RootError::NoRotation)?)
}

/// Starts a rotation to a generated root, to one that the user supplies, or to an external CA.
async fn rotate(host: &Host, args: RootArgs) -> Result<(), Failure> {
    let external_cas = urls(&args.external_ca)?;
    let is_external = !external_cas.is_empty();
    let (certificate, key) = match (&args.ca_cert, &args.ca_key) {
        (None, _) if is_external => return Err(RootError::NoExternalCertificate.into()),
        // Without a certificate, the managers generate the new root.
        (None, None) => (String::new(), None),
        // An external CA keeps its own key.
        (Some(certificate), None) if is_external => (read_certificate(certificate)?, None),
        (Some(_), None) => return Err(RootError::NoKey.into()),
        (None, Some(_)) => return Err(RootError::NoCertificate.into()),
        (Some(certificate), Some(key)) => (read_certificate(certificate)?, Some(read(key)?)),
    };

    let request = Wiped(RotateRootRequest {
        certificate,
        key: key.map_or_default(Plaintext::danger_into_bytes),
        lifetime_secs: args.cert_expiry,
        for_all: args.wait_for_all,
        compromised: args.compromised,
        external: external_cas,
    });

    let client = Client::connect(host).await?;
    for name in client.rotate_root(request).await? {
        out::error_line(format_args!(
            "Manager {name} was unreachable and has been demoted, so that the other managers can \
             rotate their peer keys."
        ));
    }
    follow(&client, args.detach, args.quiet).await
}

/// Returns the URLs of the external CAs.
fn urls(external_cas: &[ExternalCa]) -> Result<Vec<String>, RootError> {
    let urls: Option<Vec<_>> = external_cas.iter().map(|ca| ca.url.clone()).collect();
    urls.ok_or(RootError::NoneAmongOthers)
}

/// Returns the request for the root CA rotation that switches a new cluster to an external CA, or
/// `None` if no external CA was specified.
pub(crate) fn external_root(external_cas: &[ExternalCa]) -> Result<Option<RootRotation>, Failure> {
    let urls = urls(external_cas)?;
    let files: Vec<_> = external_cas.iter().filter_map(|ca| ca.certificate.as_deref()).collect();
    let certificate = match files.as_slice() {
        _ if urls.is_empty() => return Ok(None),
        [file] => read_certificate(file)?,
        _ => return Err(RootError::NoRootOfExternal.into()),
    };
    Ok(Some(Wiped(RotateRootRequest { certificate, external: urls, ..Default::default() })))
}

/// Rotates the root CA and waits for the rotation to finish.
pub(crate) async fn rotate_and_wait(client: &Client, request: RootRotation) -> Result<(), Failure> {
    client.rotate_root(request).await?;
    watch(client, true).await
}

/// Sets the external CAs for the current root.
pub(crate) async fn set_external_cas(
    client: &Client,
    external_cas: &[ExternalCa],
) -> Result<(), Failure> {
    let external_cas = match external_cas {
        // `none` clears the list, so that the managers sign certificates themselves.
        [ExternalCa { url: None, .. }] => &[],
        external_cas => external_cas,
    };
    let root = client.root().await?;
    for file in external_cas.iter().filter_map(|ca| ca.certificate.as_deref()) {
        if read_certificate(file)?.trim() != root.trim() {
            return Err(RootError::OtherRoot.into());
        }
    }
    client.call(api::roots::SIGN_BY, SignByRequest { external: urls(external_cas)? }).await?;
    Ok(())
}

fn read(path: &Path) -> Result<Plaintext, Failure> {
    Ok(Plaintext::read_or_prompt(Class::Secret, "", Some(path))?)
}

fn read_certificate(path: &Path) -> Result<String, Failure> {
    let text = String::from_utf8(read(path)?.danger_into_bytes());
    let text = text.ok().filter(|text| text.contains("-----BEGIN "));
    Ok(text.ok_or(RootError::NoPem)?)
}

/// Waits for the rotation to finish, unless `detach` is set.
async fn follow(client: &Client, detach: bool, quiet: bool) -> Result<(), Failure> {
    if detach {
        return Ok(());
    }
    let notice = "Operation continuing in background.\nUse `coffer cluster ca --status` to check progress, or `coffer cluster ca --abort` to abort.";
    let signals = Signals::listen().map_err(Failure::startup)?;
    signals.wait_or_detach(Box::pin(watch(client, quiet)), notice).await
}

/// Waits for the rotation to finish. Unless `quiet` is set, shows its progress and then prints the
/// resulting root certificate.
async fn watch(client: &Client, quiet: bool) -> Result<(), Failure> {
    if quiet {
        let mut changes = client.watch_root().await?;
        while changes.changed().await?.rotation.is_some() {}
        return Ok(());
    }
    let (status, last) = progress::watch(client).await?;
    out::text(&status.certificate)?;
    let was_compromised = last.is_some_and(|rotation| rotation.is_compromised);
    signer(&status).into_iter().chain(advice(&status, was_compromised)).for_each(out::error_line);
    Ok(())
}

/// Describes the external CA, if there is one.
fn signer(status: &RootStatusResponse) -> Option<String> {
    let urls = status.external.join(", ");
    (!urls.is_empty()).then(|| format!("Certificates are signed by the external CA at {urls}."))
}

/// Returns notes that tell the operator where copies of the old root key remain, and which other
/// keys may need to be rotated.
fn advice(status: &RootStatusResponse, was_compromised: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for node in status.down_managers.iter().map(progress::node_name) {
        lines.push(format!(
            "Manager {node} is down: its disk may still contain the old root key until it reconnects."
        ));
    }

    // The time is 0 if the cluster has no scheduled backup.
    if status.backup_at > 0 {
        let time = human::rfc3339(status.backup_at);
        lines.push(format!(
            "Backups taken up to at least {time} also contain the old root key. Take new backups and destroy the old ones."
        ));
    } else {
        lines.push("Earlier backups also contain the old root key.".to_owned());
    }

    if was_compromised {
        lines.push(COMPROMISED_ADVICE.to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use coffer_proto::v1::RootNode;

    use super::*;

    fn node(id: &str, hostname: &str) -> RootNode {
        RootNode { id: id.to_owned(), hostname: hostname.to_owned() }
    }

    #[test]
    fn advice_lists_remaining_copies_of_old_key() {
        let down_managers = vec![node("n4", "host")];
        let status = RootStatusResponse { down_managers, ..RootStatusResponse::default() };
        let rendered = advice(&status, true).join("\n");
        for part in ["Manager n4 (host) is down", "Earlier backups", "rotate-keys"] {
            assert!(rendered.contains(part), "{rendered}");
        }
    }
}
