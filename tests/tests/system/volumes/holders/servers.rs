//! Tests stale containers against real PostgreSQL and nginx servers.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use coffer_tests::binaries::source_tree;
use coffer_tests::databases::{ADMIN_PASSWORD, Database, PORT, command_with_clients};
use coffer_tests::engine::Engine;
use coffer_tests::node::clean_command;
use coffer_tests::packages::debian_image;
use coffer_tests::wait::assert_holds_for;
use coffer_tests::{Daemon, Node, Run, Scratch, cluster, needs, wait_until};

use super::{run_container, wait_for_output};
use crate::access::people::{as_root, words};
use crate::volumes::compose::node_for_engine;
use crate::volumes::notifications::{docker, remove};

const INTERVAL: Duration = Duration::from_secs(3);

/// A client that reads its login once, and prints the result of each attempt.
const CLIENT: &str = r#"
user=$(cat /run/secrets/username); export PASSWORD=$(cat /run/secrets/password)
while :; do sh /database postgres /image login $HOST $PORT $user 2>&1 && echo ok; sleep 0.3; done"#;

const NGINX: &str = r#"
echo root:x:0:0::/:/bin/sh >/etc/passwd; echo root:x:0: >/etc/group
cat >/conf <<END
daemon off; user root; pid /pid; events {}
http {
    access_log off;
    $(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path /$kind;"; done)
    server {
        listen 8443 ssl;
        ssl_certificate /run/secrets/web/cert.pem;
        ssl_certificate_key /run/secrets/web/key.pem;
    }
}
END
set -- /image/lib/*-linux-gnu /image/usr/lib/*-linux-gnu
exec $1/ld-linux-*.so.? --library-path $1:$2 /image/usr/sbin/nginx -e stderr -c /conf"#;

fn start_with_clients<'a>(node: &'a Node, database: &Database, shared: &Scratch) -> Daemon<'a> {
    fs::set_permissions(shared.dir(), PermissionsExt::from_mode(0o755)).unwrap();
    let mut command = command_with_clients(std::slice::from_ref(database), shared);
    command.arg(node.cofferd().get_program()).args(node.cofferd().get_args());
    Daemon::start(node, command)
}

/// Creates the secret `db`, its job and its volume, on the nodes with the given roles.
fn schedule_password(node: &Node, database: &Database, job_role: &str, volume_role: &str) {
    node.create_secret("admin", ADMIN_PASSWORD.as_bytes());
    for line in [
        "secret create db --generate --rotate-every 1h --rotate-job job --rotate-users app_a,app_b",
        &format!(
            "service create --name job --mode replicated-job --constraint node.role=={job_role} -e {} \
             --secret admin --secret source=db,target=current \
             --secret source=db@standby,target=standby -- rotate-postgres app_a app_b",
            database.variables().join(" -e ")
        ),
        &format!(
            "volume create shop --constraint node.role=={volume_role} \
         --secret source=db,field=username --secret source=db,field=password"
        ),
    ] {
        node.coffer(&words(line)).assert_success();
    }
}

fn start_client(engine: &Engine, database: &Database, flags: &str) {
    let flags = format!(
        "{flags} --name=web -e HOST={} -e PORT={PORT} -v {}:/image:ro -v {}:/database:ro",
        database.host,
        debian_image("postgresql", &["postgresql", "dash"]).display(),
        source_tree().join("tests/src/databases/run").display(),
    );
    run_container(engine, &flags, CLIENT);
}

/// Waits for the client's next login, and checks that none has failed.
fn wait_for_login(engine: &Engine) {
    let logins = || {
        let log = docker(engine, &["logs", "web"]).stdout;
        assert!(log.lines().all(|line| line == "ok"), "{log}");
        log.lines().count()
    };

    let before = logins();
    wait_until("the container logs in again", || logins() > before + 1);
}

#[test]
#[ignore = "needs PostgreSQL: run .ci/run"]
fn stolen_workers_password_is_disabled_without_a_failed_login() {
    let engines = Engine::start_many(3);
    let database = Database::listening_at("postgres", engines[0].hosts().outside_address());
    let [manager] = &cluster::nodes();
    let shared = Scratch::new();
    let _daemon = start_with_clients(manager, &database, &shared);
    as_root(manager, "cluster init");
    let workers: Vec<_> =
        engines.iter().map(|engine| node_for_engine(engine).with_address()).collect();
    let _daemons: Vec<_> = workers.iter().map(Node::start).collect();
    let ids: Vec<_> = workers.iter().map(|worker| cluster::add_worker(worker, manager)).collect();
    schedule_password(manager, &database, "manager", "worker");
    // The stolen host stays connected, and its container never lets go of the password.
    let restarts = "--label=coffer.on-rotation=restart --label=coffer.watch-for=0 --stop-timeout=0";
    for (engine, flags) in engines.iter().zip(["", restarts, restarts]) {
        start_client(engine, &database, flags);
        wait_for_login(engine);
    }
    let stolen = docker(&engines[0], &words("exec web cat /run/secrets/password")).assert_ok();
    assert!(database.accepts("app_a", &stolen));

    let summary = as_root(manager, &format!("node rm --force {}", ids[0]));
    assert!(summary.contains("could have obtained these secrets:\n  db\n"), "{summary}");
    wait_for_output(manager, "status", "knew secrets when they were removed by force");
    let opened = as_root(manager, &format!("exposure open -y node:{}", ids[0]));
    assert!(opened.contains("held by container web on"), "{opened}");
    as_root(manager, "exposure confirm case:1 cluster:nodes");
    as_root(manager, "exposure rotate --detach case:1");
    wait_for_output(manager, "exposure ls", "closed");

    assert!(!database.accepts("app_a", &stolen));
    assert!(as_root(manager, "exposure case:1").contains("Coffer disabled it"));
    engines[1..].iter().for_each(wait_for_login);
    for engine in &engines {
        remove(engine, &["web"]);
    }
}

#[test]
#[ignore = "needs PostgreSQL: run .ci/run"]
fn container_that_read_its_password_once_keeps_logging_in() {
    let engine = Engine::for_test();
    let database = Database::listening_at("postgres", engine.hosts().outside_address());
    let [worker] = cluster::nodes();
    let shared = Scratch::new();
    let _worker_daemon = start_with_clients(&worker, &database, &shared);
    let node = &node_for_engine(&engine).with_address();
    let daemon = node.start_cluster();
    cluster::add_worker(&worker, node);
    schedule_password(node, &database, "worker", "manager");
    let first_password = as_root(node, "secret read --field password db");
    start_client(&engine, &database, "");
    wait_for_login(&engine);

    as_root(node, &format!("secret update db --rotate-every {}s", INTERVAL.as_secs()));
    wait_for_output(node, "status", "docker restart web");
    daemon.kill();
    let _daemon = node.start();
    cluster::wait_for_write(node);
    assert_holds_for("the round waits", 3 * INTERVAL, || {
        as_root(node, "secret versions -q db") == "2\n1"
    });
    wait_for_login(&engine);
    wait_for_output(
        node,
        "status",
        "the scheduled rotation of db needs attention: container web on",
    );

    docker(&engine, &words("restart -t 0 web")).assert_ok();
    wait_for_output(node, "secret inspect --format {{.Rotation.Rounds}} db", "2");
    assert!(!database.accepts("app_a", &first_password));
    wait_for_login(&engine);
    remove(&engine, &["web"]);
}

#[test]
#[ignore = "needs nginx: run .ci/run"]
fn nginx_is_stale_until_reloaded_despite_its_health_check() {
    needs::programs(&["openssl"]);
    let engine = Engine::for_test();
    let node = &node_for_engine(&engine);
    let _daemon = node.start_cluster();
    as_root(node, "volume create shop --cert web");
    // nginx reloads nothing on SIGUSR1. The check has a short-lived reader and a long-lived one.
    let flags = format!(
        "--name=web --label=coffer.on-rotation=SIGUSR1 -v {}:/image:ro --health-interval=200ms \
         --health-cmd=cd+/run/secrets/web;cat+cert.pem;sleep+0.1<cert.pem",
        debian_image("tls-servers", &["nginx", "haproxy", "redis-server"]).display()
    );
    run_container(&engine, &flags, NGINX);
    let is_served = |serial: &str| {
        let script = "openssl s_client -connect $0:8443 | openssl x509 -noout -serial";
        let mut client = clean_command(Path::new("sh"));
        client.args(["-c", script, &engine.address()]);
        Run::execute(&mut client, b"").stdout.to_lowercase().contains(serial)
    };
    wait_for_output(node, "cert ps shop", "opened");
    let old = as_root(node, "cert ps -q shop");
    wait_until("nginx serves", || is_served(&old));

    node.coffer(&words("cert renew shop")).assert_success();
    let advice = "it was notified, but has not opened the new version; restart it";
    wait_for_output(node, "cert ps shop", advice);
    assert_holds_for("nginx stays stale", Duration::from_secs(3), || {
        docker(&engine, &words("exec web cat /run/secrets/web/cert.pem")).assert_ok();
        as_root(node, "volume ps --format {{.State}}") == "stale"
    });
    assert!(is_served(&old));
    node.coffer(&["cert", "revoke", &old]).assert_success();
    wait_for_output(node, "status", "may still be using an expiring or revoked certificate: shop");

    docker(&engine, &words("kill -s HUP web")).assert_ok();
    wait_for_output(node, "cert ps --format {{.Status}} shop", "opened");
    wait_until("nginx serves the new certificate", || is_served(&as_root(node, "cert ps -q shop")));
    wait_for_output(node, "status", "Healthy.");
    remove(&engine, &["web"]);
}
