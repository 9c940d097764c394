//! The identities that have a permission.

use askama::Template;
use askama::filters::HtmlSafe;
use axum::extract::State;
use coffer_core::access::{Kind, Verb};
use coffer_proto::v1;
use coffer_proto::v1::access_client::AccessClient;
use coffer_shared::wording;
use serde::Deserialize;

use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::page::{Page, Section};
use crate::show::{Moment, url};

const READERS_SHOWN: usize = 6;
const HOLDERS_SHOWN: usize = 500;

#[derive(Deserialize)]
#[serde(default)]
pub(super) struct Permission {
    verb: String,
    kind: String,
    name: String,
}

impl Default for Permission {
    fn default() -> Self {
        Self { verb: "read".to_owned(), kind: "secret".to_owned(), name: String::new() }
    }
}

impl Permission {
    async fn holders(
        &self,
        cluster: &Cluster,
        limit: usize,
    ) -> Result<v1::WhoResponse, ConsoleError> {
        let [verb, kind, name] = [&self.verb, &self.kind, &self.name].map(String::clone);
        let request = v1::WhoRequest { verb, kind, name };
        let mut response = call!(cluster, AccessClient::who(request)).await?;
        response.is_truncated |= response.holders.len() > limit;
        response.holders.truncate(limit);
        Ok(response)
    }
}

/// A card that lists the identities that may read one secret or config.
#[derive(Template)]
#[template(path = "access/readers.html")]
pub(crate) struct Readers {
    now: i64,
    link: String,
    found: Result<v1::WhoResponse, ConsoleError>,
}

impl HtmlSafe for Readers {}

impl Readers {
    pub(crate) async fn load(cluster: &Cluster, kind: &str, name: &str) -> Self {
        let permission =
            Permission { kind: kind.into(), name: name.into(), ..Permission::default() };
        let holders = permission.holders(cluster, READERS_SHOWN).await;
        Self {
            now: cluster.now(),
            link: url("who", &[("kind", kind), ("name", name)]),
            found: holders,
        }
    }
}

#[derive(Template)]
#[template(path = "access/who.html")]
struct WhoPage {
    now: i64,
    permission: Permission,
    found: Result<v1::WhoResponse, ConsoleError>,
}

pub(super) async fn search(
    State(cluster): State<Cluster>,
    Query(permission): Query<Permission>,
) -> Page {
    let holders = permission.holders(&cluster, HOLDERS_SHOWN).await;
    let status = holders.as_ref().err().map_or_default(|error| error.status);
    let page = WhoPage { now: cluster.now(), permission, found: holders };
    Page::new(Section::Access, "Who can", &page).with_status(status)
}
