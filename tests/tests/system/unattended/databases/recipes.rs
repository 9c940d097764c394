//! Runs the rotation recipes against real servers, with secret files that the test writes.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::{slice, thread};

use coffer_tests::databases::{Database, PORT, command_with_clients};
use coffer_tests::{Run, Scratch, databases, needs, wait_until};
use serde_json::json;

/// A script that runs `$@` like a task: with `$0` as its secrets, and without a terminal.
const AS_TASK: &str =
    r#"mount -t tmpfs none /run; ln -s "$0" /run/secrets; exec setsid -w env "$@""#;

/// A script that runs the recipe `$1`, and kills it after its connection number `$0`.
const KILLED: &str = r#"
export LAST=$0
exec sh -c 'timeout() {
    command timeout "$@"
    echo >>/run/connections
    [ "$(wc -l </run/connections)" != "$LAST" ] || kill -9 $$
}
. "$0"' "$@"
"#;

/// A server, and the files of a job that rotates its passwords.
struct Job {
    database: Database,
    files: Scratch,
}

impl Job {
    fn new(kind: &'static str) -> Self {
        let database = Database::for_test(kind);
        let files = Scratch::new();
        files.file("admin", databases::ADMIN_PASSWORD.as_bytes());
        Self { database, files }
    }

    fn user(&self, version: usize) -> &'static str {
        let users = self.database.users();
        users[version % users.len()]
    }

    /// Returns a version's value. Its other fields would mislead a careless parser.
    fn value(&self, version: usize) -> String {
        let decoy = json!({"password": "decoy", "username": "rotator", "x": "}\"\\"});
        let user = self.user(version);
        let password = password(version);
        let text = decoy.to_string();
        json!({"a": decoy, "password": password, "username": user, "y": text, "z": [decoy]})
            .to_string()
    }

    fn grant(&self, current: usize, standby: usize) -> &Self {
        self.files.file("current", self.value(current).as_bytes());
        self.files.file("standby", self.value(standby).as_bytes());
        self
    }

    /// Runs the recipe. `prefix` contains variables or a program to run it with.
    fn run(&self, prefix: &[&str]) -> Run {
        let mut command = command_with_clients(slice::from_ref(&self.database), &self.files);
        command.args(["sh", "-ec", AS_TASK]).arg(self.files.dir());
        command.args(self.database.variables()).args(prefix);
        command.arg(self.files.path(&format!("rotate-{}", self.database.kind)));
        let run = Run::execute(command.args(self.database.users()), b"");
        assert_no_password(&format!("{run:?}"));
        run
    }

    #[track_caller]
    fn assert_fails(&self, prefix: &[&str], reason: &str) {
        let run = self.run(prefix);
        assert!(run.code == Some(1) && run.stderr.contains(reason), "{reason}: {run:?}");
    }

    /// Returns the versions with which a client can log in.
    fn accepted_versions(&self) -> Vec<usize> {
        (1..=4)
            .filter(|version| self.database.accepts(self.user(*version), &password(*version)))
            .collect()
    }
}

/// Returns a version's password. The fourth has the greatest length that a schedule allows.
fn password(version: usize) -> String {
    format!("Hunter0{version}").repeat(if version == 4 { 128 } else { 1 })
}

#[track_caller]
fn assert_no_password(text: &str) {
    assert!(!text.contains("Hunter0") && !text.contains("adm1n"), "{text}");
}

#[test]
#[ignore = "needs PostgreSQL: run .ci/run"]
fn postgres_recipe_never_breaks_or_leaks_a_password() {
    let mut job = Job::new("postgres");
    check_recipe_contract(&mut job);
    assert!(!job.database.log().contains("PASSWORD 'md5"), "an MD5 hash is enough to log in");
    job.grant(1, 3).assert_fails(&[], "--rotate-users app_a,app_b");
    assert_eq!(job.accepted_versions(), [1, 2]);
}

#[test]
#[ignore = "needs MariaDB: run .ci/interop databases"]
fn mariadb_recipe_never_breaks_or_leaks_a_password() {
    let mut job = Job::new("mariadb");
    check_recipe_contract(&mut job);
}

#[test]
#[ignore = "needs Redis: run .ci/interop databases"]
fn redis_recipe_never_breaks_or_leaks_a_password() {
    let mut job = Job::new("redis");
    check_recipe_contract(&mut job);

    let replica = Database::for_test("redis");
    let send = |words: &[&str]| {
        let mut client = replica.command(&["client", "-h", &replica.host, "-p", PORT]);
        client.env("REDISCLI_AUTH", "any").args(["--user", "replica"]).args(words);
        Run::execute(&mut client, b"").assert_ok()
    };
    send(&["REPLICAOF", &job.database.host, PORT]);
    wait_until("the replica is connected", || send(&["INFO"]).contains("master_link_status:up"));
    job.grant(1, 2).assert_fails(&[], "REPLICAS lists 0");
    job.run(&[&format!("REPLICAS={}:{PORT}", replica.host)]).assert_ok();
    assert!(replica.accepts("app", &password(1)) && replica.accepts("app", &password(2)));
}

