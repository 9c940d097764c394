//! The services, volumes and schedules, and the checks that each of them makes progress.

use std::net::UdpSocket;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use coffer_pki::workload::{Summary, key_matches};
use coffer_tests::cluster::status;
use coffer_tests::engine::Engine;
use coffer_tests::{Node, Run};
use data_encoding::{BASE64, HEXLOWER};
use serde_json::Value;

use super::cluster::{Cluster, query};
use super::{NODES, STEADY};
use crate::access::people::words;
use crate::backup::RECIPIENT;
use crate::operations::settle::require;
use crate::secrets::environments::import;
use crate::volumes::compose_apps::prepare;
use crate::volumes::credentials::{read_credential, request_credential};
use crate::volumes::notifications::docker;

/// The script that the tasks and containers run. After each change, it prints a verdict on all its
/// reads so far, Vault's counter, and the line of its certificate that contains the serial number.
const READER: &str = r#"trap exit TERM; trap : HUP; verdict=ok last=0
while :; do
  n= db= cert=
  read -r n </run/secrets/counter; n=${n#*:}; n=${n%?}
  read -r db </run/secrets/db
  { read -r cert; read -r cert; } </run/secrets/web/cert.pem
  if [ -z "$n" ] || [ -z "$db" ] || [ -z "$cert" ]; then verdict=failed
  elif [ "$n" -lt "$last" ]; then verdict=older
  else last=$n; fi
  [ "$shown" = "$verdict $last $cert" ] || { shown="$verdict $last $cert"; echo "$shown"; }
  sleep 2 & wait
done"#;
/// A script that prints its variables. Exactly one of `FLAG_0` and `FLAG_1` must be set.
const APP_SCRIPT: &str = r#"trap exit TERM; echo $RELEASE $FLAG_0 $FLAG_1; sleep 100000 & wait"#;
const GRANTS: &str = "--secret source=secret/app/counter,target=counter --secret db";
const DNS_QUERY: &[u8] = b"id\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
/// The minimum remaining lifetime of a one-hour certificate. Renewal starts with at least 20
/// minutes left.
const LIFETIME_SECS_MIN: u64 = 17 * 60;

impl Cluster<'_> {
    /// Creates all workloads. Backups and rotations are scheduled at the given interval.
    pub fn deploy(&self, interval: &str) {
        let manager = self.manager();
        let backups = self.manager().scratch().path("backups");
        let run = |line: &str| query(manager, line).unwrap();

        run(&format!(
            "cluster update --api-addr 2376 --consul-addr 8500 --dns-addr 8600 \
             --backup-every {interval} --backup-keep 3 --backup-recipient {RECIPIENT} \
             --backup-dir {}",
            backups.display()
        ));
        self.clients.connect(&self.manager_nodes());
        self.clients.create_objects();

        run(&format!("secret create db --generate --rotate-every {interval} --rotate-job rotator"));
        run("service create -d --name rotator --mode replicated-job --restart-condition none \
             --secret source=db@standby,target=standby -- grep -q . /run/secrets/standby");

        // Tasks that come and go would hide a trend in the steady nodes' descriptors.
        let constraints =
            STEADY.map(|index| format!("--constraint node.id!={}", self.ids[index])).join(" ");
        run(&format!(
            "service create -d --name batch --replicas 2 --restart-delay 1s {constraints} \
             --config source=consul/app/counter,target=counter -- sleep infinity"
        ));

        let create_web = format!(
            "service create -d --name web --mode global --restart-delay 1s {GRANTS} \
             --label consul.port=80 --label consul.drain=1s \
             --cert web,per=task,ttl=1h,exec=true -- sh -c"
        );
        manager.coffer(&[words(&create_web), vec![READER]].concat()).assert_success();

        run(&format!("volume create shop --all-nodes {GRANTS} --cert web,ttl=1h"));
        import(manager, "prod/", "RELEASE=0\nFLAG_0=0");
        run("volume create app --all-nodes --folder prod/ --env");
        self.engines.iter().zip(self.nodes).for_each(|(engine, node)| prepare(engine, node));
        self.import_app();
    }

    /// Waits until every workload has made progress, and checks that no write is lost.
    pub fn check_progress(&mut self) {
        let start = Instant::now();
        let clients = self.clients;
        let manager = self.manager();

        let rounds = self.wait("the manager serves", || self.rotation("Rounds"));
        let index = self.applied_index();
        let vault = self.check_clients();
        self.wait("the scheduled rotation", || {
            require(self.rotation("Rounds")? != rounds, &rounds)
        });
        self.wait_for_backup(index);

        self.check_nodes();
        self.check_volumes(vault);
        self.check_variables(vault);
        self.check_app();

        self.wait("the tasks", || self.check_tasks(manager, NODES, vault));
        self.wait("the catalog", || self.check_catalog("web", NODES));
        for index in &self.managers {
            self.wait(&format!("DNS on {index}"), || check_dns(&self.hosts.address(*index)));
        }

        self.wait("the rotation of the nodes' root", || {
            let run = manager.coffer(&["cluster", "ca", "--status"]);
            require(run.stderr.contains("no root CA rotation"), &run.stdout)
        });

        clients.writes.check(&self.manager_nodes());
        self.journal.measure("all workloads progressed", start.elapsed());
    }

    /// Waits until every client has done something new, and returns a new value of Vault's counter.
    pub fn check_clients(&self) -> u64 {
        let start = Instant::now();
        let clients = self.clients;
        let vault = clients.vault.load(SeqCst) + 1;
        let consul = clients.consul.load(SeqCst) + 1;
        self.wait("the clients", || {
            require(clients.writes.has_succeeded_since(start), "no config is written")?;
            require(clients.vault.load(SeqCst) >= vault, "no write through Vault's API")?;
            require(clients.consul.load(SeqCst) >= consul, "no write through Consul's API")?;
            require(clients.watched.load(SeqCst) >= consul, "no blocking query returns")
        });
        vault
    }

    /// Returns a field of the scheduled secret's rotation status.
    pub fn rotation(&self, field: &str) -> Result<String, String> {
        query(self.manager(), &format!("secret inspect db --format {{{{.Rotation.{field}}}}}"))
    }

    pub fn applied_index(&self) -> u64 {
        status(self.manager()).unwrap()["AppliedIndex"].as_u64().unwrap()
    }

    /// Waits for a scheduled backup that includes a log index.
    pub fn wait_for_backup(&self, index: u64) {
        self.wait("the scheduled backup", || {
            let backups = status(self.manager()).ok_or("no status")?["Backups"].take();
            require(backups["LastVerifiedIndex"].as_u64() >= Some(index), &backups.to_string())
        });
    }

    /// Checks that all tasks run, and that those of `web` have read at least `counter`.
    pub fn check_tasks(&self, manager: &Node, count: usize, counter: u64) -> Result<(), String> {
        let services = query(manager, "service ls --format {{.Name}}={{.Replicas}}")?;
        let expected = ["batch=2/2".to_owned(), format!("web={count}/{count}")];
        require(expected.iter().all(|replicas| services.contains(replicas)), &services)?;
        let tasks = query(manager, "service ps web -f desired-state=running --format {{.ID}}")?;
        require(tasks.lines().count() == count, &tasks)?;

        let serials = query(manager, "cert ps web --format {{.Serial}}")?;
        let logs = query(manager, "service logs --tail 1 web")?;
        assert!(!logs.contains("| older "), "a task read an older version:\n{logs}");
        for task in tasks.lines() {
            let line = logs.lines().find(|line| line.contains(task)).ok_or("no task output")?;

            // Unless the kernel can resend FUSE requests, a read in progress fails when the daemon
            // dies.
            let may_fail = |log: String| log.contains("cannot resend FUSE requests");
            assert!(
                !line.contains("| failed ")
                    || self
                        .supervisors
                        .iter()
                        .flatten()
                        .any(|supervisor| may_fail(supervisor.log())),
                "a read failed: {line}"
            );
            check_report(line, counter, &serials)?;
        }
        Ok(())
    }

    pub fn check_catalog(&self, service: &str, count: usize) -> Result<(), String> {
        let path = format!("health/service/{service}?passing");
        let reply = self.clients.endpoint().consul.try_send("GET", &path, b"");
        let reply = reply.ok_or("no response")?;
        require(reply.json.as_array().map(Vec::len) == Some(count), &reply.text())
    }

    pub fn remove_container(&self, index: usize) {
        if let Some(engine) = self.engines.get(index) {
            docker(engine, &["rm", "-f", "shop", "app"]);
        }
    }

    /// Edits the folder, and checks that each container restarts with exactly the new variables.
    fn check_variables(&self, release: u64) {
        for engine in self.engines.iter() {
            if engine.call("GET", "/containers/app/json", "").unwrap().status == 404 {
                let command = "run -d --name app --network none --runtime coffer \
                    --label coffer.on-rotation=restart --label coffer.watch-for=0 \
                    --volume-driver coffer -v app:/run/secrets \
                    box:1 sh -c";
                docker(engine, &[words(command), vec![APP_SCRIPT]].concat()).assert_success();
            }
        }

        // The second setting alternates between two names.
        let flag = format!("FLAG_{}", release % 2);
        let editor = format!("sed -i 's/=.*/={release}/; s/^FLAG_./{flag}/'");
        self.wait("the edit", || {
            let mut edit = self.manager().coffer_command(&words("secret edit --yes prod/"));
            let run = Run::execute(edit.env("EDITOR", &editor), b"");
            require(run.code == Some(0), &run.stderr)
        });

        // Purge the old flag so that deleted secrets do not accumulate. It may not exist.
        query(self.manager(), &format!("secret rm --purge prod/FLAG_{}", 1 - release % 2)).ok();

        for engine in self.engines.iter() {
            self.wait("the container's variables", || {
                let line = docker(engine, &["logs", "--tail", "1", "app"]).stdout;
                require(line.trim() == format!("{release} {release}"), &line)
            });
        }
    }

    fn check_volumes(&mut self, counter: u64) {
        // A rotation of the workloads' root advances only as the units reload their certificates.
        let expiry_secs = self.wait("the units", || {
            let ca = query(self.manager(), "cert ca --format json")?;
            let expiry_secs = self.nodes.iter().try_fold(0, |_, node| start_unit(node, counter))?;
            require(ca.contains(r#""Phase":"none""#), &ca).map(|()| expiry_secs)
        });

        let before = std::mem::replace(&mut self.certificate_expiry_secs, expiry_secs);
        if self.is_steady && before != expiry_secs {
            self.journal.count("check", "the volume's certificate renewed itself");
            self.journal.log("the volume's certificate renewed itself");
        }

        for engine in self.engines.iter() {
            start_container(engine);
            self.wait("the container", || {
                let line = docker(engine, &["logs", "--tail", "1", "shop"]).stdout;
                assert!(line.is_empty() || line.starts_with("ok "), "a container's read: {line}");
                let serials = query(self.manager(), "cert ps shop --format {{.Serial}}")?;
                check_report(&line, counter, &serials)
            });
        }
    }
}

/// Starts the engine's container, unless it exists.
fn start_container(engine: &Engine) {
    if engine.call("GET", "/containers/shop/json", "").unwrap().status == 404 {
        let command = "run -d --name shop --network none --label coffer.on-rotation=HUP \
            --volume-driver coffer -v shop:/run/secrets box:1 sh -c";
        docker(engine, &[words(command), vec![READER]].concat()).assert_success();
    }
}

/// Loads credentials as systemd does, and returns the certificate's expiry.
fn start_unit(node: &Node, counter: u64) -> Result<u64, String> {
    let load = |id: &str| {
        let credential = read_credential(request_credential(node, "shop.service", id));
        credential.ok_or_else(|| format!("cannot load {id} at {:?}", node.address()))
    };
    let value: Value = serde_json::from_str(&load("counter")?).unwrap();
    let chain = load("web.cert.pem")?;
    let key = load("web.key.pem")?;
    assert!(key_matches(&key, &chain, &coffer_os::entropy::source()), "wrong key for {chain}");
    let expiry_secs = Summary::from_pem(&chain).unwrap().not_after_secs;
    let remaining_secs = expiry_secs.saturating_sub(coffer_os::clock::now().secs());
    require(remaining_secs > LIFETIME_SECS_MIN, "the certificate was not renewed")?;
    require(value["n"].as_u64() >= Some(counter), "stale counter").map(|()| expiry_secs)
}

/// Checks that a line from `READER` shows at least `counter`, and one of the serial numbers.
fn check_report(line: &str, counter: u64, serials: &str) -> Result<(), String> {
    let [.., reported, pem] = words(line)[..] else { return Err(format!("no report: {line}")) };
    let is_new = reported.parse().is_ok_and(|reported: u64| reported >= counter);
    require(is_new, &format!("expected at least {counter}: {line}"))?;
    let hex = HEXLOWER.encode(&BASE64.decode(pem.as_bytes()).unwrap_or_default());
    let is_current = serials.split_whitespace().any(|serial| hex.contains(serial));
    require(is_current, &format!("expected one of the certificates {serials}: {line}"))
}

fn check_dns(ip: &str) -> Result<(), String> {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    let mut response = [0; 512];
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    let sent = socket.send_to(DNS_QUERY, (ip, 8600));
    sent.and_then(|_| socket.recv(&mut response)).map_err(|error| error.to_string())?;
    let records = usize::from(response[7]);
    require(records == NODES, &format!("{records} records"))
}
