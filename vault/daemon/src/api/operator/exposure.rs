//! Exposure reports and cases, limited to what the caller may see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::exposure::{Case, CaseAction, Signature, Subject};
use coffer_core::limits::PAGE_MAX;
use coffer_core::node::Role;
use coffer_core::number::saturate;
use coffer_core::service::volume::HolderKind;
use coffer_core::state::command::Action;
use coffer_core::state::{Duplicates, Entry, Holder, Report, State};
use coffer_core::time::Timestamp;
use coffer_manager::client::audit::Files;
use coffer_manager::{Decided, Decision, Manager, RequestContext};
use coffer_proto::v1;
use coffer_proto::v1::change_case_request::Change;
use coffer_raft::View;
use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::{Request, Status};

use crate::api::admission::ResponseStream;
use crate::api::cluster::ca::admit_status;
use crate::api::convert::{self, nanos, request_context, timestamp};
use crate::api::enums::ToWire as _;
use crate::api::errors::{OrStatus as _, internal, invalid};
use crate::node::Daemon;

/// The time that a report spends on the audit log, newest records first.
const AUDIT_SEARCH_MAX: Duration = Duration::from_millis(500);
const AUDIT_PAGE_RECORDS: u32 = 1_000;
const HOLDERS_NAMED_MAX: usize = 3;
const ITEMS_PER_MESSAGE: usize = 256;
/// The maximum number of item names or patterns in one change.
const PATTERNS_MAX: usize = 100;
/// The maximum number of changed items, and of problems, that the response to a change lists.
const RESULTS_LISTED_MAX: usize = 100;
const NOTE_BYTES_MAX: usize = 255;
/// The number of reports that one caller can have in progress, including their transfer.
const CALLER_REPORTS_MAX: usize = 4;

/// A report reads every secret, so callers other than admins over `*` take turns.
static TURN: Semaphore = Semaphore::const_new(1);
static IN_PROGRESS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The versions that the subject is known to have read, by the ID of their secret.
type Reads = BTreeMap<String, BTreeSet<u32>>;

/// One caller's entry in `IN_PROGRESS`.
struct Slot(String);

impl Slot {
    fn take(permissions: &Permissions) -> Result<Option<Self>, Status> {
        let Some(caller) = permissions.names().next() else { return Ok(None) };
        let mut callers = IN_PROGRESS.lock();
        if callers.iter().filter(|other| *other == caller).count() >= CALLER_REPORTS_MAX {
            return Err(Status::resource_exhausted(format!(
                "you have {CALLER_REPORTS_MAX} reports in progress: wait for one of them"
            )));
        }
        callers.push(caller.to_owned());
        Ok(Some(Self(caller.to_owned())))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut callers = IN_PROGRESS.lock();
        if let Some(position) = callers.iter().position(|caller| *caller == self.0) {
            callers.swap_remove(position);
        }
    }
}

/// Streams a report: first its summary, and then its items in pages.
pub(super) async fn report(
    daemon: &Daemon,
    request: Request<v1::ExposureRequest>,
) -> Result<ResponseStream<v1::ExposureResponse>, Status> {
    let (manager, view, permissions) = daemon.view_for(&request).await?;
    let slot = Slot::take(&permissions)?;
    let v1::ExposureRequest { subject, since, with_reads } = request.into_inner();
    let report = find_report(&manager, &view, &permissions, subject, since.map(timestamp)).await?;
    let mut notes = caveats(&view.state, &permissions, &report);

    let mut reads = Reads::new();
    if with_reads && report.subject.identity().is_some() {
        let files = Files { audit: manager.audit().clone(), opens: daemon.access_log_dir()? };
        let names = view.state.names_of(&report.subject).iter().map(ToString::to_string).collect();
        let search = find_reads(files, &report, names, permissions.is_root(), &mut reads);
        // After a timeout or an error, keep the reads that were found until then.
        if !matches!(timeout(AUDIT_SEARCH_MAX, search).await, Ok(Ok(()))) {
            notes.push("Only part of the audit log was searched for reads.".to_owned());
        }
    }

    let summary =
        v1::ExposureResponse { notes, ..summarize(&manager, &view.state, &permissions, &report) };
    let encoding = view.run_blocking(move |state| {
        let entries = report.entries.iter();
        let visible =
            entries.filter(|entry| permissions.may_see_item(&report.subject, &entry.item));
        visible.map(|entry| encode_entry(state, &permissions, entry, &reads)).collect::<Vec<_>>()
    });
    let mut remaining = encoding.await.into_iter();

    let pages = std::iter::from_fn(move || {
        // The report counts as in progress for as long as its stream exists.
        let _slot = &slot;
        let items: Vec<_> = remaining.by_ref().take(ITEMS_PER_MESSAGE).collect();
        (!items.is_empty()).then(|| v1::ExposureResponse { items, ..Default::default() })
    });
    Ok(Box::pin(stream::iter([summary].into_iter().chain(pages).map(Ok))))
}

