//! Versions of Docker's API: what this swarm answers to, and what it and an engine behind it both do.

use hyper::StatusCode;
use serde_json::Value;

use crate::refused::Refused;

/// From 1.`oldest` to 1.`newest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) oldest: u32,
    pub(crate) newest: u32,
}

impl Versions {
    /// Those that this swarm answers to. Newer clients speak the newest.
    pub(crate) const OWN: Self = Self { oldest: 24, newest: 51 };

    /// Those of them that an engine answers to, too, by its `/version`. Nothing if it does not say.
    pub(crate) fn shared(engine: &Value) -> Option<Self> {
        let number = |name: &str| engine[name].as_str()?.strip_prefix("1.")?.parse::<u32>().ok();
        let Self { oldest, newest } = Self::OWN;
        let newest = number("ApiVersion")?.clamp(oldest, newest);
        let oldest = number("MinAPIVersion").unwrap_or(oldest).clamp(oldest, newest);
        Some(Self { oldest, newest })
    }

    /// Refuses a version that a path begins with.
    pub(crate) fn require(self, version: u32) -> Result<(), Refused> {
        let Self { oldest, newest } = self;
        let refused = |text: String| Err(Refused::new(StatusCode::BAD_REQUEST, text));
        if version > newest {
            return refused(format!(
                "client version 1.{version} is too new. Maximum supported API version is 1.{newest}"
            ));
        }
        if version < oldest {
            return refused(format!(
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
    fn an_engine_narrows_what_clients_may_speak_and_never_widens_it() {
        for (newest, oldest, expected) in [
            ("1.41", Some("1.12"), Some((24, 41))),
            ("1.52", Some("1.44"), Some((44, 51))),
            ("1.41", None, Some((24, 41))),
            // Nothing is shared: each half refuses by itself.
            ("1.18", Some("1.12"), Some((24, 24))),
            ("1.70", Some("1.60"), Some((51, 51))),
            ("2.0", None, None),
            ("", None, None),
        ] {
            let said = json!({ "ApiVersion": newest, "MinAPIVersion": oldest });
            let shared = Versions::shared(&said).map(|one| (one.oldest, one.newest));
            assert_eq!(shared, expected, "{newest}, {oldest:?}");
        }
    }
}
