//! The workload CA's roots and revocation lists. They come from this manager's own state, so an
//! anonymous request never causes work for Raft, and never creates the CA.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use coffer_core::id::ObjectId;
use coffer_pki::workload::Crl;
use futures_util::stream;

use super::error_response;
use crate::node::Daemon;

const PEM: &str = "application/x-pem-file";

type Crls = Arc<Vec<(ObjectId, Crl)>>;

enum DownloadError {
    Unavailable,
    NoCa,
    UnknownCa,
}

/// One encoding of a cached list. Lists can be large, so responses share them instead of copying.
struct SharedCrl {
    lists: Crls,
    index: usize,
    encoding: fn(&Crl) -> &[u8],
}

impl AsRef<[u8]> for SharedCrl {
    fn as_ref(&self) -> &[u8] {
        (self.encoding)(&self.lists[self.index].1)
    }
}

impl IntoResponse for DownloadError {
    fn into_response(self) -> Response {
        let (status, message) = match self {
            Self::Unavailable => {
                (StatusCode::SERVICE_UNAVAILABLE, "this node is unavailable: try another manager")
            }
            Self::NoCa => {
                (StatusCode::NOT_FOUND, "there is no workload CA yet: run 'coffer cert roots'")
            }
            Self::UnknownCa => {
                (StatusCode::NOT_FOUND, "expected ID.der, with an ID from 'coffer cert ca'")
            }
        };
        error_response(status, message)
    }
}

pub(super) fn router(daemon: &Arc<Daemon>) -> Router {
    Router::new()
        .route("/certs/ca.pem", get(roots))
        .route("/certs/crl.pem", get(all_crls))
        .route("/certs/crl/{file}", get(one_crl))
        .with_state(Arc::clone(daemon))
}

async fn roots(State(daemon): State<Arc<Daemon>>) -> Result<Response, DownloadError> {
    let manager = daemon.manager().map_err(|_| DownloadError::Unavailable)?;
    Ok(download(PEM, vec![manager.workload_roots().ok_or(DownloadError::NoCa)?.into()]))
}

async fn all_crls(State(daemon): State<Arc<Daemon>>) -> Result<Response, DownloadError> {
    let crls = crls(&daemon).await?;
    let to_pem =
        |index| SharedCrl { lists: Arc::clone(&crls), index, encoding: |crl| crl.pem.as_bytes() };
    Ok(download(PEM, (0..crls.len()).map(to_pem).map(Bytes::from_owner).collect()))
}

async fn one_crl(
    State(daemon): State<Arc<Daemon>>,
    Path(file): Path<String>,
) -> Result<Response, DownloadError> {
    let crls = crls(&daemon).await?;
    let index = crls.iter().position(|(id, _)| file == format!("{id}.der"));
    let der = SharedCrl {
        lists: crls,
        index: index.ok_or(DownloadError::UnknownCa)?,
        encoding: |crl| &crl.der,
    };
    Ok(download("application/pkix-crl", vec![Bytes::from_owner(der)]))
}

async fn crls(daemon: &Daemon) -> Result<Crls, DownloadError> {
    let manager = daemon.manager().map_err(|_| DownloadError::Unavailable)?;
    manager.workload_roots().ok_or(DownloadError::NoCa)?;
    manager.workload_crls().await.map_err(|error| {
        tracing::debug!(%error, "cannot sign the revocation lists");
        DownloadError::Unavailable
    })
}

fn download(content_type: &str, parts: Vec<Bytes>) -> Response {
    let length = parts.iter().map(Bytes::len).sum::<usize>().to_string();
    let headers =
        [(CONTENT_TYPE, content_type), (CONTENT_LENGTH, &length), (CACHE_CONTROL, "no-cache")];
    let body = Body::from_stream(stream::iter(parts.into_iter().map(Ok::<_, Infallible>)));
    (headers, body).into_response()
}