/// Describes a report without its notes and items.
fn summarize(
    manager: &Manager,
    state: &State,
    permissions: &Permissions,
    report: &Report,
) -> v1::ExposureResponse {
    let Report { subject, case, title, .. } = report;
    let mut cuts = state.cuts(subject, manager.now());
    cuts.extend(state.join_token_cuts(subject, manager.now()));
    let title = case.as_ref().map_or(title.as_str(), |case| permissions.case_title(case));

    v1::ExposureResponse {
        subject: title.to_owned(),
        since: nanos(report.since),
        cut: cuts.join(", and "),
        case: case.as_ref().map(|case| encode_case(permissions, case)),
        cluster_id: manager.membership().cluster.to_string(),
        node_id: if let Subject::Node(id) = subject { id.to_string() } else { String::new() },
        at: nanos(manager.now()),
        ..Default::default()
    }
}

pub(super) async fn list_cases(
    daemon: &Daemon,
    request: Request<v1::ListAccessRequest>,
) -> Result<v1::ListCasesResponse, Status> {
    let (_, view, permissions) = daemon.view_for(&request).await?;
    let after = request.get_ref().after.parse().unwrap_or(0);
    let cases = view.state.exposure().cases.values();
    let visible = cases.filter(|case| case.number > after && permissions.may_see_case(case));
    let messages = visible.map(|case| (case.number.to_string(), encode_case(&permissions, case)));
    let (cases, next) = convert::paginate(PAGE_MAX, messages);
    Ok(v1::ListCasesResponse { cases, next })
}

/// Opens or removes a case, accepts a gap, or decides about some of the items in a case.
pub(super) async fn change_case(
    daemon: &Daemon,
    request: Request<v1::ChangeCaseRequest>,
) -> Result<v1::ChangeCaseResponse, Status> {
    let context = request_context(&request);
    let (manager, view, permissions) = daemon.view_for(&request).await?;
    let _slot = Slot::take(&permissions)?;
    let request = request.into_inner();
    validate_change(&request)?;
    let change = request.change();
    let v1::ChangeCaseRequest { subject, since, items, note, dry_run, .. } = request;

    let decision = match change {
        Change::Unspecified => return Err(invalid("this version does not know that change")),
        Change::AcceptGap => {
            manager.act_for(context, Action::Case(CaseAction::AcceptGap(note))).await?;
            return Ok(v1::ChangeCaseResponse::default());
        }
        Change::Open => {
            let subject = permissions.find_subject(&view.state, &subject).or_status()?;
            let since = case_start(&view.state, &subject, since.map(timestamp));
            let case = open_case(&manager, context, &permissions, subject, since, note).await?;
            return Ok(v1::ChangeCaseResponse { case, ..Default::default() });
        }
        // A removal also needs the case, but decides nothing about its items.
        Change::Remove => None,
        Change::Confirm => Some(Decision::Confirm),
        Change::Accept => Some(Decision::Accept),
        Change::Reopen => Some(Decision::Reopen),
        Change::Adopt => Some(Decision::Adopt),
        Change::Rotate => Some(Decision::Rotate),
        Change::Force => Some(Decision::Force),
    };

    let report = find_report(&manager, &view, &permissions, subject, None).await?;
    let Some(case) = report.case.as_ref().map(|case| case.number) else {
        return Err(Status::not_found(
            "this subject has no case. See 'coffer exposure ls', or open one",
        ));
    };
    let Some(decision) = decision else {
        manager.act_for(context, Action::Case(CaseAction::Remove(case))).await?;
        return Ok(v1::ChangeCaseResponse { case, ..Default::default() });
    };

    let Decided { mut changed, mut problems } = if dry_run {
        decision.preview(&view.state, &permissions, &report, &items)?
    } else {
        manager.decide_items(&context, &view.state, &report, decision, &items, &note).await?
    };

    // Count the changed items before shortening their list.
    let changed_count = saturate(changed.len());
    changed.truncate(RESULTS_LISTED_MAX);
    problems.dedup();
    problems.truncate(RESULTS_LISTED_MAX);
    Ok(v1::ChangeCaseResponse { case, changed_count, changed, problems })
}

/// Returns the time from which a case counts. Opening a case again keeps its start, unless the
/// caller names an earlier one.
fn case_start(state: &State, subject: &Subject, requested: Option<Timestamp>) -> Timestamp {
    let existing = state.exposure().open_cases().find(|case| case.subject == *subject);
    requested.or_else(|| Some(existing?.since)).unwrap_or_default()
}

