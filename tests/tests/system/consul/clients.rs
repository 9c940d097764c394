//! Runs unmodified clients of Consul against Coffer. Their scripts are in `clients/`.

use std::fs;
use std::process::Command;

use coffer_tests::wait_until;
use coffer_tests::{Node, Run, binaries, cluster, consul_api, packages, programs};

use crate::access::people::Background;

mod discovery;

/// A shell with clients on its `PATH`, and a token in `CONSUL_HTTP_TOKEN`.
struct Shell<'a> {
    node: &'a Node,
    path: String,
    token: String,
}

impl Shell<'_> {
    fn command(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        let home = self.node.scratch().dir();
        let scripts = binaries::source_tree().join("tests/tests/system/consul/clients");
        shell.args(["-exc", script]).current_dir(home).env_clear();
        shell.env("HOME", home).env("PATH", &self.path).env("SCRIPTS", scripts);
        shell.env("CONSUL_HTTP_ADDR", consul_api::addr(self.node));
        shell.env("CONSUL_HTTP_TOKEN", &self.token);
        shell
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let Run { code, stdout, stderr } = Run::execute(&mut self.command(script), b"");
        assert_eq!(code, Some(0), "{stdout}{stderr}");
        stdout
    }

    /// Starts a program that writes its output to the file `log`.
    fn spawn(&self, line: &str) -> Background {
        let log =
            fs::File::options().create(true).append(true).open(self.node.scratch().path("log"));
        let log = log.unwrap();
        let mut command = self.command(&format!("exec {line}"));
        Background(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }

    fn log(&self) -> String {
        fs::read_to_string(self.node.scratch().path("log")).unwrap_or_default()
    }
}

impl Drop for Shell<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// Runs `test` as an admin of a new cluster.
fn with_client(name: &str, test: impl FnOnce(&Shell)) {
    let [node] = cluster::nodes();
    let path = programs::install(node.scratch(), &[name]);
    let _daemon = node.start_cluster();
    let token = consul_api::enable(&node).token().unwrap().to_owned();
    test(&Shell { node: &node, path, token });
}

#[test]
#[ignore = "needs Consul: run .ci/interop consul"]
fn consul_cli_manages_keys_and_services() {
    with_client("consul", |shell| {
        shell.run(r#". "$SCRIPTS/consul.sh""#);
        let _watch = shell.spawn("consul watch -type keyprefix -prefix shop/ cat");
        wait_until("the watch has started", || shell.log().contains("shop/color"));
        shell.run("consul kv put shop/shape round");
        wait_until("the watch reports the new key", || shell.log().contains("shop/shape"));
    });
}

#[test]
#[ignore = "needs py-consul: run .ci/interop consul"]
fn py_consul_passes_its_own_kv_suite() {
    let source = packages::python_source("py_consul", "1.8.0");
    with_client("py-consul", |shell| {
        // The deselected test needs sessions, which Coffer refuses.
        let output = shell.run(&format!(
            r#"cp '{}/tests/api/test_kv.py' "$SCRIPTS/conftest.py" .
            python3 -m pytest -q --tb=short -k 'not acquire_release' test_kv.py"#,
            source.display()
        ));
        assert!(output.contains("\n9 passed, 1 deselected"), "{output}");
    });
}
