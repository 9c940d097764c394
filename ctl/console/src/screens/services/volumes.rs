//! The list of volumes, and the live page of one.

use askama::Template;
use axum::extract::State;
use axum::response::Response;
use coffer_core::words::quoted;
use coffer_proto::spec::ServiceSpec;
use coffer_proto::v1::volumes_client::VolumesClient;
use coffer_proto::v1::{self, HolderState, VolumeState};
use futures_util::{StreamExt as _, stream};

use super::detail::{BACKLOG_MAX, ROWS_MAX, Selection};
use super::{Kind, PAGE_ROWS, Paging, ServiceList, Summary, VOLUMES};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::live;
use crate::page::{Page, Section};
use crate::screens::rollout::examples;
use crate::show::{Badge, Moment, Tone, url};

#[derive(Template)]
#[template(path = "volume.html")]
struct VolumePage {
    kind: Kind,
    summary: Summary,
    problems: Vec<(&'static str, Vec<String>)>,
    volume: v1::Volume,
}

pub(super) async fn list(
    State(cluster): State<Cluster>,
    Query(Paging { after }): Query<Paging>,
) -> Result<Page, ConsoleError> {
    let is_first = after.is_empty();
    let request = v1::ListVolumesRequest { limit: PAGE_ROWS, after };
    let v1::ListVolumesResponse { volumes, next } =
        call!(cluster, VolumesClient::list_volumes(request)).await?;
    let rows = volumes.iter().map(|volume| summary(volume, cluster.now())).collect();
    Ok(Page::new(
        Section::Volumes,
        VOLUMES.title,
        &ServiceList { kind: VOLUMES, rows, is_first, next },
    ))
}

pub(super) async fn page(
    State(cluster): State<Cluster>,
    Query(Selection { name }): Query<Selection>,
) -> Result<Page, ConsoleError> {
    let request = v1::InspectVolumeRequest { reference: name };
    let volume = call!(cluster, VolumesClient::inspect_volume(request)).await?;
    let body = VolumePage::new(volume, cluster.now());
    let name = body.summary.spec.name.as_str();
    Ok(Page::new(Section::Volumes, name, &body).with_feed(url("live-volume", &[("name", name)])))
}

pub(super) async fn feed(
    State(cluster): State<Cluster>,
    Query(Selection { name }): Query<Selection>,
) -> Result<Response, ConsoleError> {
    let request = v1::InspectVolumeRequest { reference: name };
    let changes = call!(cluster, VolumesClient::watch_volume(request)).await?;
    let clock = cluster.clone();
    let newest = changes.ready_chunks(BACKLOG_MAX).flat_map(|mut batch| stream::iter(batch.pop()));
    let fragments = newest.map(move |volume| Ok(VolumePage::new(volume?, clock.now()).to_string()));
    Ok(live::respond(&cluster, fragments))
}

fn summary(volume: &v1::Volume, now: i64) -> Summary {
    let v1::VolumeSpec { name, grants, certificates, has_roots, environment, .. } =
        volume.spec.clone().unwrap_or_default();
    Summary {
        spec: ServiceSpec {
            name,
            grants,
            certificates,
            has_roots,
            environment,
            ..ServiceSpec::default()
        },
        is_hidden: volume.is_hidden,
        status: volume_badge(volume.state()),
        progress: format!("{} of {} ready", volume.ready_nodes, volume.total_nodes),
        updated: Moment::new(now, volume.updated_at),
    }
}

pub(in crate::screens) fn volume_badge(state: VolumeState) -> Badge {
    match state {
        VolumeState::Ready => Tone::Good.badge("Ready"),
        VolumeState::Failed => Tone::Bad.badge("Cannot be updated"),
        VolumeState::Retained => Tone::Warn.badge("Retained"),
        VolumeState::Down => Tone::Warn.badge("Node down"),
        VolumeState::Unplaced => Tone::Warn.badge("On no node"),
        VolumeState::Removing => Tone::Info.badge("Removing"),
        VolumeState::Updating | VolumeState::Unspecified => Tone::Info.badge("Updating"),
    }
}

pub(in crate::screens) fn holder_badge(state: HolderState) -> Badge {
    match state {
        HolderState::Opened => Tone::Good.badge("Opened"),
        HolderState::Delivered => Tone::Plain.badge("Delivered"),
        HolderState::Stale => Tone::Warn.badge("Stale"),
        HolderState::Behind => Tone::Warn.badge("Behind"),
        HolderState::Failing => Tone::Bad.badge("Failing"),
        HolderState::Unspecified => Tone::Info.badge("Updating"),
    }
}

impl VolumePage {
    fn new(volume: v1::Volume, now: i64) -> Self {
        let mut problems = vec![
            ("Restarts have stopped", vec![volume.restart_failure.clone()]),
            ("It needs attention", examples(&volume.warnings)),
            ("This information may be incomplete", examples(&volume.blind_spots)),
        ];
        problems.retain(|(_, lines)| lines.iter().any(|line| !line.is_empty()));
        Self { kind: VOLUMES, summary: summary(&volume, now), problems, volume }
    }

    fn facts(&self) -> [(&'static str, String); 2] {
        let text = match self.volume.spec.as_ref().and_then(|spec| spec.placement.as_ref()) {
            Some(placement) if !placement.nodes.is_empty() => "Chosen nodes".to_owned(),
            Some(placement) if !placement.constraints.is_empty() => {
                placement.constraints.join(", ")
            }
            _ => "All nodes".to_owned(),
        };
        let environment = self.summary.spec.environment.as_ref();
        let delivery = match environment {
            Some(environment) if environment.has_variables => "Variables and files",
            Some(environment) if !environment.placeholder_tag.is_empty() => {
                "Values of a Compose app"
            }
            _ => "Files",
        };
        [("Placement", text), ("Delivered as", delivery.to_owned())]
    }

    fn commands(&self) -> [String; 2] {
        let name = quoted(&self.summary.spec.name);
        ["ps", "update --secret-add SECRET"].map(|verb| format!("coffer volume {verb} {name}"))
    }
}
