//! Checks that symlinks in the host's `/run` cannot redirect a task's secrets.

use std::fs;
use std::path::Path;
use std::process::Command;

use coffer_tests::node::clean_command;
use coffer_tests::{Daemon, Node, needs};

/// Wraps a command in a new mount namespace, where the `layout` script first populates `/run`.
fn with_run_layout(layout: &str, command: &Command) -> Command {
    let mut unshare = clean_command(Path::new("unshare"));
    let script = format!("set -e; mount -t tmpfs tmpfs /run; {layout}; exec \"$0\" \"$@\"");
    unshare.args(["--mount", "--propagation", "private", "sh", "-c", &script]);
    unshare.arg(command.get_program()).args(command.get_args());
    unshare
}

// Covers case 4 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn host_symlinks_do_not_redirect_secrets() {
    needs::root();
    let node = Node::for_test();
    let victim = node.scratch().path("victim");
    fs::create_dir(&victim).unwrap();
    fs::write(victim.join("pw"), "as it was").unwrap();
    let target = victim.display();
    for (index, layout) in [
        format!("ln -s {target} /run/secrets"),
        format!("mkdir /run/secrets; ln -s {target}/pw /run/secrets/pw"),
        "ln -s /run/secrets /run/secrets".to_owned(),
        "touch /run/secrets".to_owned(),
    ]
    .into_iter()
    .enumerate()
    {
        let daemon = Daemon::start(&node, with_run_layout(&layout, &node.cofferd()));
        if index == 0 {
            node.coffer(&["cluster", "init"]).assert_ok();
            node.create_secret("pw", b"the value");
        }
        let name = format!("web-{index}");
        let script =
            "stat -c %F /run/secrets /run/secrets/pw; cat /run/secrets/pw; echo; sleep 100";
        node.create_service(&name, &["pw"], script);
        let (out, _) = node.wait_for_logs(&name, "the value");
        assert!(out.contains("directory") && out.contains("regular file"), "{layout}: {out}");
        node.coffer(&["service", "rm", &name]).assert_ok();
        assert_eq!(fs::read_to_string(victim.join("pw")).unwrap(), "as it was", "{layout}");
        assert_eq!(fs::read_dir(&victim).unwrap().count(), 1, "{layout}");
        daemon.stop();
    }
}
