//! `coffer cert ca`: shows, rotates and imports the CA for workloads.
//!
//! The managers drive a rotation, so interrupting the command does not stop it.

use std::path::Path;
use std::time::Duration;

use coffer_core::number::saturate;
use coffer_core::secret::Class;
use coffer_pki::workload::CHAIN_BYTES_MAX;
use coffer_proto::api;
use coffer_proto::v1::{
    CaCert, CaState, CertAuthorityStatus, CertRotation, CertRotationPhase as Phase,
    RotateCertAuthorityRequest,
};
use serde::Serialize;
use tokio::time::sleep;

use super::{format_relative_time, read_public, timestamp};
use crate::args::cert::{AuthorityArgs, AuthorityCommand, RotateAuthorityArgs};
use crate::client::{CallError, Client, RejectionKind};
use crate::commands::ca::print_pem;
use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::page::{Page, Tone};
use crate::plaintext::Plaintext;
use crate::progress::ProgressLine;
use crate::signals::Signals;
use crate::{out, table};

/// The delay between status requests, each of which makes the daemon visit every certificate.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const IN_BACKGROUND: &str = "The rotation continues in the background; see 'coffer cert ca'.";
const UPDATE_CLIENTS: &str = "Update external clients with the output of 'coffer cert roots'.";

/// The JSON form of the CA's status.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AuthorityDetails<'a> {
    #[serde(rename = "CAs")]
    cas: Vec<CaDetails<'a>>,
    phase: &'static str,
    waiting_for: &'a [String],
    waiting_count: u64,
    needs_operator: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CaDetails<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    kind: &'static str,
    subject: &'a str,
    expires_at: String,
    status: &'a str,
}

pub(super) async fn run(host: &Host, args: AuthorityArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    match args.command {
        None if args.format.is_json() => print_json(&client.cert_authority().await?),
        None => print(&client.cert_authority().await?),
        Some(AuthorityCommand::Rotate(args)) => rotate(host, &client, &args).await,
        Some(AuthorityCommand::Request(format)) => {
            print_pem("CSR", &client.cert_authority_csr().await?, format)
        }
        Some(AuthorityCommand::Import { key, detach, chain }) => {
            import(&client, &chain, key.as_deref(), detach).await
        }
    }
}

/// Replaces the signing CA, or takes a step of a root rotation and follows its progress.
async fn rotate(host: &Host, client: &Client, args: &RotateAuthorityArgs) -> Result<(), Failure> {
    // The argument parser allows at most one of these flags.
    let step = match args {
        RotateAuthorityArgs { root: true, .. } => CertRotation::Root,
        RotateAuthorityArgs { compromised: true, .. } => CertRotation::Compromised,
        RotateAuthorityArgs { proceed: true, .. } => CertRotation::Continue,
        RotateAuthorityArgs { finish: true, .. } => CertRotation::Finish,
        RotateAuthorityArgs { abort: true, .. } => CertRotation::Abort,
        _ => CertRotation::Signer,
    };

    // These two steps can break connections, because they stop trusting the old root.
    if (args.compromised || args.finish) && !args.yes {
        out::error_line(
            "The old root's certificates will no longer be trusted, even those still in use.",
        );
        confirm::ask(host, "Continue?")?;
    }

    let request = RotateCertAuthorityRequest { step: step.into() };
    let status = client.call(api::cert_authority::ROTATE, request).await?;
    match step {
        CertRotation::Signer => out::progress("Replaced the signing CA. The root is unchanged.")?,
        CertRotation::Abort => out::progress("Aborted the rotation. The root is unchanged.")?,
        CertRotation::Compromised => out::progress(format_args!(
            "Replaced the root without a transition. Tasks are getting new certificates.\n\
            Restart the programs that are not notified, and reissue all other certificates.\n\
            {UPDATE_CLIENTS}"
        ))?,
        CertRotation::Root | CertRotation::Continue | CertRotation::Finish => {
            follow(client, status, args.detach).await?;
        }
    }
    Ok(())
}

async fn import(
    client: &Client,
    chain: &Path,
    key: Option<&Path>,
    detach: bool,
) -> Result<(), Failure> {
    let chain = String::from_utf8_lossy(&read_public(chain, CHAIN_BYTES_MAX)?).into_owned();
    let key =
        key.map(|path| Plaintext::read_or_prompt(Class::Secret, "", Some(path))).transpose()?;
    let status = client.import_cert_authority(chain, key).await?;
    out::progress("Imported the signing CA.")?;
    if status.phase() == Phase::None { Ok(()) } else { follow(client, status, detach).await }
}

