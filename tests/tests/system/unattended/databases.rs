//! Rotates the passwords of real databases on a schedule, while clients log in without pause.
//!
//! The three schedules share a cluster and take each step together. Each job stops at a gate before
//! and after its recipe, so that the test can inject faults at exact points.

mod recipes;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use coffer_tests::databases::{ADMIN_PASSWORD, Database, PORT, command_with_clients, is_refusal};
use coffer_tests::packages::MOUNT_POINT;
use coffer_tests::{Daemon, Node, Scratch, cluster, wait_until};

const KINDS: [&str; 3] = ["postgres", "mariadb", "redis"];
const ROUNDS: usize = 20;

/// A script that runs the recipe for `$0`. At each gate, it creates an empty file and waits until
/// the test writes an instruction to it.
const JOB: &str = r#"
gate() {
    : >"$0.$1"
    until read -r order <"$0.$1"; do sleep 0.05; done
    rm "$0.$1"
    [ "$order" = continue ] || kill -9 $$
}
gate before
"rotate-$0" "$@" || exit
gate after
"#;

/// A script that logs in to each `KIND:HOST` in turn, and writes one line for each attempt.
const CLIENT: &str = r#"
while :; do for server; do
    kind=${server%:*} user=app
    read -r value <"/run/secrets/$kind"
    case $value in '{'*)
        user=${value#*'"username":"'} value=${value#*'"password":"'}
    esac
    user=${user%%'"'*} value=${value%%'"'*}
    if error=$(PASSWORD=$value ./database $kind $kind.root login ${server#*:} $0 $user 2>&1)
    then echo ok $kind $user $value
    elif [ -e outage ]; then echo outage $kind $error
    else echo failed $kind $error
    fi
done; done >>"$NAME.log"
"#;

/// Three managers and the databases. All tasks run on a separate worker.
struct Site<'a> {
    managers: &'a [Node],
    daemons: Vec<Daemon<'a>>,
    databases: Vec<Database>,
    /// The working directory of all tasks.
    shared: &'a Scratch,
    /// The running clients, as `SERVICE.SLOT`.
    clients: Vec<String>,
}

impl Site<'_> {
    #[track_caller]
    fn coffer(&self, line: &str) {
        self.managers[0].coffer(&line.split_whitespace().collect::<Vec<_>>()).assert_success();
    }

    /// Runs a command for each database, whose name replaces `KIND`.
    #[track_caller]
    fn for_each(&self, line: &str) {
        for kind in KINDS {
            self.coffer(&line.replace("KIND", kind));
        }
    }

    fn create_service(&self, flags: &str, script: &str, args: &str) {
        let create_command = format!(
            "service create -d --constraint node.role==worker --workdir {MOUNT_POINT} \
             {flags} -- sh -c"
        );
        let words =
            create_command.split_whitespace().chain([script]).chain(args.split_whitespace());
        self.managers[0].coffer(&words.collect::<Vec<_>>()).assert_success();
    }

    fn set_up(&self, database: &Database) {
        let kind = database.kind;
        let users = database.users();
        let users_flag = if users.len() == 2 { "--rotate-users app_a,app_b" } else { "" };
        self.managers[0].create_secret(&format!("{kind}-admin"), ADMIN_PASSWORD.as_bytes());
        self.coffer(&format!(
            "secret create {kind} --generate --rotate-every 1h --rotate-job {kind}-job {users_flag}"
        ));
        let flags = format!(
            "--name {kind}-job --mode replicated-job --restart-condition none -e {} \
             --secret source={kind}-admin,target=admin --secret source={kind},target=current \
             --secret source={kind}@standby,target=standby",
            database.variables().join(" -e ")
        );
        self.create_service(&flags, JOB, &format!("{kind} {}", users.join(" ")));
    }

    fn add_clients(&mut self, name: &str, replicas: usize, flags: &str) {
        let flags = format!(
            "--name {name} --replicas {replicas} -e NAME={name}.{{{{.Task.Slot}}}} \
             {flags} --secret {}",
            KINDS.join(" --secret ")
        );
        let servers: Vec<_> = self
            .databases
            .iter()
            .map(|database| [database.kind, &database.host].join(":"))
            .collect();
        self.create_service(&flags, CLIENT, &format!("{PORT} {}", servers.join(" ")));
        self.clients.extend((1..=replicas).map(|slot| format!("{name}.{slot}")));
        self.wait_for_logins();
    }

    fn remove_clients(&mut self, name: &str) {
        self.wait_for_logins();
        self.clients.retain(|client| !client.starts_with(name));
        self.coffer(&format!("service rm {name}"));
    }

    /// Returns a client's attempts. A login may fail only during an outage, and never because of a
    /// wrong password.
    fn attempts(&self, client: &str) -> Vec<String> {
        let log =
            fs::read_to_string(self.shared.path(&format!("{client}.log"))).unwrap_or_default();
        let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        let check_line = |line: &str| {
            assert!(!line.starts_with("failed") && !is_refusal(line), "{client}: {line}");
            line.to_owned()
        };
        lines.map(check_line).collect()
    }

    /// Waits until each client has finished its attempt, and then tried every database again.
    fn wait_for_logins(&self) {
        let counts: Vec<_> =
            self.clients.iter().map(|client| self.attempts(client).len()).collect();
        for (client, before) in self.clients.iter().zip(counts) {
            wait_until("the client logs in", || self.attempts(client).len() > before + KINDS.len());
        }
    }

    #[track_caller]
    fn wait_for_step(&self, step: &str, rounds: usize) {
        let inspect_args =
            ["secret", "inspect", "--format", "{{.Rotation.Step}} {{.Rotation.Rounds}}"];
        let expected = format!("{step} {rounds}\n").repeat(KINDS.len());
        wait_until(&format!("every schedule is {step} after {rounds} rounds"), || {
            self.managers[0].coffer(&[&inspect_args[..], &KINDS].concat()).stdout == expected
        });
    }

    /// Waits until all jobs are at a gate, and returns the gate's files.
    #[track_caller]
    fn wait_at(&self, gate: &str) -> [PathBuf; 3] {
        let files = KINDS.map(|kind| self.shared.path(&format!("{kind}.{gate}")));
        wait_until(&format!("every job is at the gate {gate} its recipe"), || {
            files.iter().all(|file| fs::read(file).is_ok_and(|instruction| instruction.is_empty()))
        });
        files
    }

    #[track_caller]
    fn instruct(&self, gate: &str, instruction: &str) {
        for file in self.wait_at(gate) {
            fs::write(file, format!("{instruction}\n")).unwrap();
        }
    }

    /// Lets the jobs run their recipes, and holds them before they exit.
    #[track_caller]
    fn run_recipes(&self) {
        self.wait_at("before");
        // Coffer cannot see a password that a client has read but not yet sent. On a busy machine,
        // that can take longer than this test's interval.
        self.wait_for_logins();
        self.instruct("before", "continue");
        self.wait_at("after");
    }

    #[track_caller]
    fn finish_jobs(&self) {
        self.run_recipes();
        self.instruct("after", "continue");
    }

    fn kill_leader(&mut self) {
        let mut managers: Vec<&Node> = self.managers.iter().collect();
        let leader = cluster::leader(&managers);
        self.daemons.remove(leader).kill();
        let killed = managers.remove(leader);
        cluster::leader(&managers);
        self.daemons.insert(leader, killed.start());
        cluster::wait_for_write(&self.managers[0]);
    }

    fn kill_databases(&mut self, during_outage: impl FnOnce(&Self)) {
        let outage = self.shared.file("outage", b"");
        self.databases.iter_mut().for_each(Database::kill);
        during_outage(self);
        self.databases.iter_mut().for_each(Database::start);
        self.wait_for_logins();
        fs::remove_file(outage).unwrap();
        self.wait_for_logins();
    }

    /// Kills everything during a step. The step runs no jobs of its own, so this starts them first.
    #[track_caller]
    fn kill_all_during(&mut self, step: &str, rounds: usize) {
        self.wait_for_step(step, rounds);
        self.for_each("service update -d --force KIND-job");
        self.run_recipes();
        self.instruct("after", "die");
        self.kill_leader();
        self.kill_databases(|_| ());
        self.wait_for_step(step, rounds);
    }

    /// Runs the first two rounds, and kills the jobs, the leader and the databases at every step.
    fn run_rounds_with_faults(&mut self) {
        self.kill_all_during("idle", 0);
        self.add_clients("pinned", 1, "--secret-update pinned");
        self.for_each("secret update KIND --rotate-every 1s --rotate-canary 1");
        self.finish_jobs();
        self.kill_all_during("waiting", 1);
        self.remove_clients("pinned");

        // The new version exists, but the servers do not know it.
        self.instruct("before", "die");
        self.wait_at("before");
        self.kill_leader();
        self.kill_databases(|site| {
            site.instruct("before", "continue");
            site.wait_at("before");
        });

        // The servers know the new version, but Coffer does not know that they do.
        self.run_recipes();
        self.instruct("after", "die");
        self.run_recipes();
        self.kill_leader();
        self.kill_databases(|_| ());
        self.wait_for_step("testing", 1);

        self.add_clients("cautious", 1, "--update-monitor 1h");
        self.instruct("after", "continue");
        self.kill_all_during("canary", 1);
        self.remove_clients("cautious");
    }

    /// Asserts that the clients used every version, and that only the last two still work.
    fn assert_history(&self, database: &Database, logs: &str) {
        let attempts = self.attempts("web.1");
        let prefix = format!("ok {} ", database.kind);
        let mut seen = BTreeSet::new();
        let logins = attempts.iter().filter_map(|line| line.strip_prefix(&prefix)?.split_once(' '));
        let logins: Vec<_> = logins.filter(|login| seen.insert(*login)).collect();
        assert_eq!(logins.len(), ROUNDS + 1, "{}", database.kind);
        let server_log = database.log();
        for (round, (user, password)) in logins.into_iter().enumerate() {
            assert_eq!(database.accepts(user, password), round + 1 >= ROUNDS, "{prefix}{round}");
            assert!(!logs.contains(password) && !server_log.contains(password), "{prefix}{round}");
        }
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let manager = &self.managers[0];
            eprintln!("{}", manager.coffer(&["status"]).stdout);
            for kind in KINDS {
                eprintln!("{:?}", manager.coffer(&["service", "logs", &format!("{kind}-job")]));
            }
        }
    }
}

