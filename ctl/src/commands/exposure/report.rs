//! Prints an exposure report: in full, for scripts, or as a summary after a removal.

use std::collections::BTreeMap;
use std::io;

use coffer_core::words::{quoted, truncated_list};
use coffer_proto::v1::{ExposureSignature, ItemKind};
use coffer_shared::wording::exposure::{closure, holders, versions};
use serde::Serialize;

use super::NAMES_SHOWN;
use crate::client::exposure::{Item, Report};
use crate::client::{CallError, Client, RejectionKind};
use crate::commands::cert::plain_row;
use crate::exit::Failure;
use crate::listing::{Column, Format, Listing, hidden, shown};
use crate::page::{Page, Tone};
use crate::{human, out};

const COLUMNS: &[Column] = &[
    shown("Item", "ITEM"),
    hidden("Kind", "KIND"),
    shown("State", "STATE"),
    shown("Versions", "VERSIONS"),
    shown("Read", "READ").hide_if_empty(),
    shown("Holders", "HOLDERS").hide_if_empty(),
    shown("Why", "WHY").optional(),
    hidden("Closed", "CLOSED"),
    hidden("Next", "NEXT"),
];
const DETAIL_INDENT: &str = "               ";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ReportJson<'a> {
    subject: &'a str,
    node: Option<&'a str>,
    cluster: &'a str,
    created_at: String,
    since: Option<String>,
    case: Option<u64>,
    opened: Option<SignatureJson<'a>>,
    closed_at: Option<String>,
    notes: &'a [String],
    items: Vec<ItemJson<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ItemJson<'a> {
    item: &'a str,
    kind: &'a str,
    state: &'a str,
    versions: &'a [u32],
    read: &'a [u32],
    holders: &'a [String],
    holder_count: u64,
    why: &'a str,
    closed: Option<SignatureJson<'a>>,
    next: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SignatureJson<'a> {
    /// `None` for Coffer itself.
    by: Option<&'a str>,
    at: String,
    reason: &'a str,
}

impl<'a> From<&'a ExposureSignature> for SignatureJson<'a> {
    fn from(ExposureSignature { by, at, note }: &'a ExposureSignature) -> Self {
        Self { by: (!by.is_empty()).then_some(by), at: human::rfc3339(*at), reason: note }
    }
}

pub(super) fn print_formatted(report: &Report, format: &Format) -> Result<(), Failure> {
    if *format == Format::Json {
        let items = report.items.iter().map(|item| ItemJson {
            item: &item.name,
            kind: item.kind().word(),
            state: item.state().word(),
            versions: &item.versions,
            read: &item.read_versions,
            holders: &item.holders,
            holder_count: item.holder_count,
            why: &item.reason,
            closed: item.closed.as_ref().map(Into::into),
            next: &item.remedy,
        });
        let case = report.case.as_ref();
        return Ok(out::json(&ReportJson {
            subject: &report.subject,
            node: (!report.node_id.is_empty()).then_some(&report.node_id),
            cluster: &report.cluster_id,
            created_at: human::rfc3339(report.at),
            since: (report.since != 0).then(|| human::rfc3339(report.since)),
            case: case.map(|case| case.number),
            opened: case.and_then(|case| case.opened.as_ref()).map(Into::into),
            closed_at: case.and_then(|case| case.closed_at).map(human::rfc3339),
            notes: &report.notes,
            items: items.collect(),
        })?);
    }
    report.notes.iter().for_each(|note| out::notice("note: ", note));

    let rows = report.items.iter().map(|item| {
        plain_row(vec![
            item.name.clone(),
            item.kind().to_string(),
            item.state().to_string(),
            versions(&item.versions),
            versions(&item.read_versions),
            holders(item),
            item.reason.clone(),
            closure(item),
            item.remedy.clone(),
        ])
    });
    Listing { columns: COLUMNS, rows: rows.collect() }.print(format)
}

