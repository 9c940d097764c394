//! The console's screens. Each module defines the routes for one screen.

mod access;
mod audit;
mod certificates;
mod folder;
mod list;
mod overview;
mod rollout;
mod secret;
mod services;

use axum::Router;

use crate::cluster::Cluster;

pub(crate) fn routes() -> Router<Cluster> {
    crate::live::routes()
        .merge(access::routes())
        .merge(audit::routes())
        .merge(certificates::routes())
        .merge(folder::routes())
        .merge(list::routes())
        .merge(overview::routes())
        .merge(services::routes())
        .merge(secret::routes())
}
