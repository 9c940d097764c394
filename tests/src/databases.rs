//! Real PostgreSQL, MariaDB and Redis servers from Debian. The script `databases/run` sets them up.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::binaries::source_tree;
use crate::node::{clean_command, unique_address};
use crate::packages::{MOUNT_POINT, debian_image};
use crate::{Run, Scratch, needs, wait_until};

/// The password of the user `rotator`.
pub const ADMIN_PASSWORD: &str = "adm1n\"$pass";
/// The port of every server. Each has its own loopback address.
pub const PORT: &str = "7432";

/// A database server, which is killed on drop.
pub struct Database {
    /// `postgres`, `mariadb` or `redis`.
    pub kind: &'static str,
    pub host: String,
    launcher: String,
    data: Scratch,
    server: Option<Child>,
}

impl Database {
    /// Starts a new server.
    pub fn for_test(kind: &'static str) -> Self {
        Self::listening_at(kind, unique_address().split_once(':').unwrap().0.to_owned())
    }

    /// Starts a new server at one of this host's addresses.
    pub fn listening_at(kind: &'static str, host: String) -> Self {
        needs::root();
        let launcher = launcher(kind);
        let mut database = Self { kind, host, launcher, data: Scratch::new(), server: None };
        database.start();
        database
    }

    /// Starts the server with its earlier data, and waits until it accepts logins.
    pub fn start(&mut self) {
        let data_dir = self.data.dir().to_str().unwrap();
        let mut serve = self.command(&["serve", data_dir, &self.host, PORT]);
        self.server = Some(serve.stdin(Stdio::piped()).spawn().unwrap());
        wait_until("the database starts", || self.login("rotator", ADMIN_PASSWORD).code == Some(0));
    }

    /// Sends `SIGKILL` to all of the server's processes, and waits until they are gone.
    pub fn kill(&mut self) {
        // `wait` closes the script's standard input, and its PID namespace ends with it.
        if let Some(mut server) = self.server.take() {
            server.wait().ok();
        }
    }

    /// Returns the users whose passwords are rotated.
    pub fn users(&self) -> &'static [&'static str] {
        if self.kind == "postgres" { &["app_a", "app_b"] } else { &["app"] }
    }

    /// Returns the variables that point a recipe to this server, as `NAME=VALUE`.
    pub fn variables(&self) -> [String; 3] {
        let (host, port) = match self.kind {
            "postgres" => ("PGHOST", "PGPORT"),
            "mariadb" => ("MYSQL_HOST", "MYSQL_TCP_PORT"),
            _ => ("REDIS_HOST", "REDIS_PORT"),
        };
        let path = format!("PATH={MOUNT_POINT}:/usr/bin:/bin");
        [format!("{host}={}", self.host), format!("{port}={PORT}"), path]
    }

    /// Returns whether the server accepts a password. Panics if the login fails for another reason.
    #[track_caller]
    pub fn accepts(&self, user: &str, password: &str) -> bool {
        let run = self.login(user, password);
        assert!(run.code == Some(0) || is_refusal(&run.stderr), "{run:?}");
        run.code == Some(0)
    }

    /// Returns the server's log, followed by its statement log if that is separate.
    pub fn log(&self) -> String {
        let read_log = |name| fs::read_to_string(self.data.path(name)).unwrap_or_default();
        ["server.log", "statements.log"].map(read_log).concat()
    }

    /// Returns a command that runs an action of `databases/run`.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = clean_command(Path::new("sh"));
        command.args(["-c", &format!("exec {} \"$@\"", self.launcher), "sh"]).args(args);
        command
    }

    fn login(&self, user: &str, password: &str) -> Run {
        Run::execute(
            self.command(&["login", &self.host, PORT, user]).env("PASSWORD", password),
            b"",
        )
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("{}:\n{}", self.kind, lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }
}

/// Returns whether a client's error says that the password is wrong.
pub fn is_refusal(error: &str) -> bool {
    ["authentication failed", "Access denied", "WRONGPASS"].iter().any(|text| error.contains(text))
}

/// Returns a command that runs its arguments in a private mount namespace. There, `MOUNT_POINT`
/// contains the files in `shared`, the recipes, and the clients of these databases.
pub fn command_with_clients(databases: &[Database], shared: &Scratch) -> Command {
    let mut script = vec![format!("mount --bind \"$0\" {MOUNT_POINT}")];
    script.push(format!("install \"$1\"/* {MOUNT_POINT}"));
    script.extend(
        databases.iter().map(|database| format!("{} install {MOUNT_POINT}", database.launcher)),
    );
    script.push("shift; exec \"$@\"".to_owned());
    let mut command = clean_command(Path::new("unshare"));
    command.args(["--mount", "sh", "-ec", &script.join("\n")]).arg(shared.dir());
    command.arg(source_tree().join("packaging/recipes"));
    command
}

/// Returns the shell words that start `databases/run` for one kind of database.
pub(crate) fn launcher(kind: &str) -> String {
    let script = source_tree().join("tests/src/databases/run");
    format!("'{}' {kind} '{}'", script.display(), image(kind).display())
}

/// Fetches a database's packages. Two of the images are shared with the certificate tests.
fn image(kind: &str) -> PathBuf {
    let root = match kind {
        "postgres" => debian_image("postgresql", &["postgresql", "dash"]),
        "mariadb" => debian_image(kind, &["mariadb-server-core", "mariadb-client-core"]),
        _ => debian_image("tls-servers", &["nginx", "haproxy", "redis-server"]),
    };
    // The guides' hosts see the image read-only, so its mount points must already exist.
    for name in ["dev", "etc"] {
        fs::create_dir_all(root.join(name)).unwrap();
    }
    root
}
