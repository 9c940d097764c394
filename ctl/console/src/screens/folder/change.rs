//! A change that this console has saved: its progress, and the button that undoes it.

use std::collections::BTreeMap;

use askama::Template;
use askama::filters::HtmlSafe;
use axum::extract::State;
use axum::response::{IntoResponse, Redirect, Response};
use coffer_core::words::{quoted, truncated_list};
use coffer_proto::v1::volumes_client::VolumesClient;
use coffer_proto::v1::{self, ChangeState, HolderState};
use futures_util::future::{join, try_join_all};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use tonic::Status;

use super::batch::{Batch, inspect_volumes, name_of};
use super::{Secrets, look_up};
use crate::changes::{Change, Step, address};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::live;
use crate::page::{Page, Section};
use crate::screens::services::{BACKLOG_MAX, ROWS_MAX, holder_badge, volume_badge};
use crate::show::{Badge, Moment, Tone, count_of, url};

const NAMES_SHOWN: usize = 5;

#[derive(Deserialize)]
pub(super) struct Selection {
    number: u64,
    /// Whether to apply an undone change again.
    #[serde(default)]
    redo: bool,
}

#[derive(Template)]
#[template(path = "folder/change.html")]
struct ChangePage<'a> {
    number: u64,
    change: &'a Change,
    saved: Moment,
    is_undone: bool,
    /// Why the change can no longer be undone.
    conflict: Option<String>,
    progress: Progress<'a>,
    /// The pages of the neighboring changes in the same folder.
    earlier: Option<String>,
    later: Option<String>,
    error: Option<ConsoleError>,
}

#[derive(Template)]
#[template(path = "folder/progress.html")]
struct Progress<'a> {
    change: &'a Change,
    volumes: Vec<&'a v1::Volume>,
}

impl HtmlSafe for Progress<'_> {}

impl ChangePage<'_> {
    fn title(&self) -> &'static str {
        match (&self.conflict, self.is_undone) {
            (Some(_), _) => "Change replaced",
            (None, true) => "Change undone",
            (None, false) => "Change saved",
        }
    }
}

impl Change {
    /// Returns the old and the new name, if this is a rename.
    fn rename(&self) -> Option<[&str; 2]> {
        let name = |existed| self.steps.iter().find(|step| step.before.is_some() == existed);
        let [old, new] = [name(true)?, name(false)?];
        self.is_rename.then_some([&old.name, &new.name])
    }

    /// Completes the sentence "You ... two minutes ago".
    fn summary(&self) -> String {
        match (self.rename(), &self.steps[..]) {
            (Some([old, new]), _) => format!("renamed {old} to {new}"),
            (_, [Step { name, before: None, .. }]) => format!("added {name}"),
            (_, [Step { name, after: None, .. }]) => format!("moved {name} to the trash"),
            (_, [Step { name, .. }]) => format!("changed {name}"),
            (_, steps) => format!("changed {}", count_of(steps, "secret")),
        }
    }

    async fn look_up(&self, cluster: &Cluster) -> Result<Secrets, ConsoleError> {
        look_up(cluster, &self.folder, self.steps.iter().map(|step| &step.name)).await
    }

    /// Names the secrets that have a version that this change neither replaced nor wrote.
    fn conflict(&self, secrets: &Secrets) -> Option<String> {
        let changed = self
            .steps
            .iter()
            .filter(|step| ![step.before, step.after].contains(&step.now(secrets)));
        let names = changed.map(|step| step.name.clone()).collect::<Vec<_>>();
        (!names.is_empty()).then(|| {
            format!(
                "A later change to {} would be overwritten. Undo that one first, or roll back each \
                 secret on its own page.",
                truncated_list(&names, NAMES_SHOWN)
            )
        })
    }

    fn undo_command(&self) -> String {
        if let Some(names) = self.rename() {
            let [old, new] = names.map(|name| quoted(format!("{}{name}", self.folder)));
            return format!("coffer secret mv {new} {old}");
        }
        let targets = self.steps.iter().map(|Step { name, before, .. }| {
            quoted(
                before.map_or_else(|| format!("{name}@none"), |number| format!("{name}@{number}")),
            )
        });
        let targets = targets.collect::<Vec<_>>().join(" ");
        format!("coffer secret rollback --prefix={} -- {targets}", quoted(&self.folder))
    }
}

