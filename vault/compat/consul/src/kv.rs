//! Serves `/v1/kv`.

use axum::response::Response;

use crate::failure::Failure;
use crate::request::ApiRequest;

pub(crate) async fn serve(_request: ApiRequest, _path: &str) -> Result<Response, Failure> {
    Err(Failure::unknown_path())
}
