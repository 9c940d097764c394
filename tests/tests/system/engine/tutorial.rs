//! Runs every line of the tutorial as written, once with `coffer` and once with Docker's client.

use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::process::Command;

use coffer_storage::disk_key::{self, DiskKey, DiskKeyError};
use coffer_tests::engine::Engine;
use coffer_tests::hosts::Hosts;
use coffer_tests::{Daemon, Node, Run, binaries, wait_until};

/// The subcommands that Docker lacks. Other Coffer-only lines end with `COFFER_ONLY_MARKER`.
const COFFER_ONLY_COMMANDS: &[&str] = &["secret rotate", "secret rollback"];
const COFFER_ONLY_MARKER: &str = " # coffer only";

/// One command and its expected output.
#[derive(Debug, Default)]
pub(crate) struct TutorialCommand {
    pub(super) host: usize,
    pub(crate) line: String,
    pub(crate) expected: Vec<String>,
}

/// Parses the fenced lines that start with a host prompt. Also returns the YAML file listing.
pub(crate) fn parse_guide(text: &str) -> (Vec<TutorialCommand>, String) {
    let mut commands = Vec::<TutorialCommand>::new();
    let mut stack = String::new();
    for (index, block) in text.split("```").enumerate().filter(|(index, _)| index % 2 == 1) {
        if let Some(yaml) = block.strip_prefix("yaml\n") {
            yaml.clone_into(&mut stack);
            continue;
        }
        for line in block.trim().lines() {
            let prompt = line.strip_prefix("host-").and_then(|rest| rest.split_once("$ "));
            match (prompt, commands.last_mut()) {
                (Some((host, line)), _) => commands.push(TutorialCommand {
                    host: host.parse().expect("hosts have numbers"),
                    line: line.to_owned(),
                    expected: Vec::new(),
                }),
                (None, Some(last)) => last.expected.push(line.to_owned()),
                (None, None) => panic!("block {index} starts with output instead of a command"),
            }
        }
    }
    (commands, stack)
}

/// Returns whether an output line matches the expected one, in which `...` is a wildcard.
fn line_matches(output: &str, expected: &str) -> bool {
    let parts: Vec<&str> = expected.split("...").collect();
    let [first, middle @ .., last] = &parts[..] else { return output.trim_end() == expected };
    let Some(mut rest) = output.strip_prefix(first) else { return false };
    for part in middle {
        let Some(offset) = rest.find(part) else { return false };
        rest = &rest[offset + part.len()..];
    }
    rest.trim_end().ends_with(last)
}

pub(crate) fn output_matches(run: &Run, expected: &[String]) -> bool {
    let output = format!("{}{}", run.stdout, run.stderr);
    // Accept any order, because lists are sorted by hostname and all test hosts have the same one.
    let mut lines: Vec<&str> = output.lines().collect();
    expected.iter().all(|expected| {
        let position = lines.iter().position(|line| line_matches(line, expected));
        position.map(|index| lines.remove(index)).is_some()
    })
}

/// The most recent output, which is printed if the test fails.
#[derive(Default)]
struct LastOutput(RefCell<String>);

impl Drop for LastOutput {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0.borrow());
        }
    }
}

struct Shell<'a> {
    nodes: &'a [Node],
    hosts: &'a Hosts,
    dir: &'a Path,
    client: &'a Path,
    is_docker: bool,
}

