//! Parses an audit query and streams its results.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coffer_audit::OPEN_CALL;
use coffer_core::access::{CALLS, Call, Kind, Permissions, Verb};
use coffer_core::audit::{ClusterAction, Log};
use coffer_core::id::ObjectId;
use coffer_core::limits::PAGE_DEFAULT;
use coffer_core::name::PATH_BYTES_MAX;
use coffer_core::number::saturate;
use coffer_core::service::Service;
use coffer_core::state::State;
use coffer_manager::client::audit::OPENS;
use coffer_manager::client::peers::sanitize_line;
use coffer_os::clock;
use coffer_proto::v1;
use coffer_proto::v1::audit_response::Part;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::Status;

use super::merge::{Merge, Source, is_repeat_count};
use super::names::{NameResolver, permissions};
use super::nodes::{AuditFetcher, AuditNode, SELF};
use crate::api::convert::{non_zero, timestamp};

/// The polling interval for new records.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);
/// The maximum number of values for each of `--who`, `--object` and `--call`.
const VALUES_MAX: usize = 16;
const VALUE_BYTES_MAX: usize = PATH_BYTES_MAX;
/// The number of records between cursors in a long response.
const CURSOR_EVERY: usize = 1_000;

type Sender = mpsc::Sender<Result<v1::AuditResponse, Status>>;

pub(super) struct Query {
    fetcher: AuditFetcher,
    names: NameResolver,
    merge: Merge,
    /// The node to query, or `None` for all nodes.
    node: Option<AuditNode>,
    logs: Vec<&'static str>,
    filter: v1::AuditFilter,
    limit: usize,
    follow: bool,
    /// The number of records sent so far.
    sent: usize,
    last_cursor: Option<v1::AuditCursor>,
}

impl Query {
    /// Validates a request, resolves the names in its filters, and finds the logs to read.
    pub(super) async fn parse(
        request: v1::AuditQuery,
        fetcher: AuditFetcher,
    ) -> Result<Self, Status> {
        for values in [&request.who, &request.objects, &request.calls, &request.logs] {
            let has_long_value = values.iter().any(|value| value.len() > VALUE_BYTES_MAX);
            if values.len() > VALUES_MAX || has_long_value {
                return Err(Status::invalid_argument(format!(
                    "a filter accepts at most {VALUES_MAX} values of up to \
                     {VALUE_BYTES_MAX} bytes each"
                )));
            }
        }

        // Without a starting point, a query shows the newest records, like `tail`.
        let is_backwards = request.since.is_none() && request.after.is_none();
        let limit = match non_zero(request.limit) {
            Some(limit) => saturate(limit),
            None if is_backwards => PAGE_DEFAULT,
            None => usize::MAX,
        };

        let node = parse_node(&request.node, &fetcher)?;
        let logs = parse_logs(&request.logs)?;
        let mut names = NameResolver::default();
        let filter = parse_filter(&request, &fetcher, &mut names).await?;

        let merge = if is_backwards { Merge::backwards(Vec::new()) } else { Merge::default() };
        let mut query = Self {
            fetcher,
            names,
            merge,
            node,
            logs,
            filter,
            limit,
            follow: request.follow,
            sent: 0,
            last_cursor: None,
        };
        query.merge.notices = query.blind_spots().into_iter().map(Part::Notice).collect();

        let after = request.after.unwrap_or_default().numbers.into_iter().collect();
        query.find_sources(&after);
        query.add_rescued(&after);
        Ok(query)
    }

    /// Returns a notice for each service that uses a requested object in a way that the secret
    /// access log cannot record, and one if a restore has lost its records.
    fn blind_spots(&self) -> BTreeSet<String> {
        let state = self.fetcher.state();
        let permissions = permissions(&self.fetcher, &state);
        let objects = if self.logs.contains(&OPENS) { self.filter.objects.as_slice() } else { &[] };

        let mut notices = BTreeSet::new();
        for object in objects.iter().filter_map(|id| ObjectId::parse(id).ok()) {
            for service in state.readers_of(object) {
                notices.extend(visible_blind_spots(&state, &permissions, service, object));
            }
        }

        if let Some(gap) = &state.exposure().gap
            && !self.filter.objects.is_empty()
            && self.filter.since <= gap.span.until.nanos()
        {
            let restored_at = gap.span.until.to_second();
            notices.insert(format!(
                "backups have no audit log, so the records from before the restore at {restored_at} are missing"
            ));
        }
        notices
    }

    /// Adds sources for nodes that have joined, and drops those of nodes that have left.
    fn find_sources(&mut self, after: &BTreeMap<String, u64>) {
        let mut existing: BTreeMap<_, _> = self
            .merge
            .sources
            .drain(..)
            .map(|source| (Source::key(&source.node, source.log), source))
            .collect();
        for node in self.node.clone().map_or_else(|| self.fetcher.list_nodes(), |node| vec![node]) {
            for log in self.logs.iter().filter(|log| node.is_manager || **log == OPENS) {
                let key = Source::key(&node, log);
                let filter = &self.filter;
                let after = after.get(&key).copied();
                let new_source = || Source::new(node.clone(), log, filter.clone(), after);
                let mut source = existing.remove(&key).unwrap_or_else(new_source);
                source.node = node.clone();
                self.merge.sources.push(source);
            }
        }
    }

