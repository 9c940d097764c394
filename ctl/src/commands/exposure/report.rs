//! Prints an exposure report: in full, for scripts, or as a summary after a removal.

use std::collections::BTreeMap;
use std::io;

use coffer_core::exposure::ClusterKey;
use coffer_core::words::{quoted, truncated_list};
use coffer_proto::v1::{CreationKind, ExposureCase, ExposureSignature, ItemKind, NextStep};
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

type ItemFilter = fn(&&Item) -> bool;

/// The sections of a summary: what each says about the subject, and which items it lists.
const SUMMARY_SECTIONS: [(&str, ItemFilter); 4] = [
    ("is known to have read these secrets", |item| !item.read_versions.is_empty()),
    ("could have obtained these secrets", |item| {
        !item.versions.is_empty() && item.read_versions.is_empty()
    }),
    ("had access to these parts of the cluster", |item| item.kind() == ItemKind::Key),
    ("may have written these configs and variables", |item| item.kind() == ItemKind::Config),
];

/// The items that a report lists under one heading.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    /// The group's place in the order in which to work through a case.
    order: u8,
    heading: &'static str,
    reason: &'a str,
}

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

impl<'a> From<&'a Item> for ItemJson<'a> {
    fn from(item: &'a Item) -> Self {
        Self {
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
        }
    }
}

/// Prints a report in the format that `--format` or `--quiet` selects.
pub(super) fn print_formatted(report: &Report, format: &Format) -> Result<(), Failure> {
    if *format == Format::Json {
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
            items: report.items.iter().map(Into::into).collect(),
        })?);
    }

    // The other formats have only rows, so the notes are printed separately.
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
    append_header(&mut page, report);

    // Creations share one group, because each shows its own reason.
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for item in &report.items {
        let reason = item.reason.as_str();
        let group = match item.kind() {
            ItemKind::Creation => Group { order: 0, heading: "Created or changed", reason: "" },
            ItemKind::Config => Group { order: 0, heading: "To review: ", reason },
            ItemKind::Secret | ItemKind::Duplicate => {
                Group { order: 2, heading: "Secrets: ", reason }
            }
            ItemKind::Certificates => Group { order: 3, heading: "Certificates: ", reason },
            _ => Group { order: 1, heading: "Cluster: ", reason },
        };
        groups.entry(group).or_default().push(item);
    }

    for (group, items) in groups {
        page.line(Tone::Plain, "");
        page.entry(Tone::Plain, group.heading, group.reason);
        for item in items {
            append_item(&mut page, item);
        }
    }

    page.line(Tone::Plain, "");
    append_next_steps(&mut page, report);
    page
}

/// Says whom and which period a report covers, and the state of its case, if it has one.
fn append_header(page: &mut Page, report: &Report) {
    let subject = format!("{} {}", report.subject, report.node_id);
    page.entry(Tone::Plain, "Subject: ", subject.trim_end());
    let time = human::rfc3339_seconds(report.at);
    page.entry(Tone::Plain, "Cluster: ", &format!("{}, as of {time}", report.cluster_id));
    // `cut` describes what opening a case would do, and is empty once the subject has no access.
    if !report.cut.is_empty() {
        page.entry(Tone::Warning, "Access:  ", "not cut off yet");
    }

    let coverage = "values that Coffer has, but not purged ones or logins to hosts";
    page.entry(Tone::Plain, "Covers:  ", coverage);
    if report.since != 0 {
        page.entry(Tone::Plain, "Since:   ", &human::rfc3339_seconds(report.since));
    }

    if let Some(case) = &report.case {
        let ExposureSignature { by, at, note } = case.opened.clone().unwrap_or_default();
        let opened = format!("opened by {by} at {}", human::rfc3339_seconds(at));
        page.entry(Tone::Plain, "Case:    ", &format!("case:{}, {opened}", case.number));
        if !note.is_empty() {
            page.entry(Tone::Plain, "Reason:  ", &note);
        }
        if let Some(at) = case.closed_at {
            let is_outdated = !open_items(report).is_empty();
            let remark = if is_outdated { ", but more has been exposed since" } else { "" };
            page.entry(Tone::Plain, "Closed:  ", &(human::rfc3339_seconds(at) + remark));
        }
    }

    report.notes.iter().for_each(|note| page.entry(Tone::Warning, "Note:    ", note));
}