impl Step {
    fn now(&self, secrets: &Secrets) -> Option<u32> {
        secrets.get(&self.name).map(|secret| secret.current)
    }

    fn description(&self, is_undone: bool) -> String {
        match (self.before, self.after) {
            (None, _) if is_undone => "Removed again".to_owned(),
            (Some(before), _) if is_undone => format!("Back at v{before}"),
            (None, _) => "Added".to_owned(),
            (_, None) => "Moved to the trash".to_owned(),
            (Some(before), Some(u32::MAX)) => format!("Changed from v{before}"),
            (Some(before), Some(after)) => format!("Changed from v{before} to v{after}"),
        }
    }
}

impl Progress<'_> {
    fn holders(&self) -> impl Iterator<Item = &v1::VolumeHolder> {
        self.volumes.iter().flat_map(|volume| &volume.holders)
    }

    fn current_count(&self) -> usize {
        let is_current = |holder: &&v1::VolumeHolder| {
            !holder.is_pending
                && matches!(holder.state(), HolderState::Opened | HolderState::Delivered)
        };
        self.holders().filter(is_current).count()
    }

    fn headline(&self) -> String {
        let holders = self.holders().collect::<Vec<_>>();
        if holders.is_empty() {
            return "No container or unit is known to use these secrets".to_owned();
        }
        format!("{} of {} up to date", self.current_count(), count_of(&holders, "program"))
    }

    fn volume_command(&self) -> String {
        // The whole path, because staging and production often share its last part.
        let name = self.change.folder.trim_end_matches('/').replace('/', "-");
        let folder = quoted(&self.change.folder);
        format!("coffer volume create {} --folder {folder} --env --node NODE", quoted(name))
    }

    fn status(&self) -> Badge {
        let verdicts = self.volumes.iter().filter_map(|volume| volume.verdict.as_ref());
        let is_partial =
            self.volumes.len() < self.change.volumes.len() || !self.change.others.is_empty();

        match verdicts.map(v1::Verdict::state).max().unwrap_or_default() {
            ChangeState::Failed => Tone::Bad.badge("Failing"),
            ChangeState::Blocked => Tone::Bad.badge("Needs attention"),
            ChangeState::Waiting => Tone::Info.badge("In progress"),
            ChangeState::Stale => Tone::Warn.badge("Old values in use"),
            ChangeState::Unconfirmed => Tone::Warn.badge("Unconfirmed"),
            ChangeState::Done if is_partial => Tone::Warn.badge("Unconfirmed"),
            ChangeState::Done if self.holders().next().is_none() => {
                Tone::Plain.badge("No programs")
            }
            ChangeState::Done => Tone::Good.badge("Complete"),
        }
    }
}

pub(super) async fn show(
    State(cluster): State<Cluster>,
    Query(Selection { number, .. }): Query<Selection>,
) -> Result<Page, ConsoleError> {
    page(&cluster, number, None).await
}

/// Renders a change's page. `error` is the reason why an undo has just failed.
async fn page(
    cluster: &Cluster,
    number: u64,
    error: Option<ConsoleError>,
) -> Result<Page, ConsoleError> {
    let change = cluster.changes.get(number)?;
    let (secrets, volumes) =
        join(change.look_up(cluster), inspect_volumes(cluster, &change.volumes)).await;
    let secrets = secrets?;

    let status = error.as_ref().map_or_default(|error| error.status);
    let conflict = change.conflict(&secrets);

    // Link to the neighboring changes in the folder of this change's first secret.
    let folder = change.folders().next().unwrap_or_default();
    let newest_first = cluster.changes.numbers_in(&folder);

    let body = ChangePage {
        number,
        change: &change,
        saved: Moment::new(cluster.now(), change.saved_at),
        is_undone: change.steps.iter().all(|step| step.now(&secrets) == step.before),
        // The conflict already explains why the undo failed.
        error: error.filter(|_| conflict.is_none()),
        conflict,
        progress: Progress { change: &change, volumes: volumes.iter().collect() },
        earlier: newest_first.iter().copied().find(|other| *other < number).map(address),
        later: newest_first.iter().copied().rfind(|other| *other > number).map(address),
    };

    let page = Page::new(Section::Secrets, body.title(), &body).with_status(status);
    // Once a later change has replaced this one, the progress would be that of the later change.
    let is_current = body.conflict.is_none();
    Ok(if is_current { page.with_feed(format!("live-{}", address(number))) } else { page })
}

