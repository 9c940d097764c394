//! The page of one person, program or group: its roles, its logins and its exposure.

use askama::Template;
use axum::extract::State;
use coffer_proto::v1;
use coffer_proto::v1::access_client::AccessClient;
use futures_util::future::try_join_all;
use serde::Deserialize;
use tonic::Status;

use super::{PAGE_SIZE, status_badge};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;
use crate::input::Query;
use crate::page::{Page, Section};
use crate::permissions::Permissions;
use crate::show::{Moment, url};

/// The most groups whose roles are looked up.
const GROUPS_MAX: usize = 32;

#[derive(Deserialize)]
pub(super) struct Selection {
    name: String,
}

#[derive(Template)]
#[template(path = "access/person.html")]
struct PersonPage {
    now: i64,
    identity: v1::Identity,
    /// Its own bindings, followed by those of its groups.
    bindings: Vec<v1::Binding>,
}

/// Shows an identity or a group, with its own roles and those that it inherits from its groups.
pub(super) async fn show(
    State(cluster): State<Cluster>,
    Query(Selection { name }): Query<Selection>,
) -> Result<Page, ConsoleError> {
    let caller = Permissions::load(&cluster).await?.caller;
    let is_caller = !name.is_empty() && caller.identity == name;

    let identity = match find(&cluster, &name).await {
        Ok(Some(identity)) => identity,
        // Everyone may see their own roles.
        Ok(None) | Err(_) if is_caller => {
            v1::Identity { name: name.clone(), groups: caller.groups, ..Default::default() }
        }
        Ok(None) => {
            let text = "There is no such identity or group, or your roles do not cover it.";
            return Err(Status::not_found(text).into());
        }
        Err(error) => return Err(error),
    };

    // The caller's bindings already include those of its groups.
    let bindings = if is_caller {
        caller.bindings
    } else {
        let lookups = identity.groups.iter().take(GROUPS_MAX).map(|group| find(&cluster, group));
        let groups = try_join_all(lookups).await?.into_iter().flatten();
        let inherited = groups.flat_map(|group| group.bindings);
        identity.bindings.iter().cloned().chain(inherited).collect()
    };

    Ok(Page::new(Section::Access, &name, &PersonPage { now: cluster.now(), identity, bindings }))
}

async fn find(cluster: &Cluster, name: &str) -> Result<Option<v1::Identity>, ConsoleError> {
    // The list is sorted, and a name comes after its own prefix.
    let mut after = name.to_owned();
    after.pop();
    loop {
        let request = v1::ListAccessRequest { limit: PAGE_SIZE, after };
        let page = call!(cluster, AccessClient::list(request)).await?;
        let identity = page.identities.into_iter().find(|identity| identity.name == name);
        if identity.is_some() || page.next.is_empty() || page.next.as_str() >= name {
            return Ok(identity);
        }
        after = page.next;
    }
}
