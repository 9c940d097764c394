//! Runs Coffer among the programs of a company's network: load balancers, proxies, schedulers and
//! monitoring. Each of them has a simulated host, so their default ports are free.

mod balancers;
mod monitoring;
mod proxy;
mod schedulers;
mod simulated;
mod tls;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use coffer_tests::hosts::{Hosts, command_on};
use coffer_tests::{Node, Run, Scratch, needs, programs};
use serde_json::Value;

use crate::access::people::{Background, as_root, with_api_port, words};

const CLIENT: usize = 0;
/// The host of the third-party server that is under test.
const SERVER: usize = 1;
const ATTACKER: usize = 2;
const FIRST_MANAGER: usize = 3;

/// The path of the secret `prod/db` in Vault's API.
const SECRET_PATH: &str = "/v1/prod/data/db";

/// Simulated hosts that share a working directory and a set of programs.
struct Network {
    hosts: Hosts,
    scratch: Scratch,
    path: String,
}

impl Network {
    fn new(managers: usize, program_names: &[&str]) -> Self {
        needs::programs(&["curl"]);
        let scratch = Scratch::new();
        let path = programs::install(&scratch, program_names);
        Self { hosts: Hosts::for_test(FIRST_MANAGER + managers), scratch, path }
    }

    fn manager(&self, index: usize) -> Node {
        with_api_port(Node::for_test().on_host(&self.hosts, FIRST_MANAGER + index))
    }

    /// Creates the secret `prod/db`, waits for the API port's CA, and saves it as `api.pem`.
    fn prepare(&self, manager: &Node) {
        manager.create_secret("prod/db", b"hunter2");
        self.write("api.pem", &as_root(manager, "cluster api --ca"));
    }

    fn write(&self, name: &str, text: &str) {
        self.scratch.file(name, text.as_bytes());
    }

    /// Returns a file's contents, or nothing if it does not exist yet.
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.scratch.path(name)).unwrap_or_default()
    }

    fn command(&self, host: usize, script: &str) -> Command {
        let mut shell = command_on(&self.hosts.host(host), Path::new("sh"));
        shell.args(["-ec", script]).current_dir(self.scratch.dir()).env_clear();
        shell.env("HOME", self.scratch.dir()).env("TMPDIR", self.scratch.dir());
        shell.env("PATH", &self.path);
        shell
    }

    fn run(&self, host: usize, script: &str) -> Run {
        Run::execute(&mut self.command(host, script), b"")
    }

    /// Starts a program that writes its output to the file `log`. It gets a process namespace, so
    /// that its children end with it.
    fn spawn(&self, host: usize, line: &str) -> Background {
        let log = File::options().create(true).append(true).open(self.scratch.path("log")).unwrap();
        let mut command =
            self.command(host, &format!("exec unshare --pid --kill-child --mount-proc {line}"));
        Background(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }

    /// Sends a request with a token, and returns the status. That is 0 if there was no response.
    fn http_status(&self, host: usize, token: &str, curl_args: &str) -> u16 {
        let curl = "curl -s -m 60 -o /dev/null -w '%{http_code}' --cacert api.pem";
        let line = format!("{curl} -H 'Authorization: Bearer {token}' {curl_args}");
        self.run(host, &line).stdout.parse().unwrap()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.read("log"));
        }
    }
}

/// Creates a token that can read `prod/*`, with extra `flags`.
#[track_caller]
fn create_reader_token(manager: &Node, identity: &str, flags: &str) -> String {
    let line = format!("access token create -q {identity} --role reader --names prod/* {flags}");
    let run = manager.coffer(&words(&line));
    assert_eq!(run.code, Some(0), "{run:?}");
    run.stdout.trim().to_owned()
}

/// Returns one manager's own audit records of an identity.
fn audit_records(manager: &Node, identity: &str) -> Vec<Value> {
    let lines = as_root(manager, "audit tail -n 1000 --format json");
    let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    records.filter(|record| record["Identity"] == identity).collect()
}
