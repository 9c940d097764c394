//! Fixtures for managers that serve the remote API, and for users with their own home directory and
//! SSH key.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use coffer_tests::hosts::command_on;
use coffer_tests::node::clean_command;
pub(crate) use coffer_tests::vault_api::{api_addr, with_api_port};
use coffer_tests::{Node, Run, Scratch, binaries, engine, needs, wait_until};

/// The exit code of `coffer` when its session is no longer valid.
pub(crate) const LOGIN_ENDED: Option<i32> = Some(4);

/// Returns `COUNT` local nodes that serve the remote API.
pub(crate) fn serving_nodes<const COUNT: usize>() -> [Node; COUNT] {
    coffer_tests::cluster::nodes().map(with_api_port)
}

/// Splits a command line on whitespace. Quoting is not supported.
pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs `coffer` as root on a manager, asserts success, and returns the output.
#[track_caller]
pub(crate) fn as_root(node: &Node, line: &str) -> String {
    node.coffer(&words(line)).assert_ok_trimmed()
}

/// Asserts that a command failed with `text` in its error, and returns the whole error.
#[track_caller]
pub(crate) fn assert_refused(run: Run, text: &str) -> String {
    assert!(run.code == Some(1) && run.stderr.contains(text), "expected {text:?}: {run:?}");
    run.stderr
}

/// A background process that is killed on drop.
pub(crate) struct Background(pub(crate) Child);

impl Drop for Background {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A user with `coffer`, Docker's client and an SSH key.
pub(crate) struct Person {
    pub(crate) name: &'static str,
    /// The network namespace in which the user's commands run, or `None` for the host's own
    /// namespace.
    host: Option<String>,
    agent: Option<Background>,
    home: Scratch,
}

impl Person {
    /// Creates a user with a key in `~/.ssh` that no cluster knows yet.
    pub(crate) fn new(name: &'static str) -> Self {
        needs::programs(&["ssh-keygen"]);
        let person = Self::without_key(name);
        fs::create_dir(person.home.path(".ssh")).unwrap();
        let mut keygen = person.command(Path::new("ssh-keygen"));
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(person.ssh_key());
        Run::execute(&mut keygen, b"").assert_ok();
        person
    }

    /// Creates a user with an empty home directory, such as a CI job or someone who logs in with a
    /// browser.
    pub(crate) fn without_key(name: &'static str) -> Self {
        Self { name, host: None, agent: None, home: Scratch::new() }
    }

    /// Moves the user to a host from `coffer_tests::hosts`.
    pub(crate) fn on_host(self, host: String) -> Self {
        Self { host: Some(host), ..self }
    }

    /// Moves the user's key into an SSH agent and deletes the key file.
    pub(crate) fn with_agent(self) -> Self {
        let socket = self.home.path("agent");
        let mut agent = clean_command(Path::new("ssh-agent"));
        agent.args(["-D", "-a"]).arg(&socket).stdout(Stdio::null()).stderr(Stdio::null());
        let person = Self { agent: Some(Background(agent.spawn().unwrap())), ..self };
        wait_until("the agent has the key", || {
            Run::execute(person.command(Path::new("ssh-add")).arg(person.ssh_key()), b"").code
                == Some(0)
        });
        fs::remove_dir_all(person.home.path(".ssh")).unwrap();
        person
    }

    /// Invites the user as root, with extra `flags` such as a role, and logs the user in under the
    /// context `work`.
    #[track_caller]
    pub(crate) fn invited(self, manager: &Node, flags: &str) -> Self {
        let line = as_root(manager, &format!("access invite -q {} {flags}", self.name));
        let output = self.coffer_with_input("login - --name work", line.as_bytes()).assert_ok();
        assert!(output.starts_with(&format!("Logged in to work as {}, ", self.name)), "{output}");
        self
    }

    /// Logs the user in with an access token, under the context `work`.
    #[track_caller]
    pub(crate) fn with_token(self, manager: &Node, token: &str) -> Self {
        fs::write(self.home.path("token"), token).unwrap();
        let line = as_root(manager, "access login-line");
        self.coffer(&format!("login {line} --name work --token-file token")).assert_success();
        self
    }

    pub(crate) fn home(&self) -> &Scratch {
        &self.home
    }

    pub(crate) fn ssh_key(&self) -> PathBuf {
        self.home.path(".ssh/id_ed25519")
    }

    /// Returns the directory that holds `ca.pem`, `cert.pem` and `key.pem` for the context `work`.
    pub(crate) fn session_dir(&self) -> PathBuf {
        self.home.path(".cache/coffer/work")
    }

    /// Builds a command that runs in this user's environment.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = self
            .host
            .as_ref()
            .map_or_else(|| clean_command(program), |host| command_on(host, program));
        command.env("HOME", self.home.dir()).current_dir(self.home.dir());
        for variable in ["SSH_AUTH_SOCK", "DOCKER_CONFIG", "DOCKER_CONTEXT", "VISUAL"] {
            command.env_remove(variable);
        }
        // The tests themselves may be running in GitHub Actions.
        command.env_remove("ACTIONS_ID_TOKEN_REQUEST_URL");
        if self.agent.is_some() {
            command.env("SSH_AUTH_SOCK", self.home.path("agent"));
        }
        command
    }

    /// Builds a `coffer` command without starting it.
    pub(crate) fn coffer_command(&self, line: &str) -> Command {
        let mut command = self.command(&binaries::coffer());
        command.args(words(line));
        command
    }

    /// Runs `coffer` with nothing on standard input.
    pub(crate) fn coffer(&self, line: &str) -> Run {
        self.coffer_with_input(line, b"")
    }

    /// Runs `coffer` with `input` on standard input.
    pub(crate) fn coffer_with_input(&self, line: &str, input: &[u8]) -> Run {
        Run::execute(&mut self.coffer_command(line), input)
    }

    /// Runs Docker's client after `coffer context env`, as the guide describes. The caller must
    /// check that the client is installed.
    pub(crate) fn docker(&self, line: &str, input: &[u8]) -> Run {
        let docker = engine::docker();
        let mut shell = self.command(Path::new("sh"));
        shell.args(["-c", r#"eval "$("$0" context env)" && exec "$@""#]).arg(binaries::coffer());
        Run::execute(shell.arg(docker.get_program()).args(words(line)), input)
    }
}