/// Runs the checks that apply to every recipe. Afterward, the server accepts versions 1 and 2.
fn check_recipe_contract(job: &mut Job) {
    // Simulate the first run, a rotation round, a destroyed version, and a restore from a backup.
    for versions in [&[1][..], &[1, 2], &[2], &[3, 4]] {
        job.grant(versions[0], versions[versions.len() - 1]).run(&[]).assert_ok();
        assert_eq!(job.accepted_versions(), versions);
    }
    job.grant(2, 1).run(&[]).assert_ok();
    job.database.kill();
    job.assert_fails(&[], "cannot ");
    job.database.start();
    assert_eq!(job.accepted_versions(), [1, 2], "the change survives a crash");

    rejects_hostile_values(job);
    survives_being_killed(job);
    reads_a_consistent_pair(job);
    reports_servers_that_do_not_respond(job);
    keeps_passwords_out_of_arguments_and_files(job);
    assert_no_password(&job.database.log());
}

fn rejects_hostile_values(job: &Job) {
    let passwords =
        ["", "Hunter0' OR '", "Hunter0 nopass", "a\nACL SAVE", "$(id)", "a\0b", "\u{e9}"];
    let object = |user, password| json!({"username": user, "password": password}).to_string();
    let mut values = vec!["x".repeat(1_025), json!({"a": {"password": "nested"}}).to_string()];
    values.extend(passwords.map(str::to_owned));
    values.extend(passwords.map(|password| object(job.user(3), password)));
    values.extend(["rotator", "app*", "app_a app_b", "app\"; --"].map(|user| object(user, "x")));
    for value in values {
        job.grant(2, 3).files.file("standby", value.as_bytes());
        job.assert_fails(&[], "nothing was changed");
    }
    job.grant(2, 3).files.file("current", object("rotator", "x").as_bytes());
    job.assert_fails(&[], "the username field in current");
    assert_eq!(job.accepted_versions(), [1, 2]);
}

fn survives_being_killed(job: &Job) {
    for connection in 1.. {
        let run = job.grant(2, 3).run(&["sh", "-c", KILLED, &connection.to_string()]);
        assert!(job.database.accepts(job.user(2), &password(2)), "after connection {connection}");
        if run.code.is_some() {
            assert!(run.code == Some(0) && connection > 2, "{run:?}");
            return;
        }
    }
}

/// Activates version 2 while the recipe reads version 1 as `current`, from a named pipe.
fn reads_a_consistent_pair(job: &Job) {
    let path = |name: &str| job.files.path(name);
    job.grant(2, 1);
    fs::create_dir(path("before")).unwrap();
    fs::copy(path("admin"), path("before/admin")).unwrap();
    fs::write(path("before/standby"), job.value(2)).unwrap();
    Run::execute(Command::new("mkfifo").arg(path("before/current")), b"").assert_ok();
    symlink("before", path("..data")).unwrap();
    let pipe = path("before/current");
    let data = path("..data");
    let value = job.value(1);
    thread::spawn(move || {
        let mut pipe = fs::File::create(pipe).unwrap();
        fs::remove_file(&data).unwrap();
        symlink(".", data).unwrap();
        pipe.write_all(value.as_bytes()).unwrap();
    });
    job.run(&[]).assert_ok();
    assert!(path("..data/current").is_file(), "the recipe should have opened the pipe");
    assert_eq!(job.accepted_versions(), [1, 2]);
}

fn reports_servers_that_do_not_respond(job: &Job) {
    let host = job.database.host.as_str();
    let listener = TcpListener::bind((host, 0)).unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let [_, variable, _] = job.database.variables();
    job.assert_fails(&["TIMEOUT=1", &variable.replace(PORT, &port)], "no response in 1 s");
    job.assert_fails(&[&format!("REPLICAS={host}:{PORT} {host}:1")], &format!("{host}:1"));
}

fn keeps_passwords_out_of_arguments_and_files(job: &Job) {
    needs::programs(&["strace"]);
    // `run` searches the trace for passwords, because it is part of the output.
    let run = job.run(&["strace", "-f", "-s4096", "-etrace=execve,openat"]);
    assert!(run.code == Some(0) && run.stderr.contains("\"rotator\""), "{run:?}");
    for line in run.stderr.lines().filter(|line| line.contains("O_CREAT")) {
        assert!(line.contains("\"/dev/null\"") || line.contains("\"/dev/tty\""), "{line}");
    }
}