/// Opens a case for a subject, and returns its number.
async fn open_case(
    manager: &Arc<Manager>,
    context: RequestContext,
    permissions: &Permissions,
    subject: Subject,
    since: Timestamp,
    note: String,
) -> Result<u64, Status> {
    if since > manager.now() {
        return Err(invalid("--since is in the future"));
    }
    let open = CaseAction::Open { subject: subject.clone(), since, note };
    manager.act_for(context, Action::Case(open)).await?;

    // A new join token needs randomness, which applying a command cannot use, so replacing an
    // exposed token takes a second command.
    if manager.read().await?.state.has_default_token(&subject) {
        let rotated = manager.rotate_token(RequestContext::default(), Role::Worker).await;
        rotated.map_err(admit_status)?;
    }

    manager.advance_case(&subject, Duplicates::for_caller(permissions)).await?;
    let state = manager.read().await?.state;
    Ok(state.exposure().case_of(&subject).map_or(0, |case| case.number))
}

/// Checks the limits of a change, and that its options fit its kind.
fn validate_change(request: &v1::ChangeCaseRequest) -> Result<(), Status> {
    let v1::ChangeCaseRequest { items, note, dry_run, .. } = request;
    if items.len() > PATTERNS_MAX {
        return Err(invalid(format_args!(
            "name at most {PATTERNS_MAX} items at a time, or use a pattern"
        )));
    }
    if note.len() > NOTE_BYTES_MAX || note.contains(char::is_control) {
        return Err(invalid(format_args!(
            "a reason must be one line of at most {NOTE_BYTES_MAX} bytes"
        )));
    }

    let change = request.change();
    if matches!(change, Change::Accept | Change::AcceptGap) && note.trim().is_empty() {
        return Err(invalid(
            "accepting a risk needs a reason, which the auditor's report will show",
        ));
    }
    if *dry_run && matches!(change, Change::Open | Change::AcceptGap | Change::Remove) {
        return Err(invalid("only a decision about items has a dry run"));
    }
    Ok(())
}

async fn find_report(
    manager: &Manager,
    view: &View,
    permissions: &Permissions,
    subject: String,
    since: Option<Timestamp>,
) -> Result<Report, Status> {
    let now = manager.now();
    if since > Some(now) {
        return Err(invalid("--since is in the future"));
    }
    let turn = if permissions.may(Verb::Write, Kind::Access, "*") {
        None
    } else {
        TURN.acquire().await.ok()
    };
    let permissions = permissions.clone();
    let report = view.run_blocking(move |state| {
        let _turn = turn;
        let mut report = permissions.find_report(state, &subject, since, now).or_status()?;
        report.case.take_if(|case| !permissions.may_see_case(case));
        Ok(report)
    });
    report.await
}

/// Adds the reads that this manager's audit log has for the subject, newest first. They are added
/// as they are found, so that a search that is canceled still has a result.
async fn find_reads(
    files: Files,
    report: &Report,
    subject_names: Vec<String>,
    is_root: bool,
    reads: &mut Reads,
) -> Result<(), Status> {
    // Flush pending records, so that the search finds the latest reads too.
    let audit = files.audit.clone();
    spawn_blocking(move || audit.sync()).await.map_err(internal)??;

    // If the subject is one token, ignore the identity's other logins. An empty ID matches them
    // all.
    let token_id = if let Subject::Token(id, _) = &report.subject { id } else { "" };
    let since = report.since.nanos();
    let mut request = v1::AuditPageRequest {
        log: "reads".to_owned(),
        filter: Some(v1::AuditFilter { who: subject_names, since, ..Default::default() }),
        from: u64::MAX,
        backwards: true,
        limit: AUDIT_PAGE_RECORDS,
        ..Default::default()
    };

    loop {
        let page = files.page(request.clone(), is_root).await?;
        // A record's outcome is a gRPC status code, where 0 means success.
        let succeeded = page.records.into_iter().filter(|record| record.outcome == 0);
        let matching = succeeded.filter(|record| record.login.contains(token_id));
        for object in matching.flat_map(|record| record.objects) {
            reads.entry(object.id).or_default().insert(object.version);
        }

        // The search goes backwards, and ends at 0 or once it passes the log's first record.
        let is_exhausted = page.next < page.first.max(1);
        if is_exhausted {
            return Ok(());
        }
        request.from = page.next;
    }
}

