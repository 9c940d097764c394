//! `coffer swarm ca`: shows the root, changes it, and says how far that is.
//!
//! Interrupted, it leaves the rotation alone: the managers go on without an onlooker.

mod progress;

use std::path::Path;

use coffer_core::secret::Class;
use coffer_proto::v1::RootStatusResponse;
use serde_json::json;

use crate::args::{ExternalCa, RootArgs};
use crate::client::{Client, RootWanted};
use crate::commands::ca::print_pem;
use crate::exit::Failure;
use crate::host::Host;
use crate::plaintext::Plaintext;
use crate::signals::Signals;
use crate::{human, out};

/// What cannot be asked for. The texts are Docker's where it has one.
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
        "cacert= names another root than the one in use: change to it with: coffer swarm ca --rotate --ca-cert FILE --external-ca SPEC"
    )]
    OtherRoot,
    #[error(
        "a new swarm's external CA signs by a root of its own: name its certificate with cacert=FILE, once"
    )]
    NoRootOfExternal,
    #[error(
        "'none' says that the managers sign, and stands alone, in: coffer swarm update --external-ca none"
    )]
    NoneAmongOthers,
    #[error("file contents must be in PEM format")]
    NoPem,
    #[error("no rotation of the root goes on")]
    Nothing,
}

/// Runs it.
pub(crate) async fn run(host: &Host, args: RootArgs) -> Result<(), Failure> {
    if let Some(flag) = args.needs_rotate() {
        return Err(RootError::NeedsRotate(flag).into());
    }
    if args.rotate {
        return rotate(host, args).await;
    }
    let client = Client::connect(host).await?;
    if args.abort {
        client.abort_root().await?;
        return follow(&client, args.detach, args.quiet).await;
    }
    if args.status {
        let status = client.root_status().await?;
        if args.format.is_json() {
            let rotation = status.rotation.as_ref().map(progress::to_json);
            out::line(json!({ "Rotation": rotation, "ExternalCAs": status.external }))?;
            return if rotation.is_some() { Ok(()) } else { Err(Failure::said(1)) };
        }
        if let Some(line) = signer(&status) {
            out::line(line)?;
        }
        let rotation = status.rotation.ok_or(RootError::Nothing)?;
        return progress::show(&rotation);
    }
    // Exactly the bytes whose digest stands in the join tokens.
    print_pem("Certificate", &client.root().await?, args.format)
}

async fn rotate(host: &Host, args: RootArgs) -> Result<(), Failure> {
    let external = urls(&args.external_ca)?;
    let is_external = !external.is_empty();
    let (certificate, key) = match (&args.ca_cert, &args.ca_key) {
        (None, _) if is_external => return Err(RootError::NoExternalCertificate.into()),
        (None, None) => (String::new(), None),
        (Some(certificate), None) if is_external => (read_certificate(certificate)?, None),
        (Some(_), None) => return Err(RootError::NoKey.into()),
        (None, Some(_)) => return Err(RootError::NoCertificate.into()),
        (Some(certificate), Some(key)) => (read_certificate(certificate)?, Some(read(key)?)),
    };
    let wanted = RootWanted {
        certificate,
        key,
        lifetime_secs: args.cert_expiry,
        is_for_all: args.wait_for_all,
        is_compromised: args.compromised,
        external,
    };
    let client = Client::connect(host).await?;
    for name in client.rotate_root(wanted).await? {
        out::error_line(format_args!(
            "Manager {name} did not answer and was demoted, so that the other managers can replace their peer keys."
        ));
    }
    follow(&client, args.detach, args.quiet).await
}

/// The addresses of an external CA.
fn urls(external: &[ExternalCa]) -> Result<Vec<String>, RootError> {
    let urls: Option<Vec<_>> = external.iter().map(|one| one.url.clone()).collect();
    urls.ok_or(RootError::NoneAmongOthers)
}

