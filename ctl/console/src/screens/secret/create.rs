//! Creates a secret or config.

use askama::Template;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use coffer_core::secret::rotation::PASSWORD_CHARACTERS;
use coffer_proto::v1;
use serde::Deserialize;

use super::content::{Source, ValueForm, nonce};
use super::target::{Kind, Target, call_for};
use crate::cluster::Cluster;
use crate::error::ConsoleError;
use crate::input::{Form, Query};
use crate::page::Page;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CreateQuery {
    kind: Kind,
    folder: String,
}

#[derive(Template)]
#[template(path = "secret/create.html")]
struct CreatePage<'a> {
    form: &'a ValueForm,
    nonce: String,
    error: Option<&'a ConsoleError>,
}

pub(super) async fn show(State(cluster): State<Cluster>, Query(query): Query<CreateQuery>) -> Page {
    page(&cluster, &ValueForm::blank(Target { kind: query.kind, name: query.folder }), None)
}

pub(super) async fn submit(
    State(cluster): State<Cluster>,
    Form(form): Form<ValueForm>,
) -> Response {
    match create(&cluster, &form).await {
        Ok(()) => form.target().redirect(),
        Err(error) => page(&cluster, &form, Some(&error)).with_status(error.status).into_response(),
    }
}

fn page(cluster: &Cluster, form: &ValueForm, error: Option<&ConsoleError>) -> Page {
    let body = CreatePage { form, nonce: nonce(cluster), error };
    form.kind.page(&format!("New {}", form.kind), &body)
}

async fn create(cluster: &Cluster, form: &ValueForm) -> Result<(), ConsoleError> {
    let lines = form.labels.lines().map(str::trim).filter(|line| !line.is_empty());
    let labels = lines.map(|line| line.split_once('=').unwrap_or((line, "")));
    let spec = v1::SecretSpec {
        name: form.target().name,
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        template_driver: form.template_driver.clone(),
    };
    let date = form.expiry(cluster)?;
    let value = v1::NewValue {
        spec: Some(spec),
        value: form.bytes(cluster)?,
        version_limit: 0,
        is_object: form.is_object(),
        expiry: date.is_some().then(|| v1::ExpiryChange { date, ..Default::default() }),
    };
    let request = v1::CreateSecretsRequest { values: vec![value], request_id: form.request_id() };
    call_for!(cluster, form.kind, create(request)).map(drop)
}