fn append_item(page: &mut Page, item: &Item) {
    let tone = if item.closed.is_none() { Tone::Warning } else { Tone::Good };
    page.span(tone, &format!("  {:11}", item.state()));
    page.span(Tone::Plain, format!("{}  {}", item.name, versions(&item.versions)).trim_end());
    if !item.read_versions.is_empty() {
        page.span(Tone::Bad, &format!("  (read {})", versions(&item.read_versions)));
    }
    page.line(Tone::Plain, "");

    // The other kinds have their reason in the heading of their group.
    if item.kind() == ItemKind::Creation {
        append_detail(page, "", &item.reason);
    }
    append_detail(page, "held by ", &holders(item));
    append_detail(page, "round: ", &item.round_problem);
    if let Some(label) = remedy_label(item) {
        append_detail(page, label, &item.remedy);
    }
    append_detail(page, "", &closure(item));
}

/// Appends a line below an item, unless `text` is empty.
fn append_detail(page: &mut Page, label: &str, text: &str) {
    if !text.is_empty() {
        page.entry(Tone::Faint, DETAIL_INDENT, &format!("{label}{text}"));
    }
}

/// Returns the words that introduce an item's command, or `None` if the report omits the command.
fn remedy_label(item: &Item) -> Option<&'static str> {
    match item.kind() {
        _ if item.closed.is_some() => None,
        ItemKind::Creation => Some("to remove it: "),
        ItemKind::Key if is_one_of(item, &[ClusterKey::Nodes, ClusterKey::Settings]) => {
            Some("look for anything that you do not recognize: ")
        }
        ItemKind::Key | ItemKind::Config | ItemKind::Gap | ItemKind::Access => Some("run: "),
        _ if item.next_step() == NextStep::EditFields => {
            Some("rounds replace only its password; for its other fields: ")
        }
        _ => None,
    }
}

/// Prints how many items of a case are still open, and what to do next.
pub(super) fn print_progress(report: &Report) -> io::Result<()> {
    let mut page = Page::for_stdout();
    append_next_steps(&mut page, report);
    if let Some(case) = &report.case {
        let hint = format!("For the whole report, run: coffer exposure case:{}", case.number);
        page.line(Tone::Plain, &hint);
    }
    page.print()
}

/// Says how many items are open, and which commands close them.
fn append_next_steps(page: &mut Page, report: &Report) {
    if report.items.is_empty() {
        let text = if report.notes.is_empty() {
            "No stored secret was exposed, and nothing was left behind."
        } else {
            "Nothing was found, within the limits of the notes above."
        };
        return page.line(Tone::Good, text);
    }

    let open = open_items(report);
    if open.is_empty() {
        let text = format!("Every item is closed: {}.", count_by_state(&report.items));
        return page.entry(Tone::Good, "", &text);
    }

    page.line(Tone::Heading, &format!("Open items: {} of {}", open.len(), report.items.len()));
    if let Some(case) = &report.case
        && case.closed_at.is_none()
    {
        return append_case_steps(page, case, &open);
    }

    // There is no case yet, or it was closed before these items were exposed.
    let mut command = format!("exposure open {}", quoted(&report.subject));
    if report.since != 0 {
        command = format!("{command} --since {}", human::rfc3339_seconds(report.since));
    }
    append_step(page, "To work through them, open a case before you rotate anything:", &command);
}

/// Counts items by state, as in "1 accepted, 2 confirmed".
fn count_by_state(items: &[Item]) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for item in items {
        *counts.entry(item.state().word()).or_default() += 1;
    }
    let counts: Vec<_> = counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
    counts.join(", ")
}