#[test]
#[ignore = "needs three databases: run .ci/interop databases"]
fn no_login_fails_during_twenty_rotations_with_crashes() {
    let [worker, managers @ ..] = cluster::nodes::<4>();
    let databases: Vec<_> = KINDS.into_iter().map(Database::for_test).collect();
    let shared = Scratch::new();
    fs::set_permissions(shared.dir(), PermissionsExt::from_mode(0o777)).unwrap();
    let cofferd = worker.cofferd();
    let mut command = command_with_clients(&databases, &shared);
    command.arg(cofferd.get_program()).args(cofferd.get_args());
    let mut daemons = cluster::form(&managers);
    daemons.push(Daemon::start(&worker, command));
    cluster::add_worker(&worker, &managers[0]);

    let mut site =
        Site { managers: &managers, daemons, databases, shared: &shared, clients: vec![] };
    for database in &site.databases {
        site.set_up(database);
    }
    site.finish_jobs();
    site.add_clients("web", 2, "--update-monitor 100ms");
    site.run_rounds_with_faults();
    for round in 3..=ROUNDS {
        site.run_recipes();
        match round {
            5 => site.for_each("secret update KIND --rotate-canary 0"),
            ROUNDS => site.for_each("secret update KIND --rotate-every 1h"),
            _ => {}
        }
        site.instruct("after", "continue");
    }
    site.wait_for_step("idle", ROUNDS);
    wait_until("the clients use the last versions", || {
        let logins = site.attempts("web.1").into_iter().filter(|line| line.starts_with("ok "));
        logins.collect::<BTreeSet<_>>().len() >= KINDS.len() * (ROUNDS + 1)
    });
    site.for_each("secret rollback --wait KIND");
    site.remove_clients("web");

    let clients = ["web.1", "web.2", "pinned.1", "cautious.1"];
    let attempts = clients.iter().flat_map(|client| site.attempts(client));
    println!("{} logins", attempts.filter(|line| line.starts_with("ok ")).count());
    let logs: String = site.daemons.iter().map(Daemon::log).collect();
    for database in &site.databases {
        site.assert_history(database, &logs);
    }
}
