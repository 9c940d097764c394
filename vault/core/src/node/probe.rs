//! Liveness and readiness probes. Each takes a node's state and returns the reasons that the probe
//! fails.

/// A node's state, as far as the probes are concerned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The node is not in a cluster.
    #[default]
    Outside,
    Locked,
    Manager(Serving),
}

/// The status of a serving manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Serving {
    /// How long the disk has been unresponsive, or `None` if it is responding.
    pub disk_hangs_ms: Option<u64>,
    pub has_leader: bool,
    /// Whether the manager has applied every change that was acknowledged before the probe.
    pub is_caught_up: bool,
}

/// Returns the problems that the node cannot recover from without a restart. Empty if it is
/// healthy.
pub fn unhealthy(standing: Standing) -> Vec<String> {
    match standing {
        Standing::Outside | Standing::Locked => Vec::new(),
        Standing::Manager(serving) => {
            let hangs = |ms| format!("the disk has not responded for {ms} ms");
            serving.disk_hangs_ms.map(hangs).into_iter().collect()
        }
    }
}

/// Returns the reasons that the node should not receive requests. Empty if it is ready.
pub fn unready(standing: Standing) -> Vec<String> {
    let mut reasons = unhealthy(standing);
    match standing {
        Standing::Outside => {
            reasons.push("this node is not in a cluster: run coffer swarm init or coffer swarm join".to_owned());
        }
        Standing::Locked => reasons.push("this manager is locked: coffer swarm unlock".to_owned()),
        Standing::Manager(Serving { has_leader: false, .. }) => {
            reasons.push("no leader is known".to_owned());
        }
        Standing::Manager(Serving { is_caught_up: false, .. }) => {
            reasons.push(
                "a read timed out: this manager has not caught up, or the leader lost its majority"
                    .to_owned(),
            );
        }
        Standing::Manager(_) => {}
    }
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_reflect_the_nodes_state() {
        let fine = Serving { disk_hangs_ms: None, has_leader: true, is_caught_up: true };
        let nobody = Serving { has_leader: false, is_caught_up: false, ..fine };
        for (standing, is_healthy, unready_by) in [
            (Standing::Manager(fine), true, None),
            (Standing::Locked, true, Some("locked")),
            (Standing::Outside, true, Some("not in a cluster")),
            (Standing::Manager(nobody), true, Some("no leader")),
            (Standing::Manager(Serving { is_caught_up: false, ..fine }), true, Some("caught up")),
            (
                Standing::Manager(Serving { disk_hangs_ms: Some(1_200), ..fine }),
                false,
                Some("1200 ms"),
            ),
        ] {
            assert_eq!(unhealthy(standing).is_empty(), is_healthy, "{standing:?}");
            let reasons = unready(standing);
            match unready_by {
                None => assert_eq!(reasons, Vec::<String>::new()),
                Some(text) => {
                    assert!(reasons.len() == 1 && reasons[0].contains(text), "{reasons:?}");
                }
            }
        }
    }
}
