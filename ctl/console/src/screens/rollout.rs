//! The rotation panel, which shows a version reaching each task, container and unit.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use askama::filters::HtmlSafe;
use coffer_core::number::saturate;
use coffer_core::service::holder::HolderState;
use coffer_proto::v1::rollouts_client::RolloutsClient;
use coffer_proto::v1::{
    self, CanaryState, ChangeState, HolderKind, RolloutGroup, RolloutHolder, RolloutTally,
    RoundStep,
};
use tonic::{Response, Status, Streaming};

use crate::cluster::{Channel, Cluster};
use crate::error::ConsoleError;
use crate::show::{Badge, Moment, Tone, count, number, url};

/// The maximum number of names listed for one reason, and of blind spots listed.
const EXAMPLES_MAX: usize = 3;
/// With more holders than this, the blocks are drawn smaller.
const LARGE_BLOCKS_MAX: u64 = 100;

/// Opens a stream of an object's rollout. The whole stream causes one audit record.
pub(super) async fn watch(
    cluster: &Cluster,
    is_config: bool,
    name: &str,
) -> Result<Streaming<v1::Rollout>, ConsoleError> {
    Box::pin(cluster.call(|channel| open(channel, is_config, name))).await
}

/// Returns an object's rollout. Unlike `Inspect`, this does not read a config's value.
pub(super) async fn load(
    cluster: &Cluster,
    is_config: bool,
    name: &str,
) -> Result<v1::Rollout, ConsoleError> {
    let fetch = |channel| async move { first_message(open(channel, is_config, name).await?).await };
    Box::pin(cluster.call(fetch)).await
}

async fn open(
    channel: Channel,
    is_config: bool,
    name: &str,
) -> Result<Response<Streaming<v1::Rollout>>, Status> {
    let mut client = RolloutsClient::new(channel);
    let request = v1::InspectSecretRequest { reference: name.to_owned() };
    if is_config { client.watch_config(request).await } else { client.watch_secret(request).await }
}

/// Returns the first message of a stream, and closes the stream.
pub(super) async fn first_message<T>(
    stream: Response<Streaming<T>>,
) -> Result<Response<T>, Status> {
    let message = stream.into_inner().message().await?.map(Response::new);
    message.ok_or_else(|| Status::unavailable("the manager closed the stream: try again"))
}

#[derive(Template)]
#[template(path = "rollout.html")]
pub(super) struct Panel {
    headline: String,
    /// A note about the holders that the headline does not count.
    remainder: String,
    status: Badge,
    tone: Tone,
    percent: u64,
    is_dense: bool,
    notices: Vec<Notice>,
    rows: Vec<Row>,
    unlisted: u64,
    legend: BTreeSet<BlockStyle>,
}

impl HtmlSafe for Panel {}

struct Notice {
    tone: Tone,
    title: String,
    at: Option<Moment>,
    lines: Vec<String>,
}

struct Row {
    name: String,
    /// Absent if the service is hidden or was removed.
    link: Option<String>,
    icon: &'static str,
    tally: RolloutTally,
    blocks: Vec<Block>,
    unlisted: u64,
    /// The names of the holders that share a reason, and that reason.
    reasons: Vec<(String, String)>,
}

struct Block {
    look: BlockStyle,
    version: u32,
    description: String,
}

/// The appearance of a block. Each has its own shape or mark as well as its own color.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BlockStyle {
    Opened,
    Delivered,
    Canary,
    Waiting,
    Exempt,
    Stale,
    Behind,
    Blocked,
    Failing,
}

impl Panel {
    /// Summarizes how far a version has spread, with a row for each service or volume.
    pub(super) fn new(rollout: &v1::Rollout, now: i64) -> Self {
        let tally = rollout.tally.unwrap_or_default();
        let target = rollout.target;
        let value = rollout.value.as_ref();
        // The target differs from the current version only while a canary tests it.
        let is_canary = value.is_some_and(|value| value.current != target);

        let rows: Vec<_> = rollout.groups.iter().map(|group| Row::new(group, target)).collect();
        let listed_count: u64 = rows.iter().map(|row| row.tally.total).sum();
        let legend: BTreeSet<_> =
            rows.iter().flat_map(|row| &row.blocks).map(|block| block.look).collect();

        let mut notices = Vec::new();
        if let Some(value) = value {
            notices.extend(canary_notice(value, now).or_else(|| pending_notice(value, target)));
            notices.extend(schedule_notice(value));
            notices.extend(blind_spot_notice(value));
        }

        Self {
            headline: headline(rollout),
            remainder: remainder(tally, value, is_canary),
            status: if is_canary {
                Tone::Info.badge("Canary running")
            } else {
                status(value, tally)
            },
            tone: if is_canary { Tone::Info } else { Tone::Good },
            // With no holders, the progress is 0%.
            percent: tally.reached.saturating_mul(100).checked_div(tally.total).unwrap_or(0),
            is_dense: tally.total > LARGE_BLOCKS_MAX,
            notices,
            unlisted: tally.total.saturating_sub(listed_count),
            rows,
            legend,
        }
    }
}

