//! `coffer cert ps` and `coffer cert renew`: the certificates that tasks hold.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coffer_core::number::saturate;
use coffer_core::service::CertificateGrant;
use coffer_proto::api;
use coffer_proto::v1::{RenewCertsRequest, Task, TaskCert, TaskCertsResponse};
use tokio::time::{Instant, sleep};

use super::{format_relative_time, plain_row, timestamp};
use crate::args::ListArgs;
use crate::client::{CallError, Client};
use crate::exit::{self, Failure};
use crate::host::Host;
use crate::limits::POLL_EVERY;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::page::{Page, Tone};
use crate::progress::ProgressLine;
use crate::{natural_order, out};

const COLUMNS: &[Column] = &[
    shown("Serial", "SERIAL").abbreviated(),
    shown("Task", "TASK"),
    shown("Node", "NODE").optional(),
    shown("Target", "TARGET"),
    shown("Expires", "EXPIRES"),
    shown("Status", "STATUS"),
    shown("Error", "ERROR"),
    hidden("Reason", "REASON"),
    hidden("TaskID", "TASK ID"),
    hidden("ExpiresAt", "EXPIRES AT"),
];

/// The maximum number of reasons that are listed below the table.
const REASONS_SHOWN: usize = 20;
/// How long to wait for one more task to switch. A connected node takes under a second.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// A task that has not switched to its new certificate.
#[derive(Debug, thiserror::Error)]
#[error("{} on {}, certificate {}: {}", .0.task, .0.node, .0.target, match .0.error.as_str() {
    "" => "timed out waiting for the node",
    error => error,
})]
struct NotSwitched(TaskCert);

/// Lists the certificates of a service's tasks. A table is followed by the reasons for their
/// states.
pub(super) async fn list(host: &Host, list: &ListArgs, service: &str) -> Result<(), Failure> {
    let format = Format::parse(list.format.as_deref(), list.quiet)?;
    let TaskCertsResponse { mut certs, omitted } =
        Client::connect(host).await?.task_certs(service).await?;
    if omitted > 0 {
        out::error_line(format_args!(
            "{omitted} more certificates are not shown; pending certificates are omitted last."
        ));
    }

    // `--quiet` prints only serials, and a task that is waiting for its certificate has none.
    if format == Format::Ids {
        certs.retain(|cert| !cert.serial.is_empty());
    }
    certs.sort_by(|a, b| natural_order::compare(&a.task, &b.task));

    // Collect each distinct reason once. A row with an error is already explained by that column.
    let explained = certs.iter().filter(|cert| !cert.reason.is_empty() && cert.error.is_empty());
    let reasons: BTreeSet<_> = explained.map(|cert| cert.reason.clone()).collect();
    Listing { columns: COLUMNS, rows: certs.into_iter().map(row).collect() }.print(&format)?;
    if format != Format::Table {
        return Ok(());
    }

    let mut page = Page::for_stdout();
    for reason in reasons.iter().take(REASONS_SHOWN) {
        page.entry(Tone::Plain, "- ", reason);
    }
    Ok(page.print()?)
}

/// Renews the certificates of a service or volume, and waits until its tasks have switched.
pub(super) async fn renew(host: &Host, detach: bool, service: &str) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let request = RenewCertsRequest { service: service.to_owned() };
    if detach {
        client.call(api::certs::RENEW, request).await?;
        return Ok(out::progress(service)?);
    }

    // The name may be a volume's. If it is neither, report the error about the service.
    let inspected = client.inspect_service(service).await;
    let is_volume = inspected.is_err() && client.inspect_volume(service).await.is_ok();
    // The grants matter only for their signals and commands, which a volume does not have.
    let grants = if is_volume { Vec::new() } else { inspected?.spec.task.certificates.clone() };

    let before = client.task_certs(service).await?.certs;
    client.call(api::certs::RENEW, request).await?;
    let TaskCertsResponse { certs, omitted } = wait(&client, service, &grants, &before).await?;

    // Check that no task has stopped. A truncated list cannot show this, because a task that is
    // missing from it may still be running.
    let running: BTreeSet<_> = certs.iter().map(|cert| &cert.task_id).collect();
    if omitted == 0
        && let Some(stopped) = before.iter().find(|old| !running.contains(&old.task_id))
    {
        return Err(Failure::new(format_args!(
            "task {} stopped during the renewal. Its node may have restarted, or its program may \
             not handle the signal sent on renewal; see 'coffer service ps {service}'",
            stopped.task
        )));
    }

    let total = certs.len().saturating_add(saturate::<usize>(omitted));
    let (switched, failed): (Vec<_>, _) =
        certs.into_iter().partition(|cert| has_switched(cert, &grants));
    // The daemon omits the tasks that are furthest along, so they are done if the listed ones are.
    let renewed = if failed.is_empty() { total } else { switched.len() };
    out::progress(format_args!("{service}: {renewed} of {total} certificates renewed"))?;

    if is_volume {
        let hint = format!("To see which holders have reloaded, run 'coffer volume ps {service}'.");
        out::progress(hint)?;
    } else if switched.iter().any(|cert| !cert.is_loaded) {
        let hint =
            format!("{service} has no signal= or exec=. Restart it to load the certificate.");
        out::progress(hint)?;
    }

    exit::combine_errors(failed.into_iter().map(NotSwitched).collect()).map_err(|failure| {
        failure.with_note(format_args!("The nodes keep trying; see 'coffer cert ps {service}'."))
    })
}

