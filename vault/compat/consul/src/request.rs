//! Parses the method, query string and body of a request.

use std::time::Duration;

use axum::body::{Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use coffer_core::number::saturate;
use coffer_proto::v1::Blocking;
use tonic::metadata::MetadataValue;

use crate::failure::Failure;
use crate::{Channel, unsupported};

/// The maximum size of a request body, as in Consul.
const BODY_BYTES_MAX: usize = 512 << 10;
/// The maximum number of query parameters, which a waiting query keeps in memory.
const PARAMS_MAX: usize = 64;

/// A parsed request, and the channel for the calls that it needs.
pub(crate) struct ApiRequest {
    pub(crate) channel: Channel,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    query: Vec<(String, String)>,
}

impl ApiRequest {
    pub(crate) async fn read(channel: Channel, request: Request) -> Result<Self, Failure> {
        let (head, body) = request.into_parts();
        let query = head.uri.query().unwrap_or_default();
        if query.split('&').count() > PARAMS_MAX {
            return Err(Failure::invalid(format!("expected at most {PARAMS_MAX} parameters")));
        }
        let query = serde_urlencoded::from_str(query)
            .map_err(|_| Failure::invalid("cannot parse the query string"))?;
        let body = to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| {
            let message = format!("Request body too large, max size: {BODY_BYTES_MAX} bytes");
            Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message)
        })?;
        let request = Self { channel, method: head.method, body, query };
        unsupported::refuse_options(&request, &head.headers)?;
        Ok(request)
    }

    /// Returns whether a switch is present. As in Consul, its value does not matter.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.param(name).is_some()
    }

    /// Returns the first value of a parameter.
    pub(crate) fn param(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns every value of a parameter.
    pub(crate) fn params<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, Failure> {
        let invalid = |_| Failure::invalid(format!("Invalid {name}: expected an unsigned integer"));
        self.param(name).map(str::parse).transpose().map_err(invalid)
    }

    /// Parses `index` and `wait`. Returns `None` if the read does not wait.
    pub(crate) fn blocking(&self) -> Result<Option<Blocking>, Failure> {
        let wait = self.param("wait").filter(|text| !text.is_empty());
        let wait = wait.map_or(Some(Duration::ZERO), parse_duration).ok_or_else(|| {
            Failure::invalid("Invalid wait time: expected a duration with a unit, such as 30s")
        })?;
        let wait_ms = saturate::<u64>(wait.as_nanos().div_ceil(1_000_000));
        let index = if self.param("index") == Some("") { None } else { self.number("index")? };
        Ok(index.map(|index| Blocking { index, wait_ms }))
    }

    /// Wraps the message of a read call, with the consistency that the client asked for.
    pub(crate) fn read_call<T>(&self, message: T) -> tonic::Request<T> {
        let mut call = tonic::Request::new(message);
        if self.has("stale") {
            call.metadata_mut().insert("coffer-read", MetadataValue::from_static("stale"));
        }
        call
    }

    /// Fails with status 405 unless the request has this method.
    pub(crate) fn require(&self, method: &Method) -> Result<(), Failure> {
        if self.method == method { Ok(()) } else { Err(self.wrong_method()) }
    }

    pub(crate) fn wrong_method(&self) -> Failure {
        Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("method {} not allowed", self.method))
    }
}

/// Parses a duration in Go's format, such as `1m30s` or `1.5h`.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    // Consul has no unit for days.
    coffer_core::time::parse_duration(text)
        .filter(|_| !text.contains('d'))
        .map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit() {
        for (text, millis) in [("0", 0), ("1m30s", 90_000), ("1.5s", 1_500), ("300ms", 300)] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "1m5", "s", "-1s", "1d", "1e3s", "99999999999999999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
