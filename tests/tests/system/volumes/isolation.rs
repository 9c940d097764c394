//! Tests that one container costs no other team its restarts, its audit records or its memory.

use std::fs;

use super::*;

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn huge_labels_do_not_stop_other_restarts() {
    let engine = &Engine::for_test();
    let node = &node_for_engine(engine);
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    for volume in ["shop", "bank"] {
        run(node, &format!("volume create {volume} --secret pw"));
    }

    let labels = node.scratch().path("labels");
    let lines = (0..340).map(|number| format!("a{number}={}\n", "x".repeat(52 << 10)));
    fs::write(&labels, lines.collect::<String>()).unwrap();
    start_reader(engine, "shop", &format!("--label-file={}", labels.display()));
    start_reader(engine, "bank", "--label=coffer.on-rotation=restart --label=coffer.watch-for=0");

    write(node, "secret rotate pw -", "two");
    wait_until("the other team's container restarts", || {
        reads(engine, "bank").ends_with("started two")
    });
    wait_until("the status names the container", || {
        warning(node, "label or setting that Coffer ignores").is_some_and(|text| {
            text.contains("container shop") && text.contains("larger than 256 KiB")
        })
    });
}
