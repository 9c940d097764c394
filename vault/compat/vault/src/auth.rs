//! Logins and tokens: `auth/*` and `sys/auth`.

use axum::response::Response;

use crate::failure::Failure;
use crate::request::ApiRequest;

/// Serves a decoded path such as `auth/token/lookup-self` or `sys/auth`.
pub(crate) async fn serve(_request: ApiRequest, _path: &str) -> Result<Response, Failure> {
    Err(Failure::unsupported("this auth method", "use a token from `coffer access token create`"))
}