/// Returns the whole report, with the items grouped by why they are listed.
pub(super) fn page(report: &Report) -> Page {
    let mut page = Page::for_stdout();
    page.entry(
        Tone::Plain,
        "Subject: ",
        format!("{} {}", report.subject, report.node_id).trim_end(),
    );
    page.entry(
        Tone::Plain,
        "Cluster: ",
        &format!("{}, as of {}", report.cluster_id, human::rfc3339_seconds(report.at)),
    );
    if !report.cut.is_empty() {
        page.entry(Tone::Warning, "Access:  ", "not cut off yet");
    }
    page.entry(
        Tone::Plain,
        "Covers:  ",
        "values that Coffer has, but not purged ones or logins to hosts",
    );

    if report.since != 0 {
        page.entry(Tone::Plain, "Since:   ", &human::rfc3339_seconds(report.since));
    }
    if let Some(case) = &report.case {
        let ExposureSignature { by, at, note } = case.opened.clone().unwrap_or_default();
        let opened = human::rfc3339_seconds(at);
        page.entry(
            Tone::Plain,
            "Case:    ",
            &format!("case:{}, opened by {by} at {opened}", case.number),
        );
        if !note.is_empty() {
            page.entry(Tone::Plain, "Reason:  ", &note);
        }
        if let Some(at) = case.closed_at {
            let is_outdated = report.items.iter().any(|item| item.closed.is_none());
            let remark = if is_outdated { ", but more has been exposed since" } else { "" };
            page.entry(Tone::Plain, "Closed:  ", &(human::rfc3339_seconds(at) + remark));
        }
    }
    report.notes.iter().for_each(|note| page.entry(Tone::Warning, "Note:    ", note));

    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for item in &report.items {
        let group = match item.kind() {
            ItemKind::Creation => (0, "Created or changed", ""),
            ItemKind::Config => (0, "To review: ", item.reason.as_str()),
            ItemKind::Secret | ItemKind::Duplicate => (2, "Secrets: ", item.reason.as_str()),
            ItemKind::Certificates => (3, "Certificates: ", item.reason.as_str()),
            _ => (1, "Cluster: ", item.reason.as_str()),
        };
        groups.entry(group).or_default().push(item);
    }

    for ((_, heading, reason), items) in groups {
        page.line(Tone::Plain, "");
        page.entry(Tone::Plain, heading, reason);
        for item in items {
            append_item(&mut page, item);
        }
    }

    page.line(Tone::Plain, "");
    append_next_steps(&mut page, report);
    page
}

fn append_item(page: &mut Page, item: &Item) {
    let is_open = item.closed.is_none();
    page.span(if is_open { Tone::Warning } else { Tone::Good }, &format!("  {:11}", item.state()));
    page.span(Tone::Plain, format!("{}  {}", item.name, versions(&item.versions)).trim_end());
    if !item.read_versions.is_empty() {
        page.span(Tone::Bad, &format!("  (read {})", versions(&item.read_versions)));
    }
    page.line(Tone::Plain, "");

    let remedy = match item.kind() {
        _ if !is_open => "",
        ItemKind::Creation => "to remove it: ",
        _ if ["cluster:nodes", "cluster:settings"].contains(&item.name.as_str()) => {
            "look for anything that you do not recognize: "
        }
        ItemKind::Key | ItemKind::Config | ItemKind::Gap | ItemKind::Access => "run: ",
        _ if item.remedy.starts_with("coffer secret edit") => {
            "rounds replace only its password; for its other fields: "
        }
        _ => "",
    };

    let details = [
        ("", if item.kind() == ItemKind::Creation { item.reason.as_str() } else { "" }),
        ("held by ", &holders(item)),
        ("round: ", &item.round_problem),
        (remedy, if remedy.is_empty() { "" } else { &item.remedy }),
        ("", &closure(item)),
    ];
    for (label, text) in details.into_iter().filter(|(_, text)| !text.is_empty()) {
        page.entry(Tone::Faint, DETAIL_INDENT, &format!("{label}{text}"));
    }
}

/// Says how far a case is.
pub(super) fn print_progress(report: &Report) -> io::Result<()> {
    let mut page = Page::for_stdout();
    append_next_steps(&mut page, report);
    if let Some(case) = &report.case {
        page.line(
            Tone::Plain,
            &format!("For the whole report, run: coffer exposure case:{}", case.number),
        );
    }
    page.print()
}

