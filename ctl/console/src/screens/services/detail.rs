//! The live page of one service. It never shows the environment or the command's
//! arguments, because people put passwords there.

use std::cmp::Reverse;

use askama::Template;
use axum::extract::State;
use axum::response::Response;
use coffer_core::words::quoted;
use coffer_proto::bound::MESSAGE_MEMORY_BYTES_MAX;
use coffer_proto::v1::services_client::ServicesClient;
use coffer_proto::v1::{self, ServiceAndTasks, TaskState};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use tonic::{Status, Streaming};

use super::{Kind, SERVICES, Summary, UPDATE_PAUSED};
use crate::cluster::{Channel, Cluster};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::live;
use crate::page::{Page, Section};
use crate::screens::rollout::first_message;
use crate::show::{Badge, Moment, Tone, url};

pub(in crate::screens) const BACKLOG_MAX: usize = 16;
pub(in crate::screens) const ROWS_MAX: usize = 100;

#[derive(Deserialize)]
pub(super) struct Selection {
    pub name: String,
}

#[derive(Template)]
#[template(path = "service.html")]
struct ServicePage {
    kind: Kind,
    summary: Summary,
    problems: Vec<(&'static str, Vec<String>)>,
    tasks: Vec<TaskRow>,
    task_count: usize,
}

struct TaskRow {
    task: v1::Task,
    state: Badge,
    since: Moment,
}

pub(super) async fn page(
    State(cluster): State<Cluster>,
    Query(Selection { name }): Query<Selection>,
) -> Result<Page, ConsoleError> {
    let call =
        cluster.call(|channel| async move { first_message(watch(channel, name).await?).await });
    let body = ServicePage::new(Box::pin(call).await?, cluster.now());
    let name = body.summary.spec.name.as_str();
    Ok(Page::new(Section::Services, name, &body).with_feed(url("live-service", &[("name", name)])))
}

pub(super) async fn feed(
    State(cluster): State<Cluster>,
    Query(Selection { name }): Query<Selection>,
) -> Result<Response, ConsoleError> {
    let changes = Box::pin(cluster.call(|channel| watch(channel, name))).await?;
    let clock = cluster.clone();
    // The manager may send faster than the page is updated, so skip to the newest message.
    let newest = changes.ready_chunks(BACKLOG_MAX).flat_map(|mut batch| stream::iter(batch.pop()));
    let fragments =
        newest.map(move |message| Ok(ServicePage::new(message?, clock.now()).to_string()));
    Ok(live::respond(&cluster, fragments))
}

async fn watch(
    channel: Channel,
    reference: String,
) -> Result<tonic::Response<Streaming<ServiceAndTasks>>, Status> {
    let mut client =
        ServicesClient::new(channel).max_decoding_message_size(MESSAGE_MEMORY_BYTES_MAX);
    client.watch(v1::InspectServiceRequest { reference }).await
}

impl ServicePage {
    fn new(ServiceAndTasks { service, mut tasks }: ServiceAndTasks, now: i64) -> Self {
        let service = service.unwrap_or_default();
        let task_count = tasks.len();

        let has_ended = |task: &v1::Task| task.state() > TaskState::Running;
        tasks.sort_by_key(|task| (task.error.is_empty(), has_ended(task)));
        tasks.truncate(ROWS_MAX);
        tasks.sort_by_key(|task| (has_ended(task), task.slot, Reverse(task.created_at)));

        let to_row = |task: v1::Task| TaskRow {
            state: state(&task),
            since: Moment::new(now, task.status_at),
            task,
        };
        Self {
            kind: SERVICES,
            problems: problems(&service),
            summary: Summary::new(service, now),
            tasks: tasks.into_iter().map(to_row).collect(),
            task_count,
        }
    }

    fn facts(&self) -> Vec<(&'static str, String)> {
        let spec = &self.summary.spec;
        let mode = if spec.is_global { "Global" } else { "Replicated" };
        let mut facts = vec![("Mode", format!("{mode}{}", if spec.is_job { " job" } else { "" }))];
        facts.extend(spec.image.iter().map(|image| ("Image", image.reference.clone())));
        if !spec.constraints.is_empty() {
            facts.push(("Placement", spec.constraints.join(", ")));
        }
        if !self.summary.is_hidden {
            let follow = spec.follow.unwrap_or_default();
            let effect = match (follow.how, follow.signal) {
                (0, 0) => "Files change in place",
                (0, _) => "Files change, with a signal",
                (1, _) => "Tasks are replaced",
                _ => "Versions stay pinned",
            };
            facts.push(("On rotation", effect.to_owned()));
        }
        facts
    }

    fn commands(&self) -> Vec<String> {
        let noun = self.kind.noun;
        let name = quoted(&self.summary.spec.name);
        let verbs = ["ps", "logs", "update --secret-add SECRET"].into_iter();
        verbs.map(|verb| format!("coffer {noun} {verb} {name}")).collect()
    }
}

fn problems(service: &v1::Service) -> Vec<(&'static str, Vec<String>)> {
    let mut problems = vec![("A task cannot be placed", vec![service.blocker.clone()])];
    let paused = service.update.iter().filter(|update| update.progress == UPDATE_PAUSED);
    problems.extend(paused.map(|update| ("The update is paused", vec![update.message.clone()])));
    problems.retain(|(_, lines)| lines.iter().any(|line| !line.is_empty()));
    problems
}

fn state(task: &v1::Task) -> Badge {
    match task.state() {
        TaskState::Complete => Tone::Plain.badge("Complete"),
        TaskState::Shutdown | TaskState::Remove => Tone::Plain.badge("Stopped"),
        TaskState::Failed => Tone::Bad.badge("Failed"),
        TaskState::Rejected => Tone::Bad.badge("Rejected"),
        TaskState::Orphaned => Tone::Warn.badge("Orphaned"),
        _ if task.desired_state() > TaskState::Complete => Tone::Warn.badge("Stopping"),
        TaskState::Running => Tone::Good.badge("Running"),
        _ => Tone::Info.badge("Starting"),
    }
}