/// Sets each task's error to its certificate failure, unless the task already has an error.
pub(crate) async fn add_certificate_errors(
    client: &Client,
    service: &str,
    tasks: &mut [Task],
) -> Result<(), CallError> {
    let certs = match client.task_certs(service).await {
        // The task list is useful even if this call is denied.
        Err(CallError::Refused { .. }) => return Ok(()),
        response => response?.certs,
    };
    let failed = certs.iter().filter(|cert| !cert.error.is_empty());
    let failed: BTreeMap<_, _> = failed.map(|cert| (&cert.task_id, cert)).collect();
    for task in tasks.iter_mut().filter(|task| task.error.is_empty()) {
        let Some(cert) = failed.get(&task.id) else { continue };
        let expiry =
            (cert.expires_at > 0).then(|| format!(" (valid until {})", timestamp(cert.expires_at)));
        task.error =
            format!("certificate {}: {}{}", cert.target, cert.error, expiry.unwrap_or_default());
    }
    Ok(())
}

/// Polls until every task has switched or reported a failure, or until progress stalls, and returns
/// the last response. `before` is the list from before the renewal, whose errors do not count.
async fn wait(
    client: &Client,
    service: &str,
    grants: &[CertificateGrant],
    before: &[TaskCert],
) -> Result<TaskCertsResponse, Failure> {
    let mut progress = ProgressLine::on_stdout();
    let mut max_settled = 0;
    let mut progressed_at = Instant::now();
    loop {
        let response = client.task_certs(service).await?;
        let certs = &response.certs;
        let is_settled = |cert: &&TaskCert| has_switched(cert, grants) || has_failed(cert, before);
        let settled = certs.iter().filter(is_settled).count();

        // The timeout runs from the last progress, so that a large service has time to finish.
        if settled > max_settled {
            max_settled = settled;
            progressed_at = Instant::now();
        }
        if settled == certs.len() || progressed_at.elapsed() >= STALL_TIMEOUT {
            return Ok(response);
        }

        if progress.is_on_terminal() {
            progress.show(&format!("renewing: {settled} of {}", certs.len()))?;
        }
        sleep(POLL_EVERY).await;
    }
}

/// Returns whether a task has the new files and, if it has a signal or reload command, has been
/// notified.
fn has_switched(cert: &TaskCert, grants: &[CertificateGrant]) -> bool {
    let grant = grants.iter().find(|grant| grant.target == cert.target);
    let is_notified = grant.is_some_and(|grant| grant.signal.is_some() || grant.exec.is_some());
    cert.is_current && cert.error.is_empty() && (cert.is_loaded || !is_notified)
}

/// Returns whether a task has reported an error since the renewal was requested.
fn has_failed(cert: &TaskCert, before: &[TaskCert]) -> bool {
    let is_same_report = |old: &TaskCert| {
        (&old.task_id, &old.serial, &old.error, old.reported_at)
            == (&cert.task_id, &cert.serial, &cert.error, cert.reported_at)
    };
    !cert.error.is_empty() && !before.iter().any(is_same_report)
}

fn row(cert: TaskCert) -> Row {
    let state = cert.state().to_string();
    let expiry = Some(cert.expires_at).filter(|expires_at| *expires_at > 0);
    plain_row(vec![
        cert.serial,
        cert.task,
        cert.node,
        cert.target,
        expiry.map_or_default(format_relative_time),
        state,
        cert.error,
        cert.reason,
        cert.task_id,
        expiry.map_or_default(timestamp),
    ])
}
