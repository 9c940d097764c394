//! Tests the warnings for unhealthy services. A shifted clock skips their one-minute grace period.

use coffer_tests::{faketime, wait_until};

use super::{form_cluster, wait_for_warning, wait_until_cleared};

const CRASHING: &str = "tasks of these services keep failing";
const SHORT: &str = "these services have had too few running tasks";

#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn crashing_and_underreplicated_services_are_reported() {
    let nodes = faketime::nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let watched = [&managers[0], &managers[1], &managers[2]];
    let coffer = |line: &str| nodes[0].coffer(&line.split(' ').collect::<Vec<_>>()).assert_ok();
    coffer("service create -d --name steady -- sleep 1000");
    coffer("service create -d --name once --restart-condition none -- false");
    coffer("service create -d --name nowhere --constraint node.labels.tier==none -- sleep 1000");
    coffer("service create -d --name crashes --restart-delay 500ms -- false");
    let names = |text: &str| {
        let warnings = managers[1].warnings();
        let (message, _) = warnings.iter().find(|(message, _)| message.starts_with(text))?;
        Some(message.rsplit_once(": ")?.1.to_owned())
    };
    wait_for_warning(CRASHING, &watched);
    assert_eq!(names(CRASHING).as_deref(), Some("crashes"));
    assert!(!nodes[2].coffer(&["status"]).stdout.contains("Healthy"));
    coffer("service rm crashes");
    wait_until_cleared(CRASHING, &watched);

    nodes.iter().for_each(|node| faketime::step(node, 70));
    wait_for_warning(SHORT, &watched);
    wait_until("only the unschedulable service is listed", || {
        names(SHORT).as_deref() == Some("nowhere")
    });
    coffer("service update -d --constraint-rm node.labels.tier==none nowhere");
    wait_until_cleared(SHORT, &watched);
}
