//! Tests the warnings about notifications that do not reach the webhook.

use coffer_tests::cluster::nodes;
use coffer_tests::receiver::Receiver;

use super::{form_cluster, wait_for_warning, wait_until_cleared};

const FAILING: &str = "the webhook is failing";
const DROPPED: &str = "webhook notifications were dropped";

#[test]
#[ignore = "slow: run .ci/run"]
fn failing_webhook_and_dropped_notifications_are_reported() {
    // Having two managers is itself a warning, so there is a message to send.
    let nodes = nodes::<2>();
    let managers = form_cluster(&nodes, &[]);
    let receiver = Receiver::start();
    let watched = [&managers[0], &managers[1]];
    receiver.respond_with(Some(503));
    receiver.subscribe(&nodes[1]);
    wait_for_warning(FAILING, &watched);

    receiver.respond_with(Some(400));
    wait_for_warning(DROPPED, &watched);
    wait_until_cleared(FAILING, &watched);

    receiver.respond_with(Some(200));
    receiver.subscribe(&nodes[1]);
    wait_until_cleared(DROPPED, &watched);
    receiver.wait_for("warning.began", "two-managers");
}
