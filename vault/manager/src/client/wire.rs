//! Conversions for durations, line counts, ports and object kinds in the node protocol and the API.

use coffer_core::number::saturate;
use coffer_core::service::{Keyword, Port, Protocol};
use coffer_core::state::command::ObjectKind;
use coffer_proto::{swarmkit, v1};

/// Converts a protocol duration to nanoseconds.
pub fn period_to_nanos(time: Option<swarmkit::Period>) -> u64 {
    let swarmkit::Period { seconds, nanos } = time.unwrap_or_default();
    let secs = u64::try_from(seconds).unwrap_or(0);
    let nanos = u64::try_from(nanos).unwrap_or(0);
    secs.saturating_mul(1_000_000_000).saturating_add(nanos)
}

/// Converts nanoseconds to a protocol duration.
pub fn nanos_to_period(nanos: u64) -> swarmkit::Period {
    let seconds = saturate::<i64>(nanos / 1_000_000_000);
    let nanos = i32::try_from(nanos % 1_000_000_000).unwrap_or(0);
    swarmkit::Period { seconds, nanos }
}

/// Encodes a line count as Swarm does: 0 means all lines and -1 means none.
pub fn encode_tail(tail: Option<u32>) -> i64 {
    tail.map_or(0, |lines| -1 - i64::from(lines))
}

pub fn decode_tail(tail: i64) -> Option<u32> {
    let lines = tail.checked_neg()?.checked_sub(1)?;
    u32::try_from(lines).ok()
}

/// Encodes a port as a Swarm host-mode port.
pub fn encode_port(port: Port) -> swarmkit::PortConfig {
    const HOST_MODE: i32 = 1;
    swarmkit::PortConfig {
        protocol: saturate(port.protocol.number()),
        target_port: port.target.into(),
        published_port: port.published.into(),
        publish_mode: HOST_MODE,
    }
}

/// Decodes a port, or returns `None` if it is invalid.
pub fn decode_port(port: &swarmkit::PortConfig) -> Option<Port> {
    Some(Port {
        protocol: Protocol::from_number(port.protocol.try_into().ok()?)?,
        target: port.target_port.try_into().ok()?,
        published: port.published_port.try_into().ok()?,
        is_mesh: false,
    })
}

pub fn encode_object_kind(kind: ObjectKind) -> v1::ObjectKind {
    match kind {
        ObjectKind::Secret => v1::ObjectKind::Secret,
        ObjectKind::Config => v1::ObjectKind::Config,
        ObjectKind::Service => v1::ObjectKind::Service,
        ObjectKind::Volume => v1::ObjectKind::Volume,
        ObjectKind::Node => v1::ObjectKind::Node,
        ObjectKind::Cluster => v1::ObjectKind::Swarm,
        ObjectKind::Token => v1::ObjectKind::Token,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_is_encoded_as_in_swarm() {
        for (tail, wire) in [(None, 0), (Some(0), -1), (Some(10), -11)] {
            assert_eq!(encode_tail(tail), wire);
            assert_eq!(decode_tail(wire), tail);
        }
        assert_eq!(decode_tail(5), None);
        assert_eq!(decode_tail(i64::MIN), None);
    }
}