    /// Adds a source for each log's rescued records. These sources are only read in the first
    /// round, and stay in the cursor until they have been read to the end.
    fn add_rescued(&mut self, after: &BTreeMap<String, u64>) {
        let rescued_source = |source: &Source| {
            let log = Log::parse(source.log)?.rescued_name();
            let number = after.get(&Source::key(&source.node, log)).copied();
            (after.is_empty() || number.is_some())
                .then(|| Source::new(source.node.clone(), log, self.filter.clone(), number))
        };
        let sources: Vec<_> = self.merge.sources.iter().filter_map(rescued_source).collect();
        self.merge.sources.extend(sources);
    }

    /// Streams the results until the reader disconnects. A slow reader does not delay the manager's
    /// shutdown.
    pub(super) async fn stream_results(mut self, reader: Sender) {
        let stopped = self.fetcher.wait_until_stopped();
        tokio::select! {
            _ = self.send_all(&reader) => return,
            () = reader.closed() => return,
            () = stopped => drop(self),
        }
        // The reader may be gone.
        reader
            .send(Err(Status::unavailable("this manager has stopped: try another one")))
            .await
            .ok();
    }

    /// Sends the matching records, in rounds if the query follows the logs. Returns `None` if the
    /// reader has disconnected.
    async fn send_all(&mut self, reader: &Sender) -> Option<()> {
        let mut tail_at = if self.merge.is_backwards { self.seek_to_tail().await } else { 0 };
        loop {
            self.send_round(reader, tail_at).await?;
            if !self.follow || self.sent >= self.limit {
                return Some(());
            }

            sleep(FOLLOW_EVERY).await;
            self.find_sources(&BTreeMap::new());
            self.merge.begin_round();
            // Everything in a later round is new to the reader, whatever its time.
            tail_at = 0;
        }
    }

    /// Sends this round's records, with a cursor at intervals and at the end.
    async fn send_round(&mut self, reader: &Sender, tail_at: i64) -> Option<()> {
        while self.sent < self.limit
            && let Some(mut record) = self.next_record(tail_at).await
        {
            self.names.add_names(&self.fetcher, &mut record).await;
            self.send(reader, Some(Part::Record(record))).await?;
            self.sent += 1;
            if self.sent.is_multiple_of(CURSOR_EVERY) {
                self.send_cursor(reader).await?;
            }
        }
        self.send_cursor(reader).await
    }

    /// Returns the next record in this round, skipping repeat counts that are older than `tail_at`.
    async fn next_record(&mut self, tail_at: i64) -> Option<v1::AuditRecord> {
        loop {
            let record = self.merge.next(&self.fetcher).await?;
            if record.at >= tail_at || !is_repeat_count(&record.log, &record) {
                return Some(record);
            }
        }
    }

    /// Reads backward to the start of the last `limit` records. The records are then read again
    /// going forward, so none of them have to be buffered. Returns the time of the oldest.
    async fn seek_to_tail(&mut self) -> i64 {
        let mut oldest = i64::MAX;
        let mut since = clock::now().nanos();
        for _ in 0..std::mem::replace(&mut self.limit, usize::MAX) {
            let Some(time) = self.merge.step_back(&self.fetcher).await else { break };
            (since, oldest) = (time.try_into().unwrap_or(0), oldest.min(time));
        }
        self.merge.peek(&self.fetcher).await;
        self.merge.switch_to_forward(since);
        oldest
    }

    async fn send_cursor(&mut self, reader: &Sender) -> Option<()> {
        // First skip other managers' copies of the last record.
        self.merge.peek(&self.fetcher).await;
        let cursor = self.merge.cursor();
        let is_new = self.last_cursor.replace(cursor.clone()).as_ref() != Some(&cursor);
        self.send(reader, is_new.then_some(Part::Cursor(cursor))).await
    }

    /// Sends any pending notices, followed by the given item.
    async fn send(&mut self, reader: &Sender, message: Option<Part>) -> Option<()> {
        for message in std::mem::take(&mut self.merge.notices).into_iter().chain(message) {
            reader.send(Ok(v1::AuditResponse { part: Some(message) })).await.ok()?;
        }
        Some(())
    }
}

/// Returns a service's blind spots, or a general notice if the reader may not see the service.
fn visible_blind_spots(
    state: &State,
    permissions: &Permissions,
    service: &Service,
    object: ObjectId,
) -> BTreeSet<String> {
    let spots = state.audit_blind_spots(service, object);
    if spots.is_empty() || permissions.may(Verb::See, Kind::Service, service.spec.name.as_str()) {
        return spots;
    }
    ["opens by a service that you may not see are not recorded".to_owned()].into()
}

