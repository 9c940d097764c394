//! Reveals one value. The cluster audits the read.

use askama::Template;
use axum::extract::State;
use axum::http::header::REFRESH;
use axum::response::{IntoResponse, Response};
use coffer_core::keys::seal::Plaintext;
use coffer_core::secret::fields;
use coffer_proto::v1;
use coffer_proto::v1::secrets_client::SecretsClient;
use data_encoding::BASE64;
use serde::Deserialize;
use tonic::Status;

use super::target::{Kind, Target, find_version, incomplete};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Form;

/// The time until a value is hidden again.
pub(in crate::screens) const SHOWN_SECS: u32 = 30;

#[derive(Deserialize)]
pub(super) struct RevealForm {
    #[serde(flatten)]
    target: Target,
    /// The version's number, or empty for the current version.
    #[serde(default)]
    version: String,
    /// Whether an object is returned as JSON, for the clipboard, instead of field by field.
    #[serde(default)]
    whole: bool,
}

#[derive(Template)]
#[template(path = "secret/reveal.html")]
struct RevealPage {
    target: Target,
    number: u32,
    entries: Vec<RevealedText>,
}

/// A whole value or one of its fields.
struct RevealedText {
    field: String,
    text: String,
    is_base64: bool,
}

impl RevealedText {
    fn new(field: String, bytes: &[u8]) -> Self {
        let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
        match str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary)) {
            Some(text) => Self { field, text: text.to_owned(), is_base64: false },
            None => Self { field, text: BASE64.encode(bytes), is_base64: true },
        }
    }
}

pub(super) async fn submit(
    State(cluster): State<Cluster>,
    Form(form): Form<RevealForm>,
) -> Result<Response, ConsoleError> {
    let kind = form.target.kind;
    let revealed = match kind {
        Kind::Secret => read_secret(&cluster, &form).await?,
        Kind::Config => read_config(&cluster, &form).await?,
    };

    let fields = (revealed.is_object && !form.whole).then(|| fields::split(&revealed.value).ok());
    let to_entry = |(name, value): (_, Plaintext)| RevealedText::new(name, value.expose());
    let entries = match fields.flatten().filter(|fields| !fields.is_empty()) {
        Some(fields) => fields.into_iter().map(to_entry).collect(),
        None => vec![RevealedText::new(String::new(), &revealed.value)],
    };

    let body = RevealPage {
        target: Target { kind, name: revealed.name },
        number: revealed.number,
        entries,
    };
    // Without the script, the browser shows this page, and leaves it when the time is up.
    let refresh = format!("{SHOWN_SECS}; url={}", body.target.home());
    Ok(([(REFRESH, refresh)], kind.page(&body.target.name, &body)).into_response())
}

async fn read_secret(cluster: &Cluster, form: &RevealForm) -> Result<v1::PlainValue, ConsoleError> {
    let version = form.version.clone();
    let values = vec![v1::ReadValue { reference: form.target.name.clone(), version }];
    let mut response =
        call!(cluster, SecretsClient::read(v1::ReadValuesRequest { values })).await?;
    response.values.pop().ok_or_else(incomplete)
}

/// Reads a config's current value, which comes with its metadata: configs have no `Read` call.
async fn read_config(cluster: &Cluster, form: &RevealForm) -> Result<v1::PlainValue, ConsoleError> {
    let config = form.target.inspect(cluster).await?;
    let name = config.spec().name.clone();

    // An empty version asks for the current one.
    if !form.version.is_empty() && form.version != config.current.to_string() {
        return Err(ConsoleError::invalid("Only the current version of a config can be read."));
    }

    // Without the permission, the cluster leaves the data out instead of refusing the call. Only a
    // Consul key can really be empty.
    if config.data.is_empty() {
        let is_consul_key = name.starts_with(coffer_core::name::CONSUL_FOLDER);
        let subject = if is_consul_key { "This key is empty, or you" } else { "You" };
        let text =
            format!("{subject} need the 'read' permission on config {name} to see its value.");
        return Err(Status::permission_denied(text).into());
    }

    Ok(v1::PlainValue {
        name,
        number: config.current,
        version_index: config.version_index,
        is_object: find_version(&config, config.current).is_some_and(|version| version.is_object),
        value: config.data,
    })
}