/// Streams the progress panel, which is rendered again whenever one of the volumes changes.
pub(super) async fn feed(
    State(cluster): State<Cluster>,
    Query(Selection { number, .. }): Query<Selection>,
) -> Result<Response, ConsoleError> {
    let change = cluster.changes.get(number)?;
    if change.volumes.is_empty() {
        // Keep the stream open, because the page would be marked as stale if it ended.
        let fragment = Progress { change: &change, volumes: Vec::new() }.to_string();
        return Ok(live::respond(&cluster, stream::iter([Ok(fragment)]).chain(stream::pending())));
    }

    let calls = change.volumes.iter().map(|id| {
        let request = v1::InspectVolumeRequest { reference: id.clone() };
        call!(cluster, VolumesClient::watch_volume(request))
    });

    // A stream that ends must end the feed, or its volume would look current.
    let ended = || stream::iter([Err(Status::unavailable("The manager stopped sending updates."))]);
    let streams = try_join_all(calls).await?.into_iter().map(|volumes| volumes.chain(ended()));

    // Keep the latest state of each volume, and render once for all the updates that are ready.
    let mut latest = BTreeMap::new();
    let fragments = stream::select_all(streams).ready_chunks(BACKLOG_MAX).map(move |updates| {
        for volume in updates {
            let volume = volume?;
            latest.insert(name_of(&volume).to_owned(), volume);
        }
        Ok(Progress { change: &change, volumes: latest.values().collect() }.to_string())
    });
    Ok(live::respond(&cluster, fragments))
}

/// Gives each secret its version from before the change, or from after it. Repeating it is harmless.
pub(super) async fn undo(
    State(cluster): State<Cluster>,
    Form(Selection { number, redo }): Form<Selection>,
) -> Result<Response, ConsoleError> {
    let change = cluster.changes.get(number)?;
    match restore(&cluster, &change, redo).await {
        Ok(()) => Ok(Redirect::to(&address(number)).into_response()),
        Err(error) => Ok(page(&cluster, number, Some(error)).await?.into_response()),
    }
}

/// Undoes a change, or with `redo` applies it again. Fails if that would overwrite a later change.
async fn restore(cluster: &Cluster, change: &Change, redo: bool) -> Result<(), ConsoleError> {
    let secrets = change.look_up(cluster).await?;
    if let Some(conflict) = change.conflict(&secrets) {
        return Err(Status::aborted(conflict).into());
    }

    let mut batch = Batch::new(&change.folder);
    if let Some([old, new]) = change.rename() {
        // If the source is gone, an earlier request has already moved the secret.
        let [source, target] = if redo { [old, new] } else { [new, old] };
        if let Some(secret) = secrets.get(source) {
            batch.rename(source, secret, target);
        }
    } else if !change.is_rename {
        for step in &change.steps {
            // The version to return to, or `None` if the secret should not exist.
            let desired = if redo { step.after } else { step.before };
            match (desired, secrets.get(&step.name)) {
                (Some(number), Some(secret)) if number == secret.current => {}
                (Some(number), secret) => batch.restore(&step.name, secret, number),
                (None, Some(secret)) => batch.remove(&step.name, secret),
                (None, None) => {}
            }
        }
    }

    // The batch is empty if the request is a repeat.
    if batch.is_empty() { Ok(()) } else { batch.apply_as_undo(cluster).await }
}