fn append_next_steps(page: &mut Page, report: &Report) {
    let open: Vec<_> = report.items.iter().filter(|item| item.closed.is_none()).collect();
    if report.items.is_empty() {
        let text = if report.notes.is_empty() {
            "No stored secret was exposed, and nothing was left behind."
        } else {
            "Nothing was found, within the limits of the notes above."
        };
        return page.line(Tone::Good, text);
    } else if open.is_empty() {
        let mut counts = BTreeMap::<_, usize>::new();
        for item in &report.items {
            *counts.entry(item.state().word()).or_default() += 1;
        }
        let counts: Vec<_> =
            counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
        return page.entry(
            Tone::Good,
            "",
            &format!("Every item is closed: {}.", counts.join(", ")),
        );
    }

    page.line(Tone::Heading, &format!("Open items: {} of {}", open.len(), report.items.len()));
    let mut step = |text: &str, command: &str| {
        page.entry(Tone::Plain, "  ", text);
        page.line(Tone::Plain, &format!("      coffer {command}"));
    };

    let Some(case) = report.case.as_ref().filter(|case| case.closed_at.is_none()) else {
        let since = (report.since != 0)
            .then(|| format!(" --since {}", human::rfc3339_seconds(report.since)));
        let command =
            format!("exposure open {}{}", quoted(&report.subject), since.unwrap_or_default());
        return step("To work through them, open a case before you rotate anything:", &command);
    };

    let case = format!("case:{}", case.number);
    let has_kind = |kind| open.iter().any(|item| item.kind() == kind);
    let needs = |command| open.iter().any(|item| item.remedy.starts_with(command));
    if has_kind(ItemKind::Creation) {
        step(
            "First review what the subject created. Remove each item, or keep it:",
            &format!("exposure adopt {case} ITEM"),
        );
    }
    if has_kind(ItemKind::Config) {
        step(
            "Check that the subject has planted nothing in each config or variable, and confirm that:",
            &format!("exposure confirm {case} ITEM"),
        );
    }
    if has_kind(ItemKind::Key) {
        step(
            "Before the secrets, run the command of each 'cluster:' item, and confirm it:",
            &format!("exposure confirm {case} ITEM"),
        );
    }

    if has_kind(ItemKind::Certificates) || needs("coffer exposure rotate case:") {
        step(
            "Replace the scheduled secrets and the certificates:",
            &format!("exposure rotate {case}"),
        );
    }
    if open.iter().any(|item| item.is_waiting) {
        step(
            "Restart the programs that a round waits for, or go on without them:",
            &format!("exposure rotate --force {case}"),
        );
    }

    if needs("coffer secret rotate") {
        step(
            "Get a new value from the issuer of each exposed secret, and store it:",
            "secret rotate NAME FILE",
        );
    }
    if needs("coffer secret versions") {
        step(
            "Restart the programs that hold an old version. To see them all:",
            "secret versions NAME",
        );
    }

    if ["coffer secret rotate", "coffer secret versions", "coffer exposure confirm"]
        .into_iter()
        .any(needs)
    {
        step(
            "Once an old value is revoked, confirm that:",
            &format!("exposure confirm {case} ITEM"),
        );
    }
    if open.iter().any(|item| item.kind() == ItemKind::Key || !item.versions.is_empty()) {
        step(
            "If a value is not sensitive, accept it instead:",
            &format!("exposure accept {case} ITEM --reason TEXT"),
        );
    }
}

/// Says what a subject had, if anything. Call this once its access is cut, so that it cannot add
/// anything afterward. An error does not fail the removal.
pub(in crate::commands) async fn summarize(client: &Client, subject: &str) -> io::Result<()> {
    let report = match client.exposure(subject, None, true).await {
        Ok(report) => report,
        Err(CallError::Refused { refusal: RejectionKind::NotFound, .. }) => return Ok(()),
        Err(_) => {
            let subject = quoted(subject);
            out::error_line(format_args!(
                "cannot list what it had; run: coffer exposure {subject}"
            ));
            return Ok(());
        }
    };
    let title = &report.subject;
    let open = || report.items.iter().filter(|item| item.closed.is_none());
    // Every worker has these items, and most removals are routine.
    if open().all(|item| {
        !report.node_id.is_empty()
            && (["cluster:nodes", "cluster:worker-token"].contains(&item.name.as_str())
                || item.name.starts_with("join-token:"))
    }) {
        return Ok(());
    }
    let mut page = Page::for_stdout();
    let mut list = |text: &str, matches: fn(&&Item) -> bool| {
        let names: Vec<_> = open().filter(matches).map(|item| item.name.clone()).collect();
        if !names.is_empty() {
            page.entry(Tone::Plain, "", &format!("{title} {text}:"));
            page.entry(Tone::Plain, "  ", &truncated_list(&names, NAMES_SHOWN));
        }
    };
    list("is known to have read these secrets", |item| !item.read_versions.is_empty());
    list("could have obtained these secrets", |item| {
        !item.versions.is_empty() && item.read_versions.is_empty()
    });
    list("had access to these parts of the cluster", |item| item.kind() == ItemKind::Key);
    list("may have written these configs and variables", |item| item.kind() == ItemKind::Config);
    let left =
        open().filter(|item| matches!(item.kind(), ItemKind::Creation | ItemKind::Certificates));
    for (position, item) in left.enumerate() {
        if position == 0 {
            page.entry(
                Tone::Plain,
                "",
                &format!("{title} leaves these behind. Each command removes one:"),
            );
        }
        page.entry(Tone::Plain, &format!("  {}  ", item.name), &item.reason);
        page.line(Tone::Plain, &format!("      {}", item.remedy));
    }
    report.notes.iter().for_each(|note| page.entry(Tone::Warning, "Note: ", note));
    let subject = quoted(subject);
    page.line(Tone::Plain, &format!("For details:     coffer exposure {subject}"));
    page.line(Tone::Plain, &format!("To replace them: coffer exposure open {subject}"));
    page.print()
}
