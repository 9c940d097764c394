//! The page of one secret or config, and the stream that keeps it up to date.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use askama::Template;
use askama::filters::HtmlSafe;
use axum::extract::State;
use axum::response::Response;
use coffer_core::time::format_duration;
use coffer_proto::v1;
use futures_util::StreamExt as _;
use futures_util::future::join3;

use super::target::{DELETED, Kind, Target, find_version, has_label, incomplete, running_canary};
use crate::cluster::Cluster;
use crate::error::ConsoleError;
use crate::input::Query;
use crate::live;
use crate::page::Page;
use crate::permissions::Allowed;
use crate::screens::access::Readers;
use crate::screens::audit::History;
use crate::screens::rollout::{self, Panel};
use crate::show::{Badge, Moment, Tone, count};

/// The number of services and volumes named for each version. The panel shows the rest.
const HOLDERS_NAMED_MAX: usize = 2;
/// The length at which the cluster cuts off its list of holders.
const HOLDERS_LISTED_MAX: usize = 1_000;

#[derive(Template)]
#[template(path = "secret/detail.html")]
struct DetailPage<'a> {
    target: &'a Target,
    allowed: Allowed,
    live: LiveParts<'a>,
    readers: Readers,
    history: History,
    loaded: Moment,
}

/// The parts of the page that the stream replaces.
#[derive(Template)]
#[template(ext = "html", source = "{{ heading }}{{ panel }}{{ versions }}{{ facts }}")]
struct LiveParts<'a> {
    heading: Heading<'a>,
    panel: Panel,
    versions: Versions<'a>,
    facts: Facts<'a>,
}

#[derive(Template)]
#[template(path = "secret/heading.html")]
struct Heading<'a> {
    target: &'a Target,
    value: &'a v1::Secret,
    allowed: Allowed,
    /// The button's text and the version that it activates.
    rollback: Option<(&'static str, u32)>,
}

#[derive(Template)]
#[template(path = "secret/versions.html")]
struct Versions<'a> {
    target: &'a Target,
    value: &'a v1::Secret,
    allowed: Allowed,
    rows: Vec<VersionRow>,
}

struct VersionRow {
    number: u32,
    labels: Vec<Badge>,
    created: Moment,
    holders: String,
    is_deleted: bool,
}

#[derive(Template)]
#[template(path = "secret/facts.html")]
struct Facts<'a> {
    target: &'a Target,
    value: &'a v1::Secret,
    expiry: v1::Expiry,
    now: i64,
}

impl HtmlSafe for Heading<'_> {}
impl HtmlSafe for Versions<'_> {}
impl HtmlSafe for Facts<'_> {}

pub(super) async fn show(
    kind: Kind,
    State(cluster): State<Cluster>,
    Query(Target { name, .. }): Query<Target>,
) -> Result<Page, ConsoleError> {
    // The URL may hold an ID, but readers and history are looked up by name.
    let rollout = rollout::load(&cluster, !kind.is_secret(), &name).await?;
    let target = Target::of(kind, rollout.value.as_ref().ok_or_else(incomplete)?);
    let readers = Box::pin(Readers::load(&cluster, kind.word(), &target.name));
    let history = Box::pin(History::load(&cluster, kind.word(), &target.name));
    let (readers, history, allowed) =
        join3(readers, history, Box::pin(target.allowed(&cluster))).await;
    let allowed = allowed?;
    let now = cluster.now();
    let live = LiveParts::new(&target, allowed, &rollout, now)?;
    let body = DetailPage {
        target: &target,
        allowed,
        live,
        readers,
        history,
        loaded: Moment::new(now, now),
    };
    Ok(kind.page(&target.name, &body).with_feed(target.link("live-value")))
}

