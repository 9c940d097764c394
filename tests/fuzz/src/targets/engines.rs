//! The fuzz targets for what Docker, Podman and systemd say about their containers and units.

use std::hint::black_box;

use coffer_agent::volumes::units::parse_states;
use coffer_core::restarts::Condition;
use coffer_core::restarts::docker::DRIVER;
use coffer_core::service::container_name::{ContainerName, Owner};
use coffer_core::service::volume::OnRotation;
use coffer_core::time::Timestamp;
use coffer_runner::{EngineKind, InspectedContainer, Pruner, filter_holders, parse_stop_requests};
use serde_json::Value;

/// The size from which a container's property is dropped.
const PROPERTY_BYTES_MAX: usize = 256 << 10;

/// Fuzzes Docker's and Podman's lists of containers, inspections and events.
pub fn engine_reply(data: &[u8]) {
    if data.len() <= PROPERTY_BYTES_MAX {
        assert_eq!(prune(data), data);
    }
    check_oversized(data);
    check_listing(data);
    check_inspection(data);

    // A stream of events that is cut off must not invent a request.
    let requests = parse_stop_requests(data);
    let earlier = parse_stop_requests(&data[..data.len() / 2]);
    assert!(earlier.keys().all(|id| requests.contains_key(id)));
}

fn prune(json: &[u8]) -> Vec<u8> {
    let mut pruner = Pruner::default();
    json.chunks(7).for_each(|chunk| pruner.push(chunk));
    pruner.output
}

/// Makes the first string with a `~` oversized, and checks that only its property is dropped.
fn check_oversized(data: &[u8]) {
    let Ok(reply) = serde_json::from_slice::<Value>(data) else { return };
    let json = reply.to_string().replacen('~', &"~".repeat(PROPERTY_BYTES_MAX), 1);
    let Ok(whole) = serde_json::from_str::<Value>(&json) else { return };
    let pruned: Value = serde_json::from_slice(&prune(json.as_bytes())).expect("it should be JSON");

    let [whole, pruned] = [&whole, &pruned]
        .map(|reply| reply.as_array().map_or(std::slice::from_ref(reply), Vec::as_slice));
    assert_eq!(whole.len(), pruned.len());
    for (container, pruned) in whole.iter().zip(pruned) {
        for (name, value) in container.as_object().into_iter().flatten() {
            if pruned[name] != *value {
                assert!(name != "Mounts" && value.to_string().len() > PROPERTY_BYTES_MAX, "{name}");
            }
        }
    }
}

/// Checks that no name lets a container pose as another engine's, or as a unit's.
fn check_listing(data: &[u8]) {
    for (engine, owner) in
        [(EngineKind::Docker, Owner::Docker), (EngineKind::Podman, Owner::Podman)]
    {
        let Ok(containers) = serde_json::from_slice(data) else { return };
        for holder in filter_holders(engine, containers, DRIVER) {
            assert_eq!(ContainerName::parse(&holder.name).owner, owner);
            assert!(!holder.volumes.is_empty());
        }
    }
}

/// Checks that Podman's own states are translated, and that only a running container is up.
fn check_inspection(data: &[u8]) {
    let parse = || serde_json::from_slice::<InspectedContainer>(data);
    let (Ok(docker), Ok(podman)) = (parse(), parse()) else { return };
    let podman = podman.translate_from_podman();
    assert!(!["stopping", "stopped", "initialized"].contains(&podman.state.status.as_str()));

    for details in [docker, podman] {
        black_box((details.last_probe(), details.has_own_init(), details.settings().count()));
        for killed_at in [None, Some(Timestamp::from_nanos(u64::MAX))] {
            let facts = details.facts(killed_at, false);
            let is_running = facts.status == "running" && !facts.was_killed;
            assert!(facts.condition() != Condition::Up || is_running, "{facts:?}");
        }
    }
}

/// Fuzzes the output of `systemctl show`, in which a unit's author chooses the environment.
pub fn systemctl_show(data: &[u8]) {
    const NEIGHBOR: &str = "Id=b.service\nActiveState=active\nInvocationID=1";
    let text = String::from_utf8_lossy(data);
    let parse = |output: &str| parse_states(vec!["a".to_owned(), "b".to_owned()], output);

    for unit in parse(&text).iter().flat_map(|units| units.values()) {
        let has_opted_in = text.contains("COFFER_ON_ROTATION=restart");
        assert!(unit.settings.on_rotation != OnRotation::Restart || has_opted_in);
    }

    // Nothing in one unit's block may change another unit, or hide a shutdown.
    let block = text.split("\n\n").next().unwrap_or_default();
    let units = parse(&format!("{block}\n\n{NEIGHBOR}\n\nJob=\n")).expect("there is no shutdown");
    let neighbor = &units["b"];
    assert_eq!((neighbor.condition, &*neighbor.invocation), (Condition::Up, "1"));
    assert!(neighbor.settings.on_rotation != OnRotation::Restart);
    assert!(parse(&format!("{text}\n\nJob=7\n")).is_err());

    // Restarting a one-shot unit would repeat its work.
    let units = parse(&format!("{}\nType=oneshot\n\nJob=\n", block.trim_end()));
    let unit = &units.expect("there is no shutdown")["a"];
    assert!(unit.settings.on_rotation != OnRotation::Restart && unit.lasting_pid.is_none());
}
