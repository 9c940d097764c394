//! The lists of services and volumes.

mod detail;
mod volumes;

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::routing::get;
use coffer_proto::spec::ServiceSpec;
use coffer_proto::v1;
use coffer_proto::v1::services_client::ServicesClient;
use serde::Deserialize;

pub(super) use self::detail::{BACKLOG_MAX, ROWS_MAX};
pub(super) use self::volumes::{holder_badge, volume_badge};
use super::rollout::examples;
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::page::{Page, Section};
use crate::show::{Badge, Moment, Tone, number};

const PAGE_ROWS: u32 = 50;
/// Values of `UpdateStatus.progress`.
const UPDATE_RUNNING: u32 = 0;
const UPDATE_PAUSED: u32 = 1;

const SERVICES: Kind = Kind {
    noun: "service",
    title: "Services",
    icon: "services",
    members: "Tasks",
    purpose: "Programs that Coffer runs, and the secrets that they receive.",
    example: "coffer service create --name web --secret db-password -- ./server",
};
const VOLUMES: Kind = Kind {
    noun: "volume",
    title: "Volumes",
    icon: "volumes",
    members: "Nodes",
    purpose: "Secrets for the containers and systemd units that you run yourself.",
    example: "coffer volume create shop --folder prod/shop/ --env --node NODE",
};

/// The words that differ between services and volumes.
struct Kind {
    noun: &'static str,
    title: &'static str,
    icon: &'static str,
    members: &'static str,
    purpose: &'static str,
    example: &'static str,
}

#[derive(Deserialize)]
struct Paging {
    #[serde(default)]
    after: String,
}

#[derive(Template)]
#[template(path = "services.html")]
struct ServiceList {
    kind: Kind,
    rows: Vec<Summary>,
    is_first: bool,
    next: String,
}

struct Summary {
    spec: ServiceSpec,
    /// Whether the manager redacted the spec, because the caller may not read it.
    is_hidden: bool,
    status: Badge,
    progress: String,
    updated: Moment,
}

pub(super) fn routes() -> Router<Cluster> {
    Router::new()
        .route("/services", get(list))
        .route("/volumes", get(volumes::list))
        .route("/volume", get(volumes::page))
        .route("/live-volume", get(volumes::feed))
        .route("/service", get(detail::page))
        .route("/live-service", get(detail::feed))
}

async fn list(
    State(cluster): State<Cluster>,
    Query(Paging { after }): Query<Paging>,
) -> Result<Page, ConsoleError> {
    let is_first = after.is_empty();
    let request = v1::ListServicesRequest { limit: PAGE_ROWS, after };
    let v1::ListServicesResponse { services, next, .. } =
        call!(cluster, ServicesClient::list_services(request)).await?;
    let rows = services.into_iter().map(|service| Summary::new(service, cluster.now())).collect();
    let list = ServiceList { kind: SERVICES, rows, is_first, next };
    Ok(Page::new(Section::Services, SERVICES.title, &list))
}

impl Summary {
    fn new(service: v1::Service, now: i64) -> Self {
        let running = (service.running_tasks, "running");
        let (task_count, state) = service.job.map_or(running, |job| (job.completed, "completed"));
        let desired = number(service.desired_tasks);
        Self {
            status: status(&service),
            progress: format!("{} of {desired} {state}", number(task_count)),
            updated: Moment::new(now, service.updated_at),
            is_hidden: service.spec.as_ref().is_some_and(|spec| spec.command == ["(hidden)"]),
            spec: service.spec.unwrap_or_default(),
        }
    }

    fn folders(&self) -> &[String] {
        self.spec.environment.as_ref().map_or(&[], |environment| &environment.folders)
    }

    fn grant_names(&self) -> Vec<String> {
        let by_name = self.spec.grants.iter().filter(|grant| !grant.is_followed);
        let mut names: Vec<_> = by_name.map(|grant| grant.name.clone()).collect();
        names.sort();
        names.splice(..0, self.folders().iter().cloned());
        names.extend(
            self.spec
                .certificates
                .iter()
                .map(|certificate| format!("{} certificate", certificate.profile)),
        );
        names.extend(self.spec.has_roots.then(|| "workload roots".to_owned()));
        names.dedup();
        examples(&names)
    }
}

fn status(service: &v1::Service) -> Badge {
    let running = service.running_tasks;
    let desired = service.desired_tasks;
    match (service.job, service.update.as_ref().map(|update| update.progress)) {
        (Some(job), _) if job.failed > 0 => Tone::Bad.badge("Failed"),
        _ if desired == 0 && running == 0 => Tone::Plain.badge("Idle"),
        (Some(job), _) if job.completed >= desired => Tone::Plain.badge("Complete"),
        (Some(_), _) => Tone::Info.badge("In progress"),
        (None, Some(UPDATE_PAUSED)) => Tone::Bad.badge("Update paused"),
        (None, Some(UPDATE_RUNNING)) => Tone::Info.badge("Updating"),
        _ if running == 0 => Tone::Bad.badge("Not running"),
        _ if running < desired => Tone::Warn.badge("Degraded"),
        // Surplus tasks are still stopping, or their node is down.
        _ if running > desired => Tone::Warn.badge("Stopping tasks"),
        _ => Tone::Good.badge("Running"),
    }
}
