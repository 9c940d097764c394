//! The Docker API versions that this server supports, and their overlap with the local engine's.

use hyper::StatusCode;
use serde_json::Value;

use crate::http_error::HttpError;

/// A range of API versions, from 1.`oldest` to 1.`newest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) oldest: u32,
    pub(crate) newest: u32,
}

impl Versions {
    /// The versions that this server supports. Newer clients fall back to the newest of them.
    pub(crate) const SUPPORTED: Self = Self { oldest: 24, newest: 51 };

    /// Returns the versions that both this server and the engine support, given the engine's
    /// `/version` response. Returns `None` if the response has no valid version.
    pub(crate) fn shared(engine: &Value) -> Option<Self> {
        let number = |name: &str| engine[name].as_str()?.strip_prefix("1.")?.parse::<u32>().ok();
        let Self { oldest, newest } = Self::SUPPORTED;
        let newest = number("ApiVersion")?.clamp(oldest, newest);
        let oldest = number("MinAPIVersion").unwrap_or(oldest).clamp(oldest, newest);
        Some(Self { oldest, newest })
    }

    /// Rejects a requested API version that is outside this range.
    pub(crate) fn require(self, version: u32) -> Result<(), HttpError> {
        let Self { oldest, newest } = self;
        let reject = |text: String| Err(HttpError::new(StatusCode::BAD_REQUEST, text));
        if version > newest {
            return reject(format!(
                "client version 1.{version} is too new. Maximum supported API version is 1.{newest}"
            ));
        }
        if version < oldest {
            return reject(format!(
                "client version 1.{version} is too old. Minimum supported API version is 1.{oldest}, \
                 please upgrade your client to a newer version"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn engine_can_only_narrow_the_version_range() {
        for (newest, oldest, expected) in [
            ("1.41", Some("1.12"), Some((24, 41))),
            ("1.52", Some("1.44"), Some((44, 51))),
            ("1.41", None, Some((24, 41))),
            // If the ranges do not overlap, use our nearest version and let the engine reject the
            // requests that it does not support.
            ("1.18", Some("1.12"), Some((24, 24))),
            ("1.70", Some("1.60"), Some((51, 51))),
            ("2.0", None, None),
            ("", None, None),
        ] {
            let response = json!({ "ApiVersion": newest, "MinAPIVersion": oldest });
            let shared = Versions::shared(&response).map(|range| (range.oldest, range.newest));
            assert_eq!(shared, expected, "{newest}, {oldest:?}");
        }
    }
}