impl Shell<'_> {
    /// Adapts a command to this test. It substitutes the addresses, and uses node IDs because all
    /// hosts share one name.
    fn adapt_command(&self, command: &TutorialCommand) -> String {
        let mut line = command.line.trim_end_matches(COFFER_ONLY_MARKER).to_owned();
        for index in 0..self.nodes.len() {
            line = line.replace(&format!("10.0.0.{}", index + 1), &self.hosts.address(index));
            let name = format!(" host-{}", index + 1);
            if line.contains(&name) {
                let json = self.nodes[index].coffer(&["status", "--format", "json"]).stdout;
                let status: serde_json::Value = serde_json::from_str(&json).unwrap();
                line = line.replace(&name, &format!(" {}", status["NodeID"].as_str().unwrap()));
            }
        }
        let is_coffer_only = COFFER_ONLY_COMMANDS.iter().any(|words| line.contains(words));
        if self.is_docker && !is_coffer_only {
            line = line.replace("coffer cluster ", "docker swarm ").replace("coffer ", "docker ");
        }
        line
    }

    /// Returns a command's expected output. Docker's client calls the cluster a swarm.
    fn expected_output(&self, command: &TutorialCommand) -> Vec<String> {
        if self.is_docker && command.expected == ["this manager is locked: ..."] {
            return vec![
                "...Swarm is encrypted and needs to be unlocked before it can be used...".into(),
            ];
        }

        let is_reworded = ["coffer cluster ", "coffer node promote "]
            .iter()
            .any(|start| command.line.starts_with(start));
        if !(self.is_docker && is_reworded) {
            return command.expected.clone();
        }
        let reword = |line: &String| line.replace("cluster", "swarm").replace("Cluster", "Swarm");
        command.expected.iter().map(reword).collect()
    }

    fn run(&self, command: &TutorialCommand) -> Run {
        let socket = format!("unix://{}", self.nodes[command.host - 1].socket().display());
        let mut shell = Command::new("sh");
        shell.args(["-c", &self.adapt_command(command)]).current_dir(self.dir).env_clear();
        let coffer = binaries::coffer();
        let path = [coffer.parent().unwrap(), self.client.parent().unwrap()];
        let path = path.map(|dir| dir.display().to_string()).join(":");
        shell.env("PATH", format!("{path}:/usr/bin:/bin")).env("DOCKER_CONFIG", self.dir);
        shell.env("COFFER_HOST", &socket).env("DOCKER_HOST", &socket);
        Run::execute(&mut shell, self.prompt_input(command).as_bytes())
    }

    /// Returns the input that the reader would paste at the command's prompt.
    fn prompt_input(&self, command: &TutorialCommand) -> String {
        if !command.line.ends_with("cluster unlock") {
            return String::new();
        }
        self.nodes[0].coffer(&["cluster", "unlock-key", "-q"]).stdout
    }

    /// Lists the state of all tasks.
    fn tasks(&self) -> String {
        let ids = self.nodes[0].coffer(&["node", "ls", "-q"]).stdout;
        let ids: Vec<&str> = ids.lines().collect();
        self.nodes[0].coffer(&[&["node", "ps", "--no-trunc"][..], &ids].concat()).stdout
    }

    fn poll_until_match(&self, command: &TutorialCommand) {
        let last = LastOutput::default();
        wait_until(&format!("{command:?}"), || {
            let run = self.run(command);
            *last.0.borrow_mut() = format!("{run:?}\n{}", self.tasks());
            output_matches(&run, &self.expected_output(command))
        });
    }

    /// Runs a command and checks its output. Read-only commands are retried until the output
    /// matches.
    fn check(&self, command: &TutorialCommand) {
        let read_only = [" ls", " logs", " inspect"];
        if read_only.iter().any(|verb| command.line.contains(verb)) {
            return self.poll_until_match(command);
        }
        let run = self.run(command);
        assert!(
            run.code == Some(0) && output_matches(&run, &self.expected_output(command)),
            "{command:?}: {run:?}"
        );
    }
}

fn is_locked(node: &Node) -> bool {
    let file = fs::read(node.state_dir().join("cluster").join(disk_key::NAME)).unwrap_or_default();
    matches!(DiskKey::parse(&file), Err(DiskKeyError::Locked))
}

fn run_tutorial(is_docker: bool) {
    let engine = Engine::for_test();
    engine.image();
    let response = engine.call("POST", "/images/box:1/tag?repo=busybox&tag=1.37", "").unwrap();
    assert_eq!(response.status, 201, "{response:?}");

    let hosts = Hosts::for_test(3);
    let socket = format!("unix://{}", engine.socket().display());
    let environment = [("COFFERD_RUNNER", "docker"), ("COFFERD_DOCKER_HOST", &socket)];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let node = |index| {
        let node = Node::for_test().on_host(&hosts, index);
        node.with_environment(environment.clone().into())
    };
    let nodes: Vec<Node> = (0..3).map(node).collect();
    let mut daemons: Vec<Option<Daemon<'_>>> =
        nodes.iter().map(|node| Some(node.start())).collect();

    let text = fs::read_to_string(binaries::source_tree().join("docs/how-to/services.md")).unwrap();
    let (lines, stack) = parse_guide(&text);
    assert!(lines.len() > 30 && stack.contains("services:"), "{lines:?}");
    let dir = nodes[0].scratch().path("tutorial");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("stack.yml"), stack).unwrap();

    let client = engine.client().get_program().to_owned();
    let client = Path::new(&client);
    let shell = Shell { nodes: &nodes, hosts: &hosts, dir: &dir, client, is_docker };

    for command in
        lines.iter().filter(|command| !(is_docker && command.line.ends_with(COFFER_ONLY_MARKER)))
    {
        let index = command.host - 1;
        match command.line.strip_prefix("systemctl ") {
            Some(verb) => {
                daemons[index].take().unwrap().stop();
                if verb.starts_with("restart") {
                    daemons[index] = Some(nodes[index].start());
                }
            }
            None => shell.check(command),
        }
        if command.line.ends_with("--autolock=true") {
            // Wait for the other managers to lock their disks. A person typing the commands would
            // be slow enough not to need this.
            wait_until("every disk is locked", || nodes.iter().all(is_locked));
        }
    }

    for file in fs::read_dir(&dir).unwrap().flatten() {
        let text = fs::read_to_string(file.path()).unwrap_or_default();
        assert!(!text.contains("SWMKEY-"), "the unlock key is left in {:?}", file.file_name());
    }

    daemons.into_iter().flatten().for_each(Daemon::kill);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn tutorial_works_with_coffer() {
    run_tutorial(false);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn tutorial_works_with_the_docker_cli() {
    run_tutorial(true);
}