pub(super) async fn feed(
    State(cluster): State<Cluster>,
    Query(Target { kind, name }): Query<Target>,
) -> Result<Response, ConsoleError> {
    let messages = rollout::watch(&cluster, !kind.is_secret(), &name).await?;
    let allowed = Target { kind, name }.allowed(&cluster).await?;
    let clock = cluster.clone();
    let fragments = messages.map(move |message| {
        let rollout = message?;
        let target = Target::of(kind, rollout.value.as_ref().ok_or_else(incomplete)?);
        Ok(LiveParts::new(&target, allowed, &rollout, clock.now())?.to_string())
    });
    Ok(live::respond(&cluster, fragments))
}

impl<'a> LiveParts<'a> {
    fn new(
        target: &'a Target,
        allowed: Allowed,
        rollout: &'a v1::Rollout,
        now: i64,
    ) -> Result<Self, ConsoleError> {
        let value = rollout.value.as_ref().ok_or_else(incomplete)?;
        let rows = value.versions.iter().rev().map(|version| VersionRow {
            number: version.number,
            labels: version.labels.iter().map(|label| badge(label)).collect(),
            created: Moment::new(now, version.created_at),
            holders: holders(value, version.number),
            is_deleted: has_label(version, DELETED),
        });
        Ok(Self {
            heading: Heading { target, value, allowed, rollback: rollback_step(value) },
            panel: Panel::new(rollout, now),
            versions: Versions { target, value, allowed, rows: rows.collect() },
            facts: Facts { target, value, expiry: value.expiry.unwrap_or_default(), now },
        })
    }
}

impl Facts<'_> {
    fn moment(&self, time: impl Borrow<i64>) -> Moment {
        Moment::new(self.now, *time.borrow())
    }

    /// Returns the details that need no markup, leaving out those that are not set.
    fn settings(&self) -> Vec<(&'static str, String)> {
        let spec = self.value.spec();
        let current = find_version(self.value, self.value.current);
        let period = |secs: u32| (secs > 0).then(|| format_duration(secs.into()));
        let settings = [
            ("Maximum age", period(self.expiry.max_age_secs)),
            (
                "Format",
                current.filter(|version| version.is_object).map(|_| "JSON fields".to_owned()),
            ),
            (
                "Size",
                current
                    .filter(|version| version.size > 0)
                    .map(|version| count(version.size, "byte")),
            ),
            ("Template", Some(spec.template_driver.clone())),
        ];
        let present = settings.into_iter().filter_map(|(term, text)| Some((term, text?)));
        present.filter(|(_, text)| !text.is_empty()).collect()
    }
}

/// Returns the step that `coffer secret rollback` would take. There is none after a failed canary,
/// when the bad version is already out of use.
fn rollback_step(value: &v1::Secret) -> Option<(&'static str, u32)> {
    if running_canary(value).is_some() {
        return Some(("Abort canary", value.current));
    }
    let newest = value.versions.last()?.number;
    let is_reverted = value.canary.as_ref().is_some_and(|canary| {
        canary.state() != v1::CanaryState::Passed
            && canary.version >= newest
            && canary.version > value.current
    });
    let previous = value.versions.iter().find(|version| version.number == value.rollback_target)?;
    let is_usable = previous.number < value.current && !has_label(previous, DELETED);
    (is_usable && !is_reverted).then_some(("Roll back", previous.number))
}

fn badge(label: &str) -> Badge {
    match label {
        "current" => Tone::Good.badge(label),
        "pending" => Tone::Info.badge(label),
        DELETED => Tone::Bad.badge("deleted"),
        _ if label.starts_with("canary=") => Tone::Info.badge("canary"),
        _ => Tone::Plain.badge(label),
    }
}

/// Names the services and volumes that hold a version.
fn holders(value: &v1::Secret, number: u32) -> String {
    let holders = value.holders.iter().filter(|holder| holder.version == number);
    let names: BTreeSet<_> = holders.map(|holder| holder.service.as_str()).collect();
    let name_list = names.iter().copied().take(HOLDERS_NAMED_MAX).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(HOLDERS_NAMED_MAX) {
        0 => name_list,
        omitted => format!("{name_list} and {omitted} more"),
    }
}
