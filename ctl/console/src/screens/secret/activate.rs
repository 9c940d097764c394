//! Activates or undeletes one version. Rolling back and aborting a canary also activate a version
//! by its number, so repeating them does no harm.

use std::cmp::Ordering;

use askama::Template;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use coffer_core::kv::path_of;
use coffer_proto::v1;
use coffer_proto::v1::kv_client::KvClient;
use serde::Deserialize;
use tonic::Status;

use super::target::{DELETED, Kind, Target, call_for, find_version, has_label, running_canary};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::page::Page;
use crate::permissions::Allowed;
use crate::show::Moment;

#[derive(Deserialize)]
pub(super) struct VersionForm {
    #[serde(flatten)]
    target: Target,
    version: u32,
    canaries: Option<u8>,
    /// The version that was current when the form was shown.
    current: Option<u32>,
}

/// The purpose of a version's page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intent {
    View,
    Undelete,
    Activate,
    RollBack,
    AbortCanary,
}

impl Intent {
    fn title(self, number: u32) -> String {
        match self {
            Self::View => format!("Version {number}"),
            Self::Undelete => format!("Undelete version {number}"),
            Self::Activate => format!("Activate version {number}"),
            Self::RollBack => format!("Roll back to version {number}"),
            Self::AbortCanary => format!("Abort the canary and keep version {number}"),
        }
    }
}

#[derive(Template)]
#[template(path = "secret/version.html")]
struct VersionPage<'a> {
    target: Target,
    allowed: Allowed,
    title: String,
    intent: Intent,
    number: u32,
    current: u32,
    created: Moment,
    canary: Option<u32>,
    can_start_canary: bool,
    /// The cause, if this version failed its canary.
    failure: Option<&'a str>,
    error: Option<&'a ConsoleError>,
}

pub(super) async fn show(
    State(cluster): State<Cluster>,
    Query(form): Query<VersionForm>,
) -> Result<Page, ConsoleError> {
    page(&cluster, &form, Intent::Activate, None).await
}

pub(super) async fn show_version(
    State(cluster): State<Cluster>,
    Query(form): Query<VersionForm>,
) -> Result<Page, ConsoleError> {
    page(&cluster, &form, Intent::View, None).await
}

pub(super) async fn submit(
    State(cluster): State<Cluster>,
    Form(form): Form<VersionForm>,
) -> Response {
    let result = activate(&cluster, &form).await;
    finish(&cluster, &form, Intent::Activate, result.err()).await
}

/// Makes the form's version current, unless another one has become current in the meantime.
///
/// That check is not atomic with the change: it catches a stale form, but not a change made between
/// the two calls. A request without `current` skips the check, and is never treated as a rollback.
async fn activate(cluster: &Cluster, form: &VersionForm) -> Result<(), ConsoleError> {
    if let Some(expected) = form.current {
        let v1::Secret { current, rollback_target, .. } = form.target.inspect(cluster).await?;

        // If the form was submitted twice, its version is already current, which is no conflict.
        if current != expected && current != form.version {
            let text = format!("Version {current} became current after you opened this form.");
            return Err(Status::aborted(text).into());
        }

        // Going back to the previous version is a rollback, as with `coffer secret rollback`.
        if form.version == rollback_target && rollback_target < current {
            let request = v1::RollbackSecretsRequest {
                force: false,
                references: vec![form.target.name.clone()],
                to: vec![rollback_target],
            };
            return call_for!(cluster, form.target.kind, rollback(request)).map(drop);
        }
    }

    let reference = form.target.name.clone();
    let version = form.version.to_string();
    let request = v1::ActivateSecretsRequest {
        force: false,
        values: vec![v1::ActivateSecret { reference, version }],
        // With 0 canaries, every task gets the version without a trial.
        canary: form.canaries.unwrap_or(0).into(),
    };
    call_for!(cluster, form.target.kind, activate(request)).map(drop)
}

pub(super) async fn undelete(
    State(cluster): State<Cluster>,
    Form(form): Form<VersionForm>,
) -> Response {
    if form.target.kind != Kind::Secret {
        return ConsoleError::invalid("Only secrets have deleted versions.").into_response();
    }
    let request = v1::KvMarkRequest {
        path: path_of(&form.target.name),
        mark: v1::KvMark::Undelete.into(),
        versions: vec![form.version],
    };
    let result = call!(cluster, KvClient::mark(request)).await;
    finish(&cluster, &form, Intent::View, result.err()).await
}

async fn finish(
    cluster: &Cluster,
    form: &VersionForm,
    intent: Intent,
    error: Option<ConsoleError>,
) -> Response {
    let Some(error) = error else { return form.target.redirect() };
    match page(cluster, form, intent, Some(&error)).await {
        Ok(page) => page.with_status(error.status).into_response(),
        Err(_) => error.into_response(),
    }
}

/// Renders a version's page, with `error` if its form has just failed. A deleted version can only
/// be undeleted. Otherwise, unless `requested` is `View`, the page offers the action that would
/// make or keep the version current.
async fn page(
    cluster: &Cluster,
    form: &VersionForm,
    requested: Intent,
    error: Option<&ConsoleError>,
) -> Result<Page, ConsoleError> {
    let secret = form.target.inspect(cluster).await?;
    let number = form.version;
    let target = Target::of(form.target.kind, &secret);
    let canary = running_canary(&secret);
    let version = find_version(&secret, number)
        .ok_or_else(|| Status::not_found(format!("{} has no version {number}.", target.name)))?;

    let intent = match number.cmp(&secret.current) {
        _ if has_label(version, DELETED) => Intent::Undelete,
        _ if requested == Intent::View => Intent::View,
        Ordering::Equal if canary.is_some() => Intent::AbortCanary,
        Ordering::Equal => Intent::View,
        Ordering::Less => Intent::RollBack,
        Ordering::Greater => Intent::Activate,
    };

    let failed_canary = secret
        .canary
        .as_ref()
        .filter(|canary| canary.version == number && canary.state() == v1::CanaryState::Failed);
    let body = VersionPage {
        allowed: target.allowed(cluster).await?,
        target,
        title: intent.title(number),
        intent,
        number,
        current: secret.current,
        created: Moment::new(cluster.now(), version.created_at),
        canary,
        can_start_canary: canary.is_none() && has_label(version, "pending"),
        failure: failed_canary.map(|canary| canary.reason.as_str()),
        error,
    };
    Ok(form.target.kind.page(&format!("{} of {}", body.title, body.target.name), &body))
}
