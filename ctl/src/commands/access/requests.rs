//! `coffer access request`, `requests`, `approve`, `deny` and `withdraw`.

use std::io::{self, IsTerminal as _};

use coffer_core::access::Verdict;
use coffer_core::id::ObjectId;
use coffer_core::time::format_duration;
use coffer_proto::v1::AccessRequestStatus;
use coffer_shared::wording::access::additions;

use super::{AccessError, display};
use crate::args::{ListArgs, RequestArgs, RequestCommand};
use crate::client::{AccessRequest, Client, Labels};
use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::{human, out};

const COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Requester", "REQUESTER"),
    shown("Role", "ROLE"),
    shown("Names", "NAMES"),
    shown("Duration", "FOR"),
    shown("Status", "STATUS"),
    shown("Reason", "REASON"),
    hidden("ClosedBy", "CLOSED BY"),
    hidden("Expires", "EXPIRES"),
    hidden("Adds", "ADDS"),
];

/// Runs a role request subcommand.
pub(super) async fn run(host: &Host, command: RequestCommand) -> Result<(), Failure> {
    match command {
        RequestCommand::Request(args) => create(host, args).await,
        RequestCommand::Requests(args) => list(host, &args).await,
        RequestCommand::Approve { yes, request } => approve(host, request.id, yes).await,
        RequestCommand::Deny(request) => close(host, request.id, Verdict::Denied).await,
        RequestCommand::Withdraw(request) => close(host, request.id, Verdict::Withdrawn).await,
    }
}

/// Requests a role, and tells the requester who can approve it and how.
async fn create(host: &Host, args: RequestArgs) -> Result<(), Failure> {
    let RequestArgs { lasts_ns, reason, quiet, role, names } = args;
    let duration_secs = lasts_ns / human::NS_PER_SEC.unsigned_abs();
    let client = Client::connect(host).await?;
    let (request, approvers) = client.request_role(role, &names, duration_secs, reason).await?;
    if quiet {
        return Ok(out::line(request.id)?);
    }

    let next_step = if approvers.is_empty() {
        let identity = request.binding.clone().unwrap_or_default().identity;
        format!(
            "Nobody can approve this, because no other identity is an admin over these names for \
             that long.\nRoot on a manager can grant it:\n\n    \
             coffer access grant {identity} {role} '{names}' --for {}",
            format_duration(duration_secs)
        )
    } else {
        let approver_list = approvers.join(", ");
        let until = human::rfc3339_seconds(request.until);
        let id = &request.id;
        format!(
            "The request expires at {until} and can be approved by: {approver_list}. \
             Send them:\n\n    coffer access approve {id}"
        )
    };

    Ok(out::line(format_args!("{}\n{next_step}", format_request(&request)))?)
}

async fn list(host: &Host, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let mut requests = Client::connect(host).await?.requests().await?;
    requests.sort_by_key(|request| std::cmp::Reverse(request.until));
    let rows = requests.iter().map(row).collect();
    Listing { columns: COLUMNS, rows }.print(&format)?;
    for request in requests.iter().filter(|request| format == Format::Table && is_open(request)) {
        out::line(format_args!("\n{} adds:\n  {}", request.id, additions(request).join("\n  ")))?;
    }
    Ok(())
}

fn is_open(request: &AccessRequest) -> bool {
    request.status() == AccessRequestStatus::Open
}

fn row(request: &AccessRequest) -> Row {
    let binding = request.binding.clone().unwrap_or_default();
    let additions_text =
        if is_open(request) { additions(request).join("; ") } else { String::new() };
    let cells = vec![
        request.id.clone(),
        binding.identity,
        binding.role,
        binding.names,
        format_duration(request.duration_secs),
        request.status().to_string(),
        request.reason.clone(),
        request.closed_by.clone(),
        human::rfc3339_seconds(request.until),
        additions_text,
    ];
    Row { cells, labels: Labels::new(), mark: "" }
}

/// Shows a role request and then approves it. If the request is no longer open, the managers reject
/// the approval and explain why.
async fn approve(host: &Host, id: ObjectId, yes: bool) -> Result<(), Failure> {
    let requests = Client::connect(host).await?.requests().await?;
    let pending = requests.iter().find(|request| request.id == id.as_str() && is_open(request));
    if let Some(request) = pending {
        out::progress(format_request(request))?;
        // The approver usually pastes this command from the requester, so require confirmation
        // after showing what it grants.
        if !yes && !io::stdin().is_terminal() {
            return Err(Failure::new(
                "nothing was approved: standard input is not a terminal; pass --yes to confirm",
            ));
        }
        if !yes && !confirm::is_confirmed(host, "Approve it?") {
            return Err(AccessError::Cancelled.into());
        }
    }

    // Reconnect, since the connection may have closed during the prompt.
    let approved = Client::connect(host).await?.close_request(id, Verdict::Approved).await?;
    let binding = approved.binding.unwrap_or_default();
    let role = display::format_binding(&binding);
    Ok(out::line(format_args!("{} is now {role}.", binding.identity))?)
}

async fn close(host: &Host, id: ObjectId, verdict: Verdict) -> Result<(), Failure> {
    let request = Client::connect(host).await?.close_request(id, verdict).await?;
    Ok(out::line(format_args!("Request {id} is {}.", request.status()))?)
}

fn format_request(request: &AccessRequest) -> String {
    let binding = request.binding.clone().unwrap_or_default();
    format!(
        "{} requests the {} role over {} for {}.\nReason: {}\nThis would grant:\n  {}",
        binding.identity,
        binding.role,
        binding.names,
        format_duration(request.duration_secs),
        request.reason,
        additions(request).join("\n  ")
    )
}
