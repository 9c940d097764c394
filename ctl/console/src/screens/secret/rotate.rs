//! Adds a version, or starts a round of a scheduled secret.

use askama::Template;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use coffer_core::secret::rotation::PASSWORD_CHARACTERS;
use coffer_proto::v1;
use coffer_proto::v1::secrets_client::SecretsClient;
use serde::Deserialize;
use tonic::Status;

use super::content::{Delivery, Source, ValueForm, nonce};
use super::target::{Kind, Target, call_for, find_version, running_canary};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::page::Page;

#[derive(Deserialize)]
pub(super) struct RoundForm {
    name: String,
    /// The number of finished rounds when the form was shown.
    rounds: u64,
}

#[derive(Template)]
#[template(path = "secret/rotate.html")]
struct RotatePage<'a> {
    target: Target,
    value: &'a v1::Secret,
    has_fields: bool,
    has_date: bool,
    canary: Option<u32>,
    form: &'a ValueForm,
    nonce: String,
    error: Option<&'a ConsoleError>,
}

pub(super) async fn show(
    State(cluster): State<Cluster>,
    Query(target): Query<Target>,
) -> Result<Page, ConsoleError> {
    let value = target.inspect(&cluster).await?;
    let form = ValueForm::blank(target);
    Ok(page(&cluster, &value, &form, None))
}

pub(super) async fn submit(
    State(cluster): State<Cluster>,
    Form(form): Form<ValueForm>,
) -> Result<Response, ConsoleError> {
    let target = Target { kind: form.kind, name: form.name.clone() };
    let value = target.inspect(&cluster).await?;
    let Err(error) = rotate(&cluster, &value, &form).await else {
        return Ok(target.redirect());
    };
    let error = error.explain_conflict(form.kind.word());
    Ok(page(&cluster, &value, &form, Some(&error)).with_status(error.status).into_response())
}

pub(super) async fn start_round(
    State(cluster): State<Cluster>,
    Form(form): Form<RoundForm>,
) -> Result<Response, ConsoleError> {
    let target = Target { kind: Kind::Secret, name: form.name };
    let value = target.inspect(&cluster).await?;
    // A round can finish between the two requests of a double click.
    if value.rotation.as_ref().is_some_and(|status| status.rounds > form.rounds) {
        return Ok(target.redirect());
    }
    let request = v1::ScheduledSecretRequest { reference: value.id.clone(), force: false };
    let Err(error) = call!(cluster, SecretsClient::start_round(request)).await else {
        return Ok(target.redirect());
    };
    let page = page(&cluster, &value, &ValueForm::blank(target), Some(&error));
    Ok(page.with_status(error.status).into_response())
}

fn page(
    cluster: &Cluster,
    value: &v1::Secret,
    form: &ValueForm,
    error: Option<&ConsoleError>,
) -> Page {
    let body = RotatePage {
        target: Target::of(form.kind, value),
        value,
        has_fields: has_fields(value),
        has_date: value.expiry.is_some_and(|expiry| expiry.date != 0),
        canary: running_canary(value),
        form,
        nonce: nonce(cluster),
        error,
    };
    let verb = if value.rotation.is_some() { "Rotate" } else { "Change" };
    form.kind.page(&format!("{verb} {}", body.target.name), &body)
}

fn has_fields(value: &v1::Secret) -> bool {
    find_version(value, value.current).is_some_and(|version| version.is_object)
}

/// Adds the form's value as a new version, and delivers it as the form says.
async fn rotate(
    cluster: &Cluster,
    secret: &v1::Secret,
    form: &ValueForm,
) -> Result<(), ConsoleError> {
    if form.source == Source::Generate && secret.rotation.is_some() {
        // Programs would get a password that their server has never seen.
        let text = "This secret has a schedule, which generates its passwords. Start a round.";
        return Err(ConsoleError::invalid(text));
    }
    if has_fields(secret) && !form.is_object() {
        return Err(ConsoleError::invalid("This value has fields. Name the field to change."));
    }

    let version = v1::NewVersion {
        reference: secret.id.clone(),
        value: form.bytes(cluster)?,
        expected: form.expected.unwrap_or(secret.version_index),
        is_object: form.is_object(),
        expires: form.expiry(cluster)?,
    };

    // The form is stale if the secret has changed since it was shown, as it has for the second
    // request of a double click. That request must not be skipped as "unchanged": the cluster
    // recognizes it as a repeat by its request ID.
    let is_form_stale = version.expected != secret.version_index;
    let request = v1::RotateSecretsRequest {
        batch: None,
        force: false,
        versions: vec![version],
        keep_pending: form.delivery != Delivery::Now,
        label: String::new(),
        request_id: form.request_id(),
        canary: if form.delivery == Delivery::Canary { form.canaries() } else { 0 },
        only_changed: !is_form_stale && form.delivery != Delivery::Pending,
        merge: has_fields(secret),
    };

    // The number 0 means that no version was added.
    let response = call_for!(cluster, form.kind, rotate(request))?;
    if response.numbers.contains(&0) {
        let text = format!("The {} already has this value, so nothing was changed.", form.kind);
        return Err(Status::already_exists(text).into());
    }
    Ok(())
}
