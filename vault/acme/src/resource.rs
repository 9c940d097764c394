//! The JSON forms of ACME's resources. `base` is the URL of `/acme`.

use std::collections::BTreeMap;

use axum::http::header::{CONTENT_TYPE, LOCATION, RETRY_AFTER};
use axum::response::{IntoResponse, Response};
use coffer_proto::v1;
use coffer_proto::v1::acme_response::Resource;
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::problem::Problem;

/// How often clients should check whether a revocation or a root rotation moved their renewal.
const RENEWAL_POLL_SECS: &str = "3600";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    new_nonce: String,
    new_account: String,
    new_order: String,
    revoke_cert: String,
    key_change: String,
    renewal_info: String,
    meta: BTreeMap<&'static str, bool>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Account<'a> {
    status: &'static str,
    contact: Vec<String>,
    orders: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    external_account_binding: BTreeMap<&'static str, &'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Order {
    status: &'static str,
    expires: String,
    identifiers: Vec<Identifier>,
    authorizations: Vec<String>,
    finalize: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_after: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    profile: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replaces: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

#[derive(Serialize)]
struct Authorization {
    identifier: Identifier,
    status: &'static str,
    expires: String,
    /// Always empty, because the external account key has already authorized the name.
    challenges: [(); 0],
    #[serde(skip_serializing_if = "Option::is_none")]
    wildcard: Option<bool>,
}

#[derive(Serialize)]
pub(crate) struct Identifier {
    r#type: String,
    value: String,
}

#[derive(Serialize)]
struct Window {
    start: String,
    end: String,
}

impl From<v1::AcmeIdentifier> for Identifier {
    fn from(wire: v1::AcmeIdentifier) -> Self {
        Self { r#type: wire.kind, value: wire.value }
    }
}

pub(crate) fn directory(base: &str) -> Response {
    json(&Directory {
        new_nonce: format!("{base}/new-nonce"),
        new_account: format!("{base}/new-account"),
        new_order: format!("{base}/new-order"),
        revoke_cert: format!("{base}/revoke-cert"),
        key_change: format!("{base}/key-change"),
        renewal_info: format!("{base}/renewal-info"),
        meta: [("externalAccountRequired", true)].into(),
    })
}

pub(crate) fn renewal(wire: v1::AcmeRenewal) -> Response {
    let window = Window { start: rfc3339(wire.start), end: rfc3339(wire.end) };
    let body = json(&BTreeMap::from([("suggestedWindow", window)]));
    ([(RETRY_AFTER, RENEWAL_POLL_SECS)], body).into_response()
}

pub(crate) fn render(base: &str, resource: Resource) -> Response {
    match resource {
        Resource::Account(wire) => account(base, wire),
        Resource::Orders(wire) => {
            let urls: Vec<_> = wire.ids.iter().map(|id| format!("{base}/order/{id}")).collect();
            json(&BTreeMap::from([("orders", urls)]))
        }
        Resource::Order(wire) => order(base, wire),
        Resource::Authorization(wire) => authorization(wire),
        Resource::Chain(pem) => {
            ([(CONTENT_TYPE, "application/pem-certificate-chain")], pem).into_response()
        }
    }
}

fn account(base: &str, wire: v1::AcmeAccount) -> Response {
    let status = wire.status().word();
    let v1::AcmeAccount { id, contacts, binding, .. } = wire;
    let parts = ["protected", "payload", "signature"].into_iter();
    let body = json(&Account {
        status,
        contact: contacts,
        orders: format!("{base}/orders/{id}"),
        external_account_binding: parts.zip(binding.split_terminator('.')).collect(),
    });
    ([(LOCATION, format!("{base}/account/{id}"))], body).into_response()
}

fn order(base: &str, wire: v1::AcmeOrder) -> Response {
    let status = wire.status();
    let v1::AcmeOrder { id, expires_at, identifiers, not_after, profile, replaces, .. } = wire;
    let body = json(&Order {
        expires: rfc3339(expires_at),
        authorizations: (0..identifiers.len()).map(|n| format!("{base}/authz/{id}/{n}")).collect(),
        identifiers: identifiers.into_iter().map(Identifier::from).collect(),
        finalize: format!("{base}/finalize/{id}"),
        certificate: (status == v1::AcmeStatus::Valid).then(|| format!("{base}/cert/{id}")),
        error: (status == v1::AcmeStatus::Invalid)
            .then(|| Problem::new("unauthorized", 403, "an authorization was deactivated")),
        not_after: not_after.map(rfc3339),
        status: status.word(),
        profile,
        replaces,
    });
    ([(LOCATION, format!("{base}/order/{id}"))], body).into_response()
}

fn authorization(wire: v1::AcmeAuthorization) -> Response {
    let status = wire.status().word();
    let v1::AcmeIdentifier { kind, value } = wire.identifier.unwrap_or_default();
    let parent = value.strip_prefix("*.");
    json(&Authorization {
        identifier: Identifier { r#type: kind, value: parent.unwrap_or(&value).to_owned() },
        status,
        expires: rfc3339(wire.expires_at),
        challenges: [],
        wildcard: parent.map(|_| true),
    })
}

pub(crate) fn json(value: &impl Serialize) -> Response {
    let body = serde_json::to_vec(value).expect("all map keys are strings");
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

fn rfc3339(secs: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(secs.cast_signed()).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}
