//! `coffer exposure`: what a person, token or node had, and the case that replaces it.

mod report;
mod rotate;

use coffer_core::number::saturate;
use coffer_core::words::truncated_list;
use coffer_proto::v1::ItemState;
use coffer_shared::wording::exposure::holders;

use crate::args::ListArgs;
use crate::args::exposure::{ExposureArgs, ExposureCommand, ItemArgs};
use crate::client::Client;
use crate::client::exposure::{Change, ChangeCaseRequest};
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

pub(crate) async fn run(host: &Host, args: ExposureArgs) -> Result<(), Failure> {
    let Some(command) = args.command else { return show(host, args).await };

    match command {
        ExposureCommand::Open { subject, since, reason, yes } => {
            let since = since.map(|since| since.resolve(clock::now_ns()));
            let note = reason.unwrap_or_default();
            open(host, ChangeCaseRequest { since, note, ..request(Change::Open, &subject) }, yes)
                .await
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
            let response =
                Client::connect(host).await?.change_case(request(Change::Remove, &case)).await?;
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
    report.items.retain(|item| !args.quiet || item.closed.is_none());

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
    let before =
        Client::connect(host).await?.exposure(&request.subject, request.since, false).await?;

    let mut page = Page::for_stdout();
    if !before.cut.is_empty() {
        page.entry(Tone::Plain, "", &format!("This {}.", before.cut));
    }
    let effects: [(&[&str], &str); 2] = [
        (&["token:", "invitation:", "join-token:", "acme-key:"], "These stop working:"),
        (
            &["service:", "volume:"],
            "These keep running, but get no new versions until someone adopts them:",
        ),
    ];

    for (prefixes, effect) in effects {
        let active = before.items.iter().filter(|item| item.state() == ItemState::Active);
        let affected =
            active.filter(|item| prefixes.iter().any(|prefix| item.name.starts_with(prefix)));
        for (position, item) in affected.enumerate() {
            if position == 0 {
                page.entry(Tone::Plain, "", effect);
            }
            page.entry(Tone::Plain, &format!("  {}  ", item.name), &item.reason);
        }
    }

    if !page.as_str().is_empty() {
        page.line(Tone::Plain, "");
        page.print()?;
        confirm::proceed(host, yes, "opening this case takes access away")?;
    }

    // Reconnect, since the connection may have closed during the prompt.
    let client = Client::connect(host).await?;
    let case = client.change_case(request).await?.case;
    Ok(report::page(&client.exposure(&format!("case:{case}"), None, true).await?).print()?)
}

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
    let (case, outcome) = change_items(&client, verb, request).await?;
    let report = client.exposure(&case, None, false).await?;
    let held = report
        .items
        .iter()
        .filter(|item| item.state() == ItemState::Confirmed && item.holder_count > 0);
    for item in held.take(NAMES_SHOWN).filter(|_| change == Change::Confirm) {
        out::notice(
            "warning: ",
            &format!("the revoked value of {} is still held by {}", item.name, holders(item)),
        );
    }
    report::print_progress(&report)?;
    outcome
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

/// Changes items, and says which. Returns the case, and a failure if some items were refused.
async fn change_items(
    client: &Client,
    verb: &str,
    request: ChangeCaseRequest,
) -> Result<(String, Result<(), Failure>), Failure> {
    let mut response = client.change_case(request).await?;
    response.changed.resize(response.changed_count.try_into().unwrap_or(0), String::new());
    let mut page = Page::for_stdout();
    if !response.changed.is_empty() {
        page.entry(
            Tone::Plain,
            &format!("{verb}: "),
            &truncated_list(&response.changed, NAMES_SHOWN),
        );
    } else if response.problems.is_empty() {
        page.line(Tone::Plain, "This command applies to none of the remaining items.");
    }
    page.print()?;
    response.problems.iter().for_each(|problem| out::failure(problem));
    let outcome = if response.problems.is_empty() { Ok(()) } else { Err(Failure::silent(1)) };
    Ok((format!("case:{}", response.case), outcome))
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
