//! The screens. Each module has the routes of one of them.

mod access;
mod audit;
mod certificates;
mod list;
mod overview;
mod rollout;
mod services;
mod value;

use axum::Router;

use crate::cluster::Cluster;

pub(crate) fn routes() -> Router<Cluster> {
    crate::live::routes()
        .merge(access::routes())
        .merge(audit::routes())
        .merge(certificates::routes())
        .merge(list::routes())
        .merge(overview::routes())
        .merge(services::routes())
        .merge(value::routes())
}
