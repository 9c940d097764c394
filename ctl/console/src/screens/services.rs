use axum::Router;

use crate::cluster::Cluster;

pub(super) fn routes() -> Router<Cluster> {
    Router::new()
}