impl Row {
    /// Builds the row of one service or volume, with a block for each of its holders.
    fn new(group: &RolloutGroup, target: u32) -> Self {
        // The name is empty if the user may not see the service or volume.
        let (name, icon) = match group.name.as_str() {
            "" => ("Hidden from you", "lock"),
            _ if group.is_removed => ("Removed", "trash"),
            name => (name, if group.is_volume { "volumes" } else { "services" }),
        };
        let has_page = !group.name.is_empty() && !group.is_removed;
        let page = if group.is_volume { "volume" } else { "service" };
        let tally = group.tally.unwrap_or_default();

        // A volume's copy that is behind gets a reason, but no block, because it is not a holder.
        let holders = group.holders.iter().filter(|holder| holder.kind() != HolderKind::Volume);
        let blocks: Vec<_> = holders.map(|holder| Block::new(holder, target)).collect();
        let listed_count = saturate::<u64>(blocks.len());

        Self {
            name: name.to_owned(),
            link: has_page.then(|| url(page, &[("name", name)])),
            icon,
            tally,
            blocks,
            // The total includes the tasks that should run but do not, which hold nothing.
            unlisted: tally.total.saturating_sub(tally.missing).saturating_sub(listed_count),
            reasons: reasons(&group.holders),
        }
    }
}

impl Block {
    fn new(holder: &RolloutHolder, target: u32) -> Self {
        let look = BlockStyle::of(holder, target);
        Self { look, version: holder.held, description: description(holder) }
    }
}

impl BlockStyle {
    fn of(holder: &RolloutHolder, target: u32) -> Self {
        match holder.state() {
            v1::HolderState::Failing => Self::Failing,
            v1::HolderState::Behind if holder.needs_operator => Self::Blocked,
            v1::HolderState::Behind => Self::Behind,
            v1::HolderState::Stale => Self::Stale,
            _ if holder.is_exempt => Self::Exempt,
            _ if holder.is_canary => Self::Canary,
            _ if holder.desired != target => Self::Waiting,
            v1::HolderState::Opened => Self::Opened,
            _ => Self::Delivered,
        }
    }

    fn class(self) -> &'static str {
        match self {
            Self::Opened => "good reached",
            Self::Delivered => "good",
            Self::Stale => "warn reached stale",
            Self::Failing => "bad reached lagging",
            Self::Canary => "info reached canary",
            Self::Waiting => "plain",
            Self::Exempt => "plain exempt",
            Self::Behind => "warn lagging",
            Self::Blocked => "bad lagging",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Self::Opened => "Opened",
            Self::Delivered => "Delivered",
            Self::Stale => "Stale",
            Self::Failing => "Failing",
            Self::Canary => "Canary",
            Self::Waiting => "Waiting for the canary",
            Self::Exempt => "Pinned to a version or label",
            Self::Behind => "Behind",
            Self::Blocked => "Behind, and needs attention",
        }
    }
}

/// Sums up a rollout in a word or two. The most urgent state takes precedence.
fn status(value: Option<&v1::Secret>, tally: RolloutTally) -> Badge {
    let verdict = value.and_then(|value| value.verdict.as_ref());
    match verdict.map_or_default(v1::Verdict::state) {
        ChangeState::Failed | ChangeState::Blocked => Tone::Bad.badge("Needs attention"),
        ChangeState::Waiting => Tone::Warn.badge("In progress"),
        _ if tally.missing > 0 => Tone::Warn.badge("Tasks missing"),
        ChangeState::Unconfirmed => Tone::Warn.badge("Unconfirmed"),
        ChangeState::Stale => Tone::Warn.badge("Old version in use"),
        ChangeState::Done if tally.total == 0 => Tone::Plain.badge("No holders"),
        ChangeState::Done => Tone::Good.badge("Complete"),
    }
}

fn headline(rollout: &v1::Rollout) -> String {
    let RolloutTally { total, reached, .. } = rollout.tally.unwrap_or_default();
    if total == 0 {
        return "Nothing holds it".to_owned();
    }
    let mut holders = rollout.groups.iter().flat_map(|group| &group.holders);
    let are_all_tasks = holders.all(|holder| holder.kind() == HolderKind::Task);
    let total_text = count(total, if are_all_tasks { "task" } else { "holder" });
    let verb = if reached == 1 { "has" } else { "have" };
    format!("{} of {total_text} {verb} version {}", number(reached), rollout.target)
}

