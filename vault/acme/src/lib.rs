//! Serves ACME (RFC 8555) at `/acme/` by translating between HTTP and `coffer.v1`.
//!
//! This crate keeps no state and does no authentication. It forwards each signed request
//! unchanged, and the manager verifies it.

mod problem;
mod resource;

use std::convert::Infallible;

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, LINK};
use axum::http::{HeaderName, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use coffer_proto::v1;
use coffer_proto::v1::acme_client::AcmeClient;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use problem::Problem;

/// The maximum size of a request body.
const BODY_BYTES_MAX: usize = 64 << 10;
const REPLAY_NONCE: HeaderName = HeaderName::from_static("replay-nonce");

/// A gRPC service that makes calls on behalf of one client.
pub type GrpcService = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// Serves a request for a path below `/acme/`. `origin` is the `https://HOST` that the client used,
/// or `None` if that is not one of this server's names.
pub async fn serve(calls: GrpcService, origin: Option<String>, request: Request) -> Response {
    let Some(base) = origin.map(|origin| origin + "/acme") else {
        let detail = "this server is not known by that name. An admin can add it: coffer cluster update --api-name NAME";
        return Problem::new("unauthorized", 403, detail).response("");
    };
    let mut client = AcmeClient::new(calls);
    let is_post = request.method() == Method::POST;
    let result = route(&mut client, &base, request).await;
    let mut response = result.unwrap_or_else(|problem| problem.response(&base));
    // A client needs a new nonce to retry after an error.
    if is_post
        && !response.headers().contains_key(REPLAY_NONCE)
        && let Ok(reply) = client.nonce(v1::AcmeNonceRequest {}).await
    {
        response = ([(REPLAY_NONCE, reply.into_inner().nonce)], response).into_response();
    }
    let index = format!("<{base}/directory>;rel=\"index\"");
    ([(LINK, index.as_str()), (CACHE_CONTROL, "no-store")], response).into_response()
}

/// Serves the resources that need no signature, and passes every other POST to the manager.
/// `base` is the URL of `/acme` as the client sees it.
#[expect(clippy::result_large_err, reason = "a response is as large as a problem")]
async fn route(
    client: &mut AcmeClient<GrpcService>,
    base: &str,
    request: Request,
) -> Result<Response, Problem> {
    let uri = request.uri().clone();
    let method = request.method().clone();
    let path = uri.path_and_query().and_then(|path| path.as_str().strip_prefix("/acme/"));
    let path = path.unwrap_or_default();

    let is_get = matches!(method, Method::GET | Method::HEAD);
    // The directory and nonces must also be available by POST-as-GET (RFC 8555, section 6.3).
    let is_get_or_post = is_get || method == Method::POST;

    match path.split_once('/').unwrap_or((path, "")) {
        ("directory", "") if is_get_or_post => Ok(resource::directory(base)),
        ("new-nonce", "") if is_get_or_post => {
            let nonce = client.nonce(v1::AcmeNonceRequest {}).await?.into_inner().nonce;
            // RFC 8555, section 7.2, prescribes these statuses.
            let status =
                if method == Method::HEAD { StatusCode::OK } else { StatusCode::NO_CONTENT };
            Ok((status, [(REPLAY_NONCE, nonce)]).into_response())
        }
        ("renewal-info", id) if is_get => {
            let request = v1::AcmeRenewalRequest { certificate_id: id.to_owned() };
            Ok(resource::renewal(client.renewal(request).await?.into_inner()))
        }
        _ if method == Method::POST => {
            let url = format!("{base}/{path}");
            let jws = read_jws(request).await?;
            let reply = client.submit(v1::AcmeRequest { url, jws }).await?.into_inner();
            let status = if reply.is_created { StatusCode::CREATED } else { StatusCode::OK };
            let body = reply.resource.map_or_default(|resource| resource::render(base, resource));
            Ok((status, [(REPLAY_NONCE, reply.nonce)], body).into_response())
        }
        _ => {
            let problem = Problem::malformed(StatusCode::METHOD_NOT_ALLOWED, "send a signed POST");
            Ok(([(ALLOW, "POST")], problem.response(base)).into_response())
        }
    }
}

#[expect(clippy::result_large_err, reason = "it is called once for each request")]
async fn read_jws(request: Request) -> Result<Vec<u8>, Problem> {
    if request.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "application/jose+json") {
        let detail = "expected Content-Type: application/jose+json";
        return Err(Problem::malformed(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    to_bytes(request.into_body(), BODY_BYTES_MAX).await.map(Vec::from).map_err(|_| {
        let detail = format!("the request is incomplete or exceeds {BODY_BYTES_MAX} bytes");
        Problem::malformed(StatusCode::PAYLOAD_TOO_LARGE, &detail)
    })
}
