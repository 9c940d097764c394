//! `coffer exposure`: what a person, token or node had, and the case that replaces it.

mod report;
mod rotate;

use coffer_core::number::saturate;
use coffer_core::words::truncated_list;
use coffer_proto::v1::{ChangeCaseResponse, CreationKind, ItemState};
use coffer_shared::wording::exposure::holders;

use crate::args::ListArgs;
use crate::args::exposure::{ExposureArgs, ExposureCommand, ItemArgs};
use crate::client::Client;
use crate::client::exposure::{Change, ChangeCaseRequest, Item};
use crate::commands::cert::plain_row;
use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::{Column, Format, Listing, hidden, shown};
use crate::page::{Page, Tone};
use crate::{clock, human, out};
pub(super) use report::summarize;

/// The exit code while items are open.
const UNFINISHED: u8 = 2;
const NAMES_SHOWN: usize = 10;

const COLUMNS: &[Column] = &[
    shown("Case", "CASE"),
    shown("Subject", "SUBJECT"),
    shown("Status", "STATUS"),
    shown("Opened", "OPENED"),
    shown("By", "BY"),
    shown("Reason", "REASON").hide_if_empty(),
    hidden("OpenedAt", "OPENED AT"),
    hidden("ClosedAt", "CLOSED AT"),
];

/// Runs a `coffer exposure` subcommand, or shows a report if there is none.
pub(crate) async fn run(host: &Host, args: ExposureArgs) -> Result<(), Failure> {
    let Some(command) = args.command else { return show(host, args).await };

    match command {
        ExposureCommand::Open { subject, since, reason, yes } => {
            let since = since.map(|since| since.resolve(clock::now_ns()));
            let note = reason.unwrap_or_default();
            let request = ChangeCaseRequest { since, note, ..request(Change::Open, &subject) };
            open(host, request, yes).await
        }
        ExposureCommand::Ls(args) => list(host, &args).await,
        ExposureCommand::Adopt(items) => decide(host, Change::Adopt, "Adopted", items, None).await,
        ExposureCommand::Reopen(items) => {
            decide(host, Change::Reopen, "Reopened", items, None).await
        }
        ExposureCommand::Rotate(args) => rotate::run(host, args).await,
        ExposureCommand::Confirm { items, reason } => {
            decide(host, Change::Confirm, "Confirmed", items, reason).await
        }
        ExposureCommand::Accept { items, reason } => {
            decide(host, Change::Accept, "Accepted", items, Some(reason)).await
        }
        ExposureCommand::AcceptGap { reason } => {
            let request = ChangeCaseRequest { note: reason, ..request(Change::AcceptGap, "") };
            Client::connect(host).await?.change_case(request).await?;
            Ok(out::line("Values no longer count as exposed because of the restore.")?)
        }
        ExposureCommand::Rm { case, yes } => {
            if !yes {
                out::progress("This deletes the case's report, and what it froze works again.")?;
            }
            confirm::proceed(host, yes, "a case cannot be brought back")?;

            let client = Client::connect(host).await?;
            let response = client.change_case(request(Change::Remove, &case)).await?;
            Ok(out::line(format_args!("case:{}", response.case))?)
        }
    }
}

/// Asks before the subject of an open case gets its access back.
pub(super) async fn confirm_resumption(
    host: &Host,
    names: &[String],
    yes: bool,
) -> Result<(), Failure> {
    let mut cases = Client::connect(host).await?.cases().await?;
    cases.retain(|case| case.closed_at.is_none() && names.contains(&case.subject));
    for case in &cases {
        let text = format!(
            "case:{} is open for {}, who would get the new values too. If it was opened by mistake, run 'coffer exposure rm'",
            case.number, case.subject
        );
        out::notice("warning: ", &text);
    }
    confirm::proceed(host, yes || cases.is_empty(), "the new values would count as exposed")
}

fn request(change: Change, subject: &str) -> ChangeCaseRequest {
    ChangeCaseRequest { change: change.into(), subject: subject.to_owned(), ..Default::default() }
}

/// Prints a report, and fails if it has open items.
async fn show(host: &Host, args: ExposureArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let since = args.since.map(|since| since.resolve(clock::now_ns()));

    let client = Client::connect(host).await?;
    let mut report = client.exposure(&args.subject.unwrap_or_default(), since, !args.quiet).await?;
    if args.quiet {
        report.items.retain(|item| item.closed.is_none());
    }

    if args.format.is_none() && !args.quiet {
        report::page(&report).print()?;
    } else {
        report::print_formatted(&report, &format)?;
    }

    let is_finished = report.items.iter().all(|item| item.closed.is_some());
    if is_finished { Ok(()) } else { Err(Failure::silent(UNFINISHED)) }
}