async fn follow(client: &Client, status: CertAuthorityStatus, detach: bool) -> Result<(), Failure> {
    if detach && status.phase() != Phase::None {
        return Ok(out::progress(IN_BACKGROUND)?);
    }
    let mut signals = Signals::listen().map_err(Failure::startup)?;
    let status = tokio::select! {
        last = watch(client, status) => last.map_err(|error| error.with_note_unless_silent(IN_BACKGROUND))?,
        () = signals.next() => return Ok(out::progress(IN_BACKGROUND)?),
    };
    let mut page = Page::for_stdout();
    if status.phase() == Phase::None {
        // Name the root, because another operator may have aborted the rotation.
        page.line(Tone::Good, "The rotation has ended.");
        for root in status.cas.iter().filter(|ca| ca.is_root && ca.state() == CaState::Active) {
            page.entry(Tone::Plain, "Root: ", &root.subject);
        }
        page.line(Tone::Plain, UPDATE_CLIENTS);
    }
    append_blockers(&mut page, &status);
    Ok(page.print()?)
}

/// Shows each phase, until the rotation ends or needs the operator. Returns the last status.
async fn watch(
    client: &Client,
    mut status: CertAuthorityStatus,
) -> Result<CertAuthorityStatus, Failure> {
    let mut progress = ProgressLine::on_stdout();
    let mut last_heading = None;
    while let Some(heading) = phase_heading(status.phase()) {
        if last_heading != Some(heading) {
            out::progress(heading)?;
            last_heading = Some(heading);
        }
        if status.needs_operator {
            break;
        }
        if let Some(blocker) = status.waiting_for.first() {
            progress.show(&format!("waiting ({} left): {blocker}", status.waiting_count))?;
        }

        sleep(POLL_INTERVAL).await;
        match client.cert_authority().await {
            // The rotation outlasts an election or a restart, so keep watching.
            Err(CallError::Refused { refusal: RejectionKind::Unavailable, .. }) => {
                progress.show("waiting for the managers")?;
            }
            result => status = result?,
        }
    }
    Ok(status)
}

fn print(status: &CertAuthorityStatus) -> Result<(), Failure> {
    if status.cas.is_empty() {
        return Ok(out::line("There is no CA for workloads yet. It is created on first use.")?);
    }

    let mut rows = vec![["KIND", "STATUS", "EXPIRES", "SUBJECT"].map(String::from).to_vec()];
    for ca in &status.cas {
        let expires = format_relative_time(ca.expires_at);
        rows.push(vec![kind(ca).to_owned(), ca.state().to_string(), expires, ca.subject.clone()]);
    }

    let mut page = Page::for_stdout();
    table::append(&mut page, &rows);
    if let Some(heading) = phase_heading(status.phase()) {
        page.line(Tone::Plain, "");
        page.line(Tone::Heading, heading);
    }
    append_blockers(&mut page, status);
    Ok(page.print()?)
}

/// Appends what the current phase is waiting for, and what the operator can do about it.
fn append_blockers(page: &mut Page, status: &CertAuthorityStatus) {
    let advice = match status.phase() {
        Phase::None => return,
        Phase::Distributing => {
            "Update external clients with the output of 'coffer cert roots', and restart the\n\
            programs that are not notified. Then run:\n  coffer cert ca rotate --continue"
        }
        Phase::Reissuing => {
            "The rotation ends when the old root's certificates are no longer in use.\n\
            Replace them and revoke the old ones, or stop trusting them now with:\n  \
            coffer cert ca rotate --finish"
        }
    };

    if !status.waiting_for.is_empty() {
        page.line(Tone::Plain, "Waiting for:");
    }
    for blocker in &status.waiting_for {
        page.entry(Tone::Plain, "  - ", blocker);
    }

    // The daemon may list only some of the blockers, but it counts them all.
    let listed_count = saturate::<u64>(status.waiting_for.len());
    if status.waiting_count > listed_count {
        page.line(Tone::Faint, &format!("  and {} more", status.waiting_count - listed_count));
    }

    if status.needs_operator {
        advice.lines().for_each(|line| page.line(Tone::Warning, line));
    }
}

/// Describes a phase of a root rotation. Returns `None` if no rotation is running.
fn phase_heading(phase: Phase) -> Option<&'static str> {
    match phase {
        Phase::None => None,
        Phase::Distributing => {
            Some("Phase 1 of 2, distributing: both roots are trusted, and the old one issues.")
        }
        Phase::Reissuing => {
            Some("Phase 2 of 2, reissuing: both roots are trusted, and the new one issues.")
        }
    }
}

fn print_json(status: &CertAuthorityStatus) -> Result<(), Failure> {
    let cas = status.cas.iter().map(|ca| CaDetails {
        id: &ca.id,
        kind: kind(ca),
        subject: &ca.subject,
        expires_at: timestamp(ca.expires_at),
        status: ca.state().word(),
    });
    let details = AuthorityDetails {
        cas: cas.collect(),
        phase: match status.phase() {
            Phase::None => "none",
            Phase::Distributing => "distributing",
            Phase::Reissuing => "reissuing",
        },
        waiting_for: &status.waiting_for,
        waiting_count: status.waiting_count,
        needs_operator: status.needs_operator,
    };
    Ok(out::line(serde_json::to_string(&details)?)?)
}

fn kind(ca: &CaCert) -> &'static str {
    match (ca.is_root, ca.has_key) {
        (true, true) => "root",
        (true, false) => "external root",
        (false, _) => "signing",
    }
}
