//! Liveness and readiness probes. Each takes a node's state and returns the reasons that the probe
//! fails.

/// The part of a node's state that the probes check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProbeState {
    /// The node is not in a cluster.
    #[default]
    NoCluster,
    Locked,
    Manager(ServingStatus),
}

/// The status of a serving manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServingStatus {
    /// How long the disk has been unresponsive, or `None` if it is responding.
    pub disk_stalled_ms: Option<u64>,
    pub has_leader: bool,
    /// Whether the manager has applied every change that was acknowledged before the probe.
    pub is_caught_up: bool,
}

/// Returns the problems that the node cannot recover from without a restart. Empty if it is
/// healthy.
pub fn liveness_problems(state: ProbeState) -> Vec<String> {
    match state {
        ProbeState::NoCluster | ProbeState::Locked => Vec::new(),
        ProbeState::Manager(serving) => {
            let to_message = |ms| format!("the disk has not responded for {ms} ms");
            serving.disk_stalled_ms.map(to_message).into_iter().collect()
        }
    }
}

/// Returns the reasons that the node should not receive requests. Empty if it is ready.
pub fn readiness_problems(state: ProbeState) -> Vec<String> {
    let mut reasons = liveness_problems(state);
    let reason = match state {
        ProbeState::NoCluster => {
            "this node is not in a cluster: run coffer cluster init or coffer cluster join"
        }
        ProbeState::Locked => "this manager is locked: coffer cluster unlock",
        ProbeState::Manager(status) if !status.has_leader => "no leader is known",
        ProbeState::Manager(status) if !status.is_caught_up => {
            "a read timed out: this manager has not caught up, or the leader lost its majority"
        }
        ProbeState::Manager(_) => return reasons,
    };
    reasons.push(reason.to_owned());
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_reflect_the_nodes_state() {
        let healthy = ServingStatus { disk_stalled_ms: None, has_leader: true, is_caught_up: true };
        let leaderless = ServingStatus { has_leader: false, is_caught_up: false, ..healthy };
        for (state, is_healthy, expected_reason) in [
            (ProbeState::Manager(healthy), true, None),
            (ProbeState::Locked, true, Some("locked")),
            (ProbeState::NoCluster, true, Some("not in a cluster")),
            (ProbeState::Manager(leaderless), true, Some("no leader")),
            (
                ProbeState::Manager(ServingStatus { is_caught_up: false, ..healthy }),
                true,
                Some("caught up"),
            ),
            (
                ProbeState::Manager(ServingStatus { disk_stalled_ms: Some(1_200), ..healthy }),
                false,
                Some("1200 ms"),
            ),
        ] {
            assert_eq!(liveness_problems(state).is_empty(), is_healthy, "{state:?}");
            let reasons = readiness_problems(state);
            match expected_reason {
                None => assert_eq!(reasons, Vec::<String>::new()),
                Some(text) => {
                    assert!(reasons.len() == 1 && reasons[0].contains(text), "{reasons:?}");
                }
            }
        }
    }
}
