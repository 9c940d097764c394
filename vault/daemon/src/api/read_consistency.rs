//! The read consistency that a read call can request in its metadata. The gate validates it before
//! any handler runs.

use coffer_core::access::Call;
use coffer_raft::Freshness;
use tonic::codegen::http::HeaderMap;
use tonic::{Request, Status};

use super::blocking::can_block;

/// The name of the header. Its value is either `stale` or a log index that the response must
/// reflect.
const HEADER: &str = "coffer-read";
const STALE: &str = "stale";

/// Parses the `coffer-read` header. If the call does not support the header, it is rejected, so
/// that the header is never silently ignored.
pub(super) fn read(call: Call, headers: &HeaderMap) -> Result<Freshness, Status> {
    let Some(value) = headers.get(HEADER) else { return Ok(Freshness::Newest) };
    if !allows_stale(call) && !can_block(call) {
        return Err(Status::invalid_argument(
            "coffer-read: this call always uses the latest state",
        ));
    }
    let freshness = value.to_str().ok().and_then(|text| match text {
        STALE => Some(Freshness::Own),
        // Check for digits first, because `parse` would also accept a sign.
        digits if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            digits.parse().ok().map(Freshness::AtLeast)
        }
        _ => None,
    });
    freshness
        .ok_or_else(|| Status::invalid_argument("coffer-read: expected \"stale\" or a log index"))
}

/// Returns the freshness that the gate attached to the request.
pub(super) fn requested_freshness<T>(request: &Request<T>) -> Freshness {
    request.extensions().get().copied().unwrap_or_default()
}

/// Returns whether a call allows stale reads. Only list and inspect calls do, plus the call that
/// returns the unlock key. Operators need that key most when a majority of managers are locked.
fn allows_stale(call: Call) -> bool {
    matches!(
        call,
        Call::NodesList
            | Call::NodesInspect
            | Call::SecretsList
            | Call::SecretsListDeleted
            | Call::SecretsInspect
            | Call::ConfigsList
            | Call::ConfigsInspect
            | Call::ServicesList
            | Call::ServicesInspect
            | Call::ServicesTasks
            | Call::VolumesList
            | Call::VolumesInspect
            | Call::ClusterUnlockKey
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(call: Call, value: &str) -> Result<Freshness, tonic::Code> {
        let mut headers = HeaderMap::new();
        headers.insert(HEADER, value.parse().expect("visible"));
        super::read(call, &headers).map_err(|status| status.code())
    }

    #[test]
    fn only_read_calls_accept_a_freshness_header() {
        assert_eq!(super::read(Call::SecretsList, &HeaderMap::new()).ok(), Some(Freshness::Newest));
        assert_eq!(read(Call::SecretsList, "stale"), Ok(Freshness::Own));
        assert_eq!(
            read(Call::SecretsList, "18446744073709551615"),
            Ok(Freshness::AtLeast(u64::MAX))
        );
        for invalid in ["", "+1", "-1", "Stale", "1 ", "18446744073709551616"] {
            assert_eq!(
                read(Call::SecretsList, invalid),
                Err(tonic::Code::InvalidArgument),
                "{invalid:?}"
            );
        }
        for call in [Call::SecretsRotate, Call::ClusterJoinTokens, Call::RaftVote] {
            assert_eq!(read(call, "stale"), Err(tonic::Code::InvalidArgument));
        }
    }
}