/// Lists the steps that the open items of a case need, in the order in which to take them.
fn append_case_steps(page: &mut Page, case: &ExposureCase, open: &[&Item]) {
    let case = format!("case:{}", case.number);
    let confirm = format!("exposure confirm {case} ITEM");
    let kinds: Vec<_> = open.iter().map(|item| item.kind()).collect();
    let steps: Vec<_> = open.iter().map(|item| item.next_step()).collect();

    // Creations, configs and cluster keys come first, because they could pass the new values on to
    // the subject.
    if kinds.contains(&ItemKind::Creation) {
        let text = "First review what the subject created. Remove each item, or keep it:";
        append_step(page, text, &format!("exposure adopt {case} ITEM"));
    }
    if kinds.contains(&ItemKind::Config) {
        let text = "Check that the subject has planted nothing in each config or variable, \
                    and confirm that:";
        append_step(page, text, &confirm);
    }
    if kinds.contains(&ItemKind::Key) {
        let text = "Before the secrets, run the command of each 'cluster:' item, and confirm it:";
        append_step(page, text, &confirm);
    }

    if kinds.contains(&ItemKind::Certificates) || steps.contains(&NextStep::StartRound) {
        let text = "Replace the scheduled secrets and the certificates:";
        append_step(page, text, &format!("exposure rotate {case}"));
    }
    if open.iter().any(|item| item.is_waiting) {
        let text = "Restart the programs that a round waits for, or go on without them:";
        append_step(page, text, &format!("exposure rotate --force {case}"));
    }
    if steps.contains(&NextStep::StoreValue) {
        let text = "Get a new value from the issuer of each exposed secret, and store it:";
        append_step(page, text, "secret rotate NAME FILE");
    }
    if steps.contains(&NextStep::RestartHolders) {
        let text = "Restart the programs that hold an old version. To see them all:";
        append_step(page, text, "secret versions NAME");
    }

    let manual_steps = [NextStep::StoreValue, NextStep::RestartHolders, NextStep::Confirm];
    if steps.iter().any(|step| manual_steps.contains(step)) {
        append_step(page, "Once an old value is revoked, confirm that:", &confirm);
    }
    if kinds.contains(&ItemKind::Key) || open.iter().any(|item| !item.versions.is_empty()) {
        let text = "If a value is not sensitive, accept it instead:";
        append_step(page, text, &format!("exposure accept {case} ITEM --reason TEXT"));
    }
}

fn append_step(page: &mut Page, text: &str, command: &str) {
    page.entry(Tone::Plain, "  ", text);
    page.line(Tone::Plain, &format!("      coffer {command}"));
}

/// Says what a subject had, if anything. Call this once its access is cut, so that it cannot add
/// anything afterward. An error does not fail the removal.
pub(in crate::commands) async fn summarize(client: &Client, subject: &str) -> io::Result<()> {
    let argument = quoted(subject);
    let report = match client.exposure(subject, None, true).await {
        Ok(report) => report,
        Err(CallError::Refused { refusal: RejectionKind::NotFound, .. }) => return Ok(()),
        Err(_) => {
            out::error_line(format!("cannot list what it had; run: coffer exposure {argument}"));
            return Ok(());
        }
    };

    // Most removals of a worker are routine, and need no summary.
    let open = open_items(&report);
    let is_node = !report.node_id.is_empty();
    if open.iter().all(|item| is_node && is_common_to_workers(item)) {
        return Ok(());
    }

    let mut page = Page::for_stdout();
    append_summary(&mut page, &report.subject, &open);
    report.notes.iter().for_each(|note| page.entry(Tone::Warning, "Note: ", note));
    page.line(Tone::Plain, &format!("For details:     coffer exposure {argument}"));
    page.line(Tone::Plain, &format!("To replace them: coffer exposure open {argument}"));
    page.print()
}

/// Lists the names of what a subject had, and then what it left behind.
fn append_summary(page: &mut Page, subject: &str, open: &[&Item]) {
    for (text, matches) in SUMMARY_SECTIONS {
        let names = names(open.iter().copied().filter(matches), NAMES_SHOWN);
        if !names.is_empty() {
            page.entry(Tone::Plain, "", &format!("{subject} {text}:"));
            page.entry(Tone::Plain, "  ", &names);
        }
    }

    let mut leftovers = open.to_vec();
    leftovers.retain(|item| matches!(item.kind(), ItemKind::Creation | ItemKind::Certificates));
    if !leftovers.is_empty() {
        let heading = format!("{subject} leaves these behind. Each command removes one:");
        page.entry(Tone::Plain, "", &heading);
    }
    for item in leftovers {
        page.entry(Tone::Plain, &format!("  {}  ", item.name), &item.reason);
        page.line(Tone::Plain, &format!("      {}", item.remedy));
    }
}

/// Lists the names of the first `max` items, and counts the others.
pub(super) fn names<'a>(items: impl IntoIterator<Item = &'a Item>, max: usize) -> String {
    let names: Vec<_> = items.into_iter().map(|item| item.name.clone()).collect();
    truncated_list(&names, max)
}

fn open_items(report: &Report) -> Vec<&Item> {
    report.items.iter().filter(|item| item.closed.is_none()).collect()
}

/// Returns whether every worker has an item like this one, just because it joined.
fn is_common_to_workers(item: &Item) -> bool {
    is_one_of(item, &[ClusterKey::Nodes, ClusterKey::WorkerToken])
        || item.creation_kind() == CreationKind::JoinToken
}

fn is_one_of(item: &Item, keys: &[ClusterKey]) -> bool {
    keys.iter().any(|key| item.name == format!("cluster:{key}"))
}
