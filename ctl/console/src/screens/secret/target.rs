//! The secret or config that a page is about.

use std::fmt;

use askama::Template;
use axum::response::{IntoResponse, Redirect, Response};
use coffer_core::access;
use coffer_core::words::quoted;
use coffer_proto::v1;
use serde::Deserialize;
use tonic::Status;

use crate::cluster::Cluster;
use crate::error::ConsoleError;
use crate::page::{Page, Section};
use crate::permissions::{Allowed, Permissions};
use crate::show::url;

/// The label that the cluster adds to a version that is deleted, but can be undeleted.
pub(super) const DELETED: &str = "(deleted)";

/// Calls a method that `Secrets` and `Configs` both have, and waits for the response.
macro_rules! call_for {
    ($cluster:expr, $kind:expr, $method:ident($request:expr)) => {{
        use coffer_proto::v1::configs_client::ConfigsClient;
        use coffer_proto::v1::secrets_client::SecretsClient;
        if $kind.is_secret() {
            $crate::cluster::call!($cluster, SecretsClient::$method($request)).await
        } else {
            $crate::cluster::call!($cluster, ConfigsClient::$method($request)).await
        }
    }};
}
pub(super) use call_for;

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    #[default]
    Secret,
    Config,
}

impl Kind {
    pub(super) fn is_secret(self) -> bool {
        self == Self::Secret
    }

    pub(super) fn word(self) -> &'static str {
        if self.is_secret() { "secret" } else { "config" }
    }

    pub(super) fn page(self, title: &str, body: &impl Template) -> Page {
        Page::new(if self.is_secret() { Section::Secrets } else { Section::Configs }, title, body)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Target {
    pub(super) kind: Kind,
    pub(super) name: String,
}

impl Target {
    /// Uses the object's real name, since a URL may hold an ID or another spelling.
    pub(super) fn of(kind: Kind, value: &v1::Secret) -> Self {
        Self { kind, name: value.spec().name.clone() }
    }

    /// Returns the URL of the object's own page.
    pub(super) fn home(&self) -> String {
        url(self.kind.word(), &[("name", &self.name)])
    }

    pub(super) fn link(&self, path: &str) -> String {
        url(path, &[("kind", self.kind.word()), ("name", &self.name)])
    }

    pub(super) fn redirect(&self) -> Response {
        Redirect::to(&self.home()).into_response()
    }

    /// Returns the name and address of each folder above the object.
    pub(super) fn folders(&self) -> Vec<(&str, String)> {
        let list = format!("{}s", self.kind);
        let mut path = String::new();
        let folders = self.name.split_inclusive('/').filter_map(|segment| {
            path.push_str(segment);
            Some((segment.strip_suffix('/')?, url(&list, &[("folder", &path)])))
        });
        folders.collect()
    }

    pub(super) async fn allowed(&self, cluster: &Cluster) -> Result<Allowed, ConsoleError> {
        let kind = if self.kind.is_secret() { access::Kind::Secret } else { access::Kind::Config };
        Ok(Permissions::load(cluster).await?.on(kind, &self.name))
    }

    pub(super) fn command(&self, arguments: &str) -> String {
        let separator = if self.name.starts_with('-') { "-- " } else { "" };
        format!("coffer {} {arguments} {separator}{}", self.kind, quoted(&self.name))
    }

    pub(super) async fn inspect(&self, cluster: &Cluster) -> Result<v1::Secret, ConsoleError> {
        let request = v1::InspectSecretRequest { reference: self.name.clone() };
        call_for!(cluster, self.kind, inspect(request))?.value.ok_or_else(incomplete)
    }
}

pub(in crate::screens) fn incomplete() -> ConsoleError {
    Status::internal("The manager's response is incomplete. Reload the page.").into()
}

pub(super) fn find_version(value: &v1::Secret, number: u32) -> Option<&v1::Version> {
    value.versions.iter().find(|version| version.number == number)
}

pub(super) fn has_label(version: &v1::Version, label: &str) -> bool {
    version.labels.iter().any(|candidate| candidate == label)
}

/// Returns the version that a canary is testing now.
pub(super) fn running_canary(value: &v1::Secret) -> Option<u32> {
    let canary = value.canary.as_ref()?;
    (canary.state() == v1::CanaryState::Running).then_some(canary.version)
}