/// The root of a new swarm whose certificates an external CA signs, if there is one.
pub(crate) fn external_root(external: &[ExternalCa]) -> Result<Option<RootWanted>, Failure> {
    let urls = urls(external)?;
    let files: Vec<_> = external.iter().filter_map(|one| one.certificate.as_deref()).collect();
    match (urls.is_empty(), files.as_slice()) {
        (true, _) => Ok(None),
        (false, [file]) => Ok(Some(RootWanted {
            certificate: read_certificate(file)?,
            key: None,
            lifetime_secs: None,
            is_for_all: false,
            is_compromised: false,
            external: urls,
        })),
        (false, _) => Err(RootError::NoRootOfExternal.into()),
    }
}

/// Changes the root, and waits until that is done.
pub(crate) async fn change_to(client: &Client, wanted: RootWanted) -> Result<(), Failure> {
    client.rotate_root(wanted).await?;
    watch(client, true).await
}

/// Says who signs by the root in use.
pub(crate) async fn sign_by(client: &Client, external: &[ExternalCa]) -> Result<(), Failure> {
    let external = match external {
        // The managers themselves.
        [ExternalCa { url: None, .. }] => &[],
        external => external,
    };
    let root = client.root().await?;
    for file in external.iter().filter_map(|one| one.certificate.as_deref()) {
        if read_certificate(file)?.trim() != root.trim() {
            return Err(RootError::OtherRoot.into());
        }
    }
    Ok(client.sign_by(urls(external)?).await?)
}

fn read(path: &Path) -> Result<Plaintext, Failure> {
    Ok(Plaintext::obtain(Class::Secret, "", Some(path))?)
}

fn read_certificate(path: &Path) -> Result<String, Failure> {
    let text = String::from_utf8(read(path)?.danger_into_bytes());
    let text = text.ok().filter(|text| text.contains("-----BEGIN "));
    Ok(text.ok_or(RootError::NoPem)?)
}

/// Waits for the end, unless told not to.
async fn follow(client: &Client, detach: bool, quiet: bool) -> Result<(), Failure> {
    if detach {
        return Ok(());
    }
    let mut signals = Signals::listen().map_err(Failure::to_start)?;
    tokio::select! {
        watched = watch(client, quiet) => watched,
        () = signals.next() => {
            out::error_line(
                "Operation continuing in background.\n\
                 Use `coffer swarm ca --status` to check progress, `coffer swarm ca --abort` to take it back.",
            );
            Ok(())
        }
    }
}

/// Waits for the rotation to finish. Unless `quiet`, shows its progress and then the root in use.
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

/// Who signs, if it is not the managers.
fn signer(status: &RootStatusResponse) -> Option<String> {
    let urls = status.external.join(", ");
    (!urls.is_empty()).then(|| format!("Certificates are signed by the external CA at {urls}."))
}

/// Where the old key may still be, and what no rotation changes by itself.
fn advice(status: &RootStatusResponse, was_compromised: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for node in status.away.iter().map(progress::node_name) {
        lines.push(format!(
            "Manager {node} is down: its disk may hold the old root's key until it is back."
        ));
    }
    let backups = match Some(status.backup_at).filter(|at| *at > 0) {
        Some(at) => format!(
            "Backups hold the old root's key, too, those until {} at least: make new ones, and destroy the old.",
            human::rfc3339(at)
        ),
        None => "Backups that were made before hold the old root's key, too.".to_owned(),
    };
    lines.push(backups);
    if was_compromised {
        lines.push(
            "Whoever has the old key may have more: see also `coffer swarm rotate-keys` and `coffer swarm unlock-key --rotate`."
                .to_owned(),
        );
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
    fn who_may_still_hold_the_old_key_is_named() {
        let away = vec![node("n4", "host")];
        let status = RootStatusResponse { away, ..RootStatusResponse::default() };
        let said = advice(&status, true).join("\n");
        for part in ["Manager n4 (host) is down", "Backups that were made before", "rotate-keys"] {
            assert!(said.contains(part), "{said}");
        }
    }
}