fn parse_node(text: &str, fetcher: &AuditFetcher) -> Result<Option<AuditNode>, Status> {
    let mut candidates = fetcher.list_nodes();
    match text {
        "" => return Ok(None),
        SELF => candidates.truncate(1),
        _ => candidates.retain(|node| node.hostname == text || node.name().starts_with(text)),
    }
    match (candidates.pop(), candidates.len()) {
        (Some(node), 0) => Ok(Some(node)),
        (Some(_), _) => Err(Status::invalid_argument(
            "several nodes match --node: use an ID from coffer node ls",
        )),
        (None, _) => {
            Err(Status::not_found("--node matches no node with audit records: see coffer node ls"))
        }
    }
}

/// Parses the names of the logs to read.
fn parse_logs(requested: &[String]) -> Result<Vec<&'static str>, Status> {
    let known_logs = Log::ALL.map(Log::name).into_iter().chain([OPENS]);
    if requested.is_empty()
        || !requested.iter().all(|log| known_logs.clone().any(|name| name == log))
    {
        return Err(Status::invalid_argument(
            "expected one or more of these logs: changes, reads, calls, opens",
        ));
    }
    Ok(known_logs.filter(|log| requested.iter().any(|name| name == log)).collect())
}

/// Translates the names in a query's filters to the IDs and numbers that the logs store.
async fn parse_filter(
    request: &v1::AuditQuery,
    fetcher: &AuditFetcher,
    names: &mut NameResolver,
) -> Result<v1::AuditFilter, Status> {
    let mut filter = v1::AuditFilter {
        since: request.since.map_or(0, |since| timestamp(since).nanos()),
        until: request.until.map(|until| timestamp(until).nanos()),
        who: request.who.clone(),
        refused: request.refused,
        ..v1::AuditFilter::default()
    };

    for call in &request.calls {
        filter.calls.extend(parse_call(call)?.into_iter().map(u32::from));
    }

    // The secret access log identifies a reader by the ID of its service or volume.
    if request.logs.iter().any(|log| log == OPENS) {
        for subject in &request.who {
            let mut readers = names.find(fetcher, subject).await;
            readers.retain(|object| {
                matches!(object.kind(), v1::ObjectKind::Service | v1::ObjectKind::Volume)
            });
            filter.who.extend(readers.into_iter().map(|reader| reader.id));
        }
    }

    for reference in &request.objects {
        let mut ids: Vec<String> =
            names.find(fetcher, reference).await.into_iter().map(|object| object.id).collect();
        // A full ID is accepted even if no such object was found.
        if let Ok(id) = ObjectId::parse(reference) {
            ids.push(id.to_string());
        }
        if ids.is_empty() {
            return Err(Status::not_found(format!(
                "no current or removed secret, config, service or node is named {}: \
                 try its full ID",
                sanitize_line(reference)
            )));
        }
        filter.objects.append(&mut ids);
    }

    Ok(filter)
}

/// Resolves a `--call` filter to the numbers that the audit log stores. Some words stand for a
/// group of related calls and of actions that the cluster takes by itself.
fn parse_call(text: &str) -> Result<Vec<u16>, Status> {
    let numbers: Vec<u16> = match text {
        "certificate" => vec![
            ClusterAction::CertificateIssued.number(),
            ClusterAction::CertificateRevoked.number(),
            ClusterAction::AcmeAccount.number(),
            ClusterAction::WorkloadCa.number(),
            Call::CertsSign.number(),
            Call::CertsRevoke.number(),
        ],
        "open" => vec![OPEN_CALL],
        "purge" => vec![ClusterAction::Purge.number(), Call::SecretsPurge.number()],
        "rotation" => vec![
            ClusterAction::Rotation.number(),
            Call::SecretsSchedule.number(),
            Call::SecretsUnschedule.number(),
            Call::SecretsStartRound.number(),
            Call::SecretsCancelRound.number(),
        ],
        "audit" => vec![ClusterAction::Other.number(), ClusterAction::RecordsDropped.number()],
        "canary" => vec![ClusterAction::Canary.number()],
        "deregistration" => vec![ClusterAction::Deregistration.number()],
        _ => CALLS
            .iter()
            .filter(|(_, _, path, _)| names_call(text, path))
            .map(|(_, number, ..)| *number)
            .collect(),
    };

    if numbers.is_empty() {
        return Err(Status::invalid_argument(format!(
            "unknown call {}: expected a name such as Secrets/Remove, Secrets or Remove",
            sanitize_line(text)
        )));
    }
    Ok(numbers)
}

/// Returns whether `text` names the call at `path` (`Secrets/Remove`), its service (`Secrets`) or
/// its method (`Remove`), ignoring case.
fn names_call(text: &str, path: &str) -> bool {
    let Some(name) = path.strip_prefix("/coffer.v1.") else { return false };
    name.split('/').chain([name, path]).any(|part| part.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_filter_selects_only_its_own_actions() {
        for filter in ["purge", "rotation", "canary", "deregistration", "audit"] {
            let numbers = parse_call(filter).unwrap();
            for (action, name) in ClusterAction::NAMES {
                assert_eq!(numbers.contains(&action.number()), name == filter, "{filter}: {name}");
            }
        }
    }
}