fn remainder(tally: RolloutTally, value: Option<&v1::Secret>, is_canary: bool) -> String {
    let states = ["pinned"].into_iter().chain(HolderState::ALL.map(HolderState::as_str));
    let states = states.filter_map(|state| Some((*value?.holder_states.get(state)?, state)));
    let counts = [(tally.missing, "not running")]
        .into_iter()
        .chain(states)
        .filter(|(amount, _)| *amount > 0);
    let counts = counts.map(|(amount, state)| format!("{} {state}", number(amount)));
    let canary = is_canary.then(|| "It becomes current if the canaries stay healthy".to_owned());
    canary.into_iter().chain(counts).collect::<Vec<_>>().join(" \u{b7} ")
}

/// Reports a canary that did not pass, until a later version replaces it.
fn canary_notice(value: &v1::Secret, now: i64) -> Option<Notice> {
    let canary @ v1::Canary { version, reason, ended_at, .. } = value.canary.as_ref()?;
    if value.current == *version || value.versions.iter().any(|other| other.number > *version) {
        return None;
    }
    let (tone, outcome) = match canary.state() {
        CanaryState::Failed => (Tone::Bad, "failed and was rolled back"),
        CanaryState::Untested => (Tone::Warn, "tested nothing, and was rolled back"),
        CanaryState::Aborted => (Tone::Plain, "was aborted"),
        _ => return None,
    };
    let title = format!("The canary of version {version} {outcome}");
    Some(Notice { tone, title, at: Some(Moment::new(now, *ended_at)), lines: vec![reason.clone()] })
}

/// Reports a version that is waiting for an operator, rather than for a canary or a schedule.
fn pending_notice(value: &v1::Secret, target: u32) -> Option<Notice> {
    let is_pending = |version: &&v1::Version| version.labels.iter().any(|label| label == "pending");
    let number = value.versions.iter().find(is_pending)?.number;
    let is_idle = value.rotation.as_ref().is_none_or(|schedule| schedule.step() == RoundStep::Idle);
    let title = format!("Version {number} is pending");
    let lines = vec!["To deliver it, activate it in the list of versions below.".to_owned()];
    (is_idle && number != target).then_some(Notice { tone: Tone::Info, title, at: None, lines })
}

fn schedule_notice(value: &v1::Secret) -> Option<Notice> {
    let schedule @ v1::RotationStatus { problem, waits_for, .. } = value.rotation.as_ref()?;
    let tone = if problem.is_empty() { Tone::Info } else { Tone::Warn };
    let (tone, activity) = match schedule.step() {
        RoundStep::Waiting => (tone, "is waiting to create the next version"),
        RoundStep::Testing => (tone, "is setting up and testing the next version"),
        RoundStep::Canary => (tone, "is running its canary"),
        RoundStep::Halted => (Tone::Bad, "has halted"),
        _ if problem.is_empty() => return None,
        _ => (tone, "needs attention"),
    };
    let title = format!("The scheduled rotation {activity}");
    let detail = if problem.is_empty() { waits_for } else { problem };
    Some(Notice { tone, title, at: None, lines: vec![detail.clone()] })
}

fn blind_spot_notice(value: &v1::Secret) -> Option<Notice> {
    let title = "The list of holders may be incomplete".to_owned();
    let lines = examples(&value.blind_spots);
    (!lines.is_empty()).then_some(Notice { tone: Tone::Warn, title, at: None, lines })
}

/// Returns the first few strings, followed by a count of the rest.
pub(super) fn examples(lines: &[String]) -> Vec<String> {
    let rest = lines.len().saturating_sub(EXAMPLES_MAX);
    let rest = (rest > 0).then(|| format!("and {rest} more"));
    lines.iter().take(EXAMPLES_MAX).cloned().chain(rest).collect()
}

fn reasons(holders: &[RolloutHolder]) -> Vec<(String, String)> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for holder in holders.iter().filter(|holder| !holder.reason.is_empty()) {
        let style = BlockStyle::of(holder, holder.held);
        names.entry((style, &holder.reason)).or_default().push(full_name(holder));
    }
    let urgent_first = names.into_iter().rev();
    urgent_first.map(|((_, reason), names)| (examples(&names).join(", "), reason.clone())).collect()
}

fn full_name(holder: &RolloutHolder) -> String {
    let RolloutHolder { name, node_hostname, .. } = holder;
    let kind = holder.kind();
    let canary = if holder.is_canary { " (canary)" } else { "" };
    match kind {
        _ if name.is_empty() => format!("A {kind}{canary}"),
        HolderKind::Task => format!("{name} on {node_hostname}{canary}"),
        _ => format!("{kind} {name} on {node_hostname}{canary}"),
    }
}

fn description(holder: &RolloutHolder) -> String {
    let RolloutHolder { held, desired, also_held, reason, .. } = holder;
    let version = if *held == 0 { "no version".to_owned() } else { format!("version {held}") };
    let mut parts = vec![format!("{} has {version}", full_name(holder))];
    parts.extend(also_held.iter().map(|other| format!(" and also {other}")));
    parts
        .extend((desired != held && *desired != 0).then(|| format!(", but should have {desired}")));
    parts.extend((!reason.is_empty()).then(|| format!(": {reason}")));
    parts.concat()
}