/// Returns what a reader must know before relying on a report.
fn caveats(state: &State, permissions: &Permissions, report: &Report) -> Vec<String> {
    let mut notes = Vec::new();
    if !permissions.may(Verb::See, report.subject.guard(), "*") {
        notes.push("You see only the items within your own names. There may be others.".to_owned());
    }
    if !permissions.may(Verb::Read, Kind::Secret, "*") {
        notes.push("Secrets that were given the same value by hand are left out: finding those needs 'read' on '*'.".to_owned());
    } else if report.case.as_ref().is_some_and(|case| case.is_by_team) {
        notes.push("This case tracks the same value in other secrets only once an admin over '*' opens it again.".to_owned());
    }
    if let Some(gap) = &state.exposure().gap {
        let outcome = gap.acceptance.as_ref().map_or_else(
            || "Until an admin accepts that, all values of that time count as exposed.".to_owned(),
            |signature| format!("{} accepted that: {}", signature.by, signature.note),
        );
        notes.push(format!("Incomplete: {}. {outcome}", gap.describe()));
    }
    notes
}

fn encode_case(permissions: &Permissions, case: &Case) -> v1::ExposureCase {
    let visible =
        || case.items.values().filter(|item| permissions.may_see_item(&case.subject, item));
    let mut opened = encode_signature(&case.opened);
    // The reason may be about other teams.
    if !permissions.may(Verb::See, case.subject.guard(), "*")
        && permissions.names().next() != Some(&opened.by)
    {
        opened.note.clear();
    }
    v1::ExposureCase {
        number: case.number,
        subject: permissions.case_title(case).to_owned(),
        opened: Some(opened),
        closed_at: case.closed_at.map(nanos),
        items: saturate(visible().count()),
        open_items: saturate(visible().filter(|item| !item.state.is_closed()).count()),
    }
}

/// Describes an item of a report, hiding the holders and reasons that the caller may not see.
fn encode_entry(
    state: &State,
    permissions: &Permissions,
    entry: &Entry,
    reads: &Reads,
) -> v1::ExposureItem {
    let item = &entry.item;
    let secret_id = item.secret();
    let versions_read = secret_id.and_then(|id| reads.get(id.as_str())).into_iter().flatten();
    let exposed_reads = versions_read.filter(|number| item.versions.contains(number));

    let holders = listed_holders(entry);
    let named = holders.iter().take(HOLDERS_NAMED_MAX);
    let descriptions =
        named.map(|(service, holder)| describe_holder(state, permissions, service, holder));

    // The rotation of a closed item's secret no longer concerns the case.
    let secret = match secret_id {
        Some(id) if !item.state.is_closed() => state.secrets().get(id),
        _ => None,
    };
    let rotation = secret.and_then(|secret| secret.rotation());
    let failure = rotation.and_then(|rotation| rotation.failure.clone());
    let blocker = secret.and_then(|secret| state.round_waits_for(secret));
    let is_waiting = blocker.is_some();
    let problem = blocker.or(failure);

    v1::ExposureItem {
        name: item.name().to_owned(),
        kind: item.kind.to_wire(),
        state: item.state.to_wire(),
        reason: permissions.reason_text(&item.reason).to_owned(),
        versions: item.versions.clone(),
        read_versions: exposed_reads.copied().collect(),
        holders: descriptions.collect(),
        holder_count: saturate(holders.len()),
        closed: item.closed.as_deref().map(encode_signature),
        remedy: entry.remedy.clone(),
        next_step: entry.next_step.map_or_default(|step| step.to_wire()),
        creation_kind: entry.creation_kind.map_or_default(|kind| kind.to_wire()),
        is_rotating: state.is_rotating(item),
        is_waiting,
        round_problem: problem.map_or_default(|cause| permissions.visible_reason(&cause).into()),
    }
}

/// Returns an entry's holders with their services. A volume is left out on each node where a
/// program that uses it is listed.
fn listed_holders(entry: &Entry) -> Vec<&(String, Holder)> {
    let programs = entry.holders.iter().filter(|(_, holder)| holder.kind != HolderKind::Volume);
    let in_use: BTreeSet<_> = programs.map(|(service, holder)| (service, holder.node)).collect();
    let listed = entry.holders.iter().filter(|(service, holder)| {
        holder.kind != HolderKind::Volume || !in_use.contains(&(service, holder.node))
    });
    listed.collect()
}

fn describe_holder(
    state: &State,
    permissions: &Permissions,
    service: &str,
    holder: &Holder,
) -> String {
    if !permissions.may(Verb::See, Kind::Service, service) {
        return "(hidden from you)".to_owned();
    }
    let name = if holder.kind == HolderKind::Volume { service } else { &holder.name };
    format!("{} {name} on {}", holder.kind, state.node_name(holder.node))
}

fn encode_signature(signature: &Signature) -> v1::ExposureSignature {
    let Signature { by, at, note } = signature.clone();
    v1::ExposureSignature { by, at: nanos(at), note }
}