/// Shows what will stop working, and opens the case.
async fn open(host: &Host, request: ChangeCaseRequest, yes: bool) -> Result<(), Failure> {
    // The preview does not need to know which versions the subject has read.
    let preview =
        Client::connect(host).await?.exposure(&request.subject, request.since, false).await?;

    let mut effects = Page::for_stdout();
    // `cut` says how the case takes the subject's access away, as in "suspends bob".
    if !preview.cut.is_empty() {
        effects.entry(Tone::Plain, "", &format!("This {}.", preview.cut));
    }
    let credentials = [CreationKind::Credential, CreationKind::JoinToken];
    append_active(&mut effects, "These stop working:", &preview.items, &credentials);
    let heading = "These keep running, but get no new versions until someone adopts them:";
    append_active(&mut effects, heading, &preview.items, &[CreationKind::Workload]);

    if !effects.as_str().is_empty() {
        effects.line(Tone::Plain, "");
        effects.print()?;
        confirm::proceed(host, yes, "opening this case takes access away")?;
    }

    // Reconnect, since the connection may have closed during the prompt.
    let client = Client::connect(host).await?;
    let case = client.change_case(request).await?.case;
    let report = client.exposure(&format!("case:{case}"), None, true).await?;
    Ok(report::page(&report).print()?)
}

/// Lists the active creations of some kinds under a heading, if there are any.
fn append_active(page: &mut Page, heading: &str, items: &[Item], kinds: &[CreationKind]) {
    let active = items.iter().filter(|item| item.state() == ItemState::Active);
    for (position, item) in active.filter(|item| kinds.contains(&item.creation_kind())).enumerate()
    {
        if position == 0 {
            page.entry(Tone::Plain, "", heading);
        }
        page.entry(Tone::Plain, &format!("  {}  ", item.name), &item.reason);
    }
}

/// Applies a decision to some items of a case. `verb` introduces the items that it changed.
async fn decide(
    host: &Host,
    change: Change,
    verb: &str,
    args: ItemArgs,
    note: Option<String>,
) -> Result<(), Failure> {
    let note = note.unwrap_or_default();
    let mut request = ChangeCaseRequest { items: args.items, note, ..request(change, &args.case) };
    let has_pattern = request.items.iter().any(|item| item.ends_with(['*', '/']));
    if has_pattern && change != Change::Reopen && !args.yes {
        confirm_matches(host, &mut request).await?;
    }

    let client = Client::connect(host).await?;
    let response = change_items(&client, verb, request).await?;

    let report = client.exposure(&format!("case:{}", response.case), None, false).await?;
    if change == Change::Confirm {
        let confirmed = report.items.iter().filter(|item| item.state() == ItemState::Confirmed);
        for item in confirmed.filter(|item| item.holder_count > 0).take(NAMES_SHOWN) {
            let text =
                format!("the revoked value of {} is still held by {}", item.name, holders(item));
            out::notice("warning: ", &text);
        }
    }
    report::print_progress(&report)?;
    fail_if_refused(&response)
}

/// Lists the items that a request's patterns match, and asks before closing them.
async fn confirm_matches(host: &Host, request: &mut ChangeCaseRequest) -> Result<(), Failure> {
    let dry_run = ChangeCaseRequest { dry_run: true, ..request.clone() };
    let response = Client::connect(host).await?.change_case(dry_run).await?;
    if response.changed.iter().all(|name| request.items.contains(name)) {
        return Ok(());
    }

    out::line("This closes these items:")?;
    for name in &response.changed {
        out::line(format_args!("  {}", out::printable(name)))?;
    }

    let listed = saturate::<u64>(response.changed.len());
    match response.changed_count.saturating_sub(listed) {
        // Leave out any item that appears during the prompt.
        0 => request.items = response.changed,
        unlisted => out::line(format_args!("  and {unlisted} more"))?,
    }
    confirm::proceed(host, false, "a folder or prefix closes every item that it matches")
}

/// Changes items, and prints which ones changed and why others were refused.
async fn change_items(
    client: &Client,
    verb: &str,
    request: ChangeCaseRequest,
) -> Result<ChangeCaseResponse, Failure> {
    let mut response = client.change_case(request).await?;
    // The managers name only the first items. Pad the list, so that "and N more" counts them all.
    response.changed.resize(saturate(response.changed_count), String::new());

    let mut page = Page::for_stdout();
    if !response.changed.is_empty() {
        let names = truncated_list(&response.changed, NAMES_SHOWN);
        page.entry(Tone::Plain, &format!("{verb}: "), &names);
    } else if response.problems.is_empty() {
        page.line(Tone::Plain, "This command applies to none of the remaining items.");
    }
    page.print()?;

    response.problems.iter().for_each(|problem| out::failure(problem));
    Ok(response)
}

/// Fails without a message if some items were refused. `change_items` has printed the reasons.
fn fail_if_refused(response: &ChangeCaseResponse) -> Result<(), Failure> {
    if response.problems.is_empty() { Ok(()) } else { Err(Failure::silent(1)) }
}

async fn list(host: &Host, args: &ListArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let rows = Client::connect(host).await?.cases().await?.into_iter().map(|case| {
        let opened = case.opened.unwrap_or_default();
        let status = match case.closed_at {
            Some(_) => "closed".to_owned(),
            None => format!("{} of {} open", case.open_items, case.items),
        };
        plain_row(vec![
            format!("case:{}", case.number),
            case.subject,
            status,
            human::age(clock::now_ns(), opened.at),
            opened.by,
            opened.note,
            human::rfc3339(opened.at),
            case.closed_at.map_or_default(human::rfc3339),
        ])
    });
    Listing { columns: COLUMNS, rows: rows.collect() }.print(&format)
}
