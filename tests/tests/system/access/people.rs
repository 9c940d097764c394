//! Managers that serve people, and people with a home directory and an SSH key of their own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use coffer_tests::hosts::on;
use coffer_tests::node::clean;
use coffer_tests::{Node, Run, Scratch, binaries, engine, skipped, wait_until};

/// What `coffer` exits with when its login has ended.
pub(crate) const LOGIN_ENDED: Option<i32> = Some(4);

/// Where a node with an address serves people.
pub(crate) fn api_addr(node: &Node) -> String {
    let (host, _) = node.address().and_then(|address| address.rsplit_once(':')).unwrap();
    format!("{host}:2376")
}

/// The same node with `--api-addr`.
pub(crate) fn serving(node: Node) -> Node {
    let addr = api_addr(&node);
    node.with_environment(vec![("COFFERD_API_ADDR".to_owned(), addr)])
}

/// So many nodes on this host that serve people. `None`, said aloud, where they cannot run, or nobody can log in.
pub(crate) fn serving_nodes<const COUNT: usize>() -> Option<[Node; COUNT]> {
    has_ssh().then(coffer_tests::cluster::nodes)?.map(|nodes| nodes.map(serving))
}

/// Whether OpenSSH's client is there; says so aloud if not.
pub(crate) fn has_ssh() -> bool {
    let is_there = Command::new("ssh-keygen").arg("-?").output().is_ok();
    if !is_there {
        skipped("needs ssh-keygen and ssh-agent");
    }
    is_there
}

/// The words of a command that has no blank inside one.
pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs `coffer` as root on a manager, which has to go well, and gives what it said.
#[track_caller]
pub(crate) fn as_root(node: &Node, line: &str) -> String {
    node.coffer(&words(line)).word()
}

/// Asserts that a command failed with this in its error, and gives the whole error.
#[track_caller]
pub(crate) fn refused(run: Run, text: &str) -> String {
    assert!(run.code == Some(1) && run.stderr.contains(text), "expected {text:?}: {run:?}");
    run.stderr
}

/// A process that ends with the test.
pub(crate) struct Background(pub(crate) Child);

impl Drop for Background {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Somebody at a machine with `coffer`, Docker's client and an SSH key.
pub(crate) struct Person {
    pub(crate) name: &'static str,
    /// The network namespace, if not this host's.
    host: Option<String>,
    agent: Option<Background>,
    home: Scratch,
}

impl Person {
    /// Has a key in `~/.ssh`, and is known to no cluster.
    pub(crate) fn new(name: &'static str) -> Self {
        let person = Self::without_key(name);
        fs::create_dir(person.home.path(".ssh")).unwrap();
        let mut keygen = person.command(Path::new("ssh-keygen"));
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(person.ssh_key());
        Run::of(&mut keygen, b"").said();
        person
    }

    /// Has an empty home: a job, or somebody who logs in with a browser.
    pub(crate) fn without_key(name: &'static str) -> Self {
        Self { name, host: None, agent: None, home: Scratch::new() }
    }

    /// The same on a host of `coffer_tests::hosts`.
    pub(crate) fn on_host(self, host: String) -> Self {
        Self { host: Some(host), ..self }
    }

    /// The same with the key in an agent, and in no file.
    pub(crate) fn with_agent(self) -> Self {
        let (socket, mut agent) = (self.home.path("agent"), clean(Path::new("ssh-agent")));
        agent.args(["-D", "-a"]).arg(&socket).stdout(Stdio::null()).stderr(Stdio::null());
        let person = Self { agent: Some(Background(agent.spawn().unwrap())), ..self };
        wait_until("the agent has the key", || {
            Run::of(person.command(Path::new("ssh-add")).arg(person.ssh_key()), b"").code == Some(0)
        });
        fs::remove_dir_all(person.home.path(".ssh")).unwrap();
        person
    }

    /// Root on a manager invites the person, with more flags such as a role; and the person logs in there, to the context `work`.
    #[track_caller]
    pub(crate) fn invited(self, manager: &Node, flags: &str) -> Self {
        let line = as_root(manager, &format!("access invite -q {} {flags}", self.name));
        let said = self.coffer_reading("login - --name work", line.as_bytes()).said();
        assert!(said.starts_with(&format!("Logged in to work as {}, ", self.name)), "{said}");
        self
    }

    pub(crate) fn home(&self) -> &Scratch {
        &self.home
    }

    pub(crate) fn ssh_key(&self) -> PathBuf {
        self.home.path(".ssh/id_ed25519")
    }

    /// Where `ca.pem`, `cert.pem` and `key.pem` of the context `work` are.
    pub(crate) fn session_folder(&self) -> PathBuf {
        self.home.path(".cache/coffer/work")
    }

    /// A program as this person starts it.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = self.host.as_ref().map_or_else(|| clean(program), |at| on(at, program));
        command.env("HOME", self.home.folder()).current_dir(self.home.folder());
        for variable in ["SSH_AUTH_SOCK", "DOCKER_CONFIG", "DOCKER_CONTEXT", "VISUAL"] {
            command.env_remove(variable);
        }
        // The tests themselves may be a job of GitHub.
        command.env_remove("ACTIONS_ID_TOKEN_REQUEST_URL");
        if self.agent.is_some() {
            command.env("SSH_AUTH_SOCK", self.home.path("agent"));
        }
        command
    }

    /// `coffer` with these words, not started yet.
    pub(crate) fn coffer_command(&self, line: &str) -> Command {
        let mut command = self.command(&binaries::coffer());
        command.args(words(line));
        command
    }

    /// Runs `coffer` with nothing on standard input.
    pub(crate) fn coffer(&self, line: &str) -> Run {
        self.coffer_reading(line, b"")
    }

    /// Runs `coffer` with so much on standard input.
    pub(crate) fn coffer_reading(&self, line: &str, input: &[u8]) -> Run {
        Run::of(&mut self.coffer_command(line), input)
    }

    /// Runs Docker's client as the guide says: behind `coffer context env`. The test has made sure that there is one.
    pub(crate) fn docker(&self, line: &str, input: &[u8]) -> Run {
        let docker = engine::docker().expect("Docker's client is there");
        let mut shell = self.command(Path::new("sh"));
        shell.args(["-c", r#"eval "$("$0" context env)" && exec "$@""#]).arg(binaries::coffer());
        Run::of(shell.arg(docker.get_program()).args(words(line)), input)
    }
}
