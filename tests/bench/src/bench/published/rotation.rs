//! The time from writing a new password until the last of 100 Docker containers has read it. The
//! containers run on several workers, each with its own engine, and read their volume on SIGHUP.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::{Setup, report_median};
use crate::daemon::{Daemon, Mode, Scratch};
use crate::docker::{self, Docker};
use crate::figures::Samples;
use crate::vault::{NODES, Servers};
use crate::{Failure, run};

const WORKERS: usize = 5;
const CONTAINERS: usize = 100;
/// Reports the container's host name and its password, at the start and on each signal.
const SCRIPT: &str = r#"
    report() { read -r value </run/secrets/password; echo "$HOSTNAME $value" >/reports; }
    trap report HUP
    report
    /busybox sleep 86400 &
    while :; do wait; done"#;
/// The time between rotations, in which the nodes finish their reports.
const PAUSE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn measure(setup: &Setup) -> Result<(), Failure> {
    let cluster = setup.start_coffer().await?;
    let scratch = Scratch::new(&setup.dir, "reports")?;
    let pipe = scratch.path().join("pipe");
    let mut reports = read_reports(&pipe)?;

    let mut workers = Vec::new();
    for number in NODES..NODES + WORKERS {
        let worker =
            Daemon::start(&setup.cofferd, &setup.dir, number.try_into()?, Mode::VolumeHost)?;
        worker.join(&cluster.managers[0], false).await?;
        workers.push(worker);
    }
    write_password(&cluster.servers, 0).await?;
    cluster.managers[0].coffer(
        "volume create shop --secret source=secret/db,field=password,target=password \
         --constraint node.role==worker",
    )?;

    let mut engines = Vec::new();
    for worker in &workers {
        engines.push(Docker::start(&setup.docker, worker).await?);
    }
    for engine in engines.iter().cycle().take(CONTAINERS) {
        start_container(engine, &pipe).await?;
    }
    timeout(TIMEOUT, wait_for_password(&mut reports, 0)).await?;

    let mut latencies = Samples::default();
    let mut password = 0;
    let start = Instant::now();
    while start.elapsed() < setup.duration() {
        sleep(PAUSE).await;
        password += 1;

        let sent_at = Instant::now();
        write_password(&cluster.servers, password).await?;
        timeout(TIMEOUT, wait_for_password(&mut reports, password)).await?;
        latencies.push_ms(sent_at.elapsed());
    }
    report_median("rotation", "coffer", &latencies);
    Ok(())
}

/// Creates a named pipe, and returns the lines that containers write to it.
fn read_reports(pipe: &Path) -> Result<UnboundedReceiver<String>, Failure> {
    run(Command::new("mkfifo").arg(pipe))?;
    // A reader that is also a writer never sees the end of the pipe.
    let file = File::options().read(true).write(true).open(pipe)?;

    let (sender, receiver) = unbounded_channel();
    std::thread::spawn(move || {
        BufReader::new(file).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    Ok(receiver)
}

async fn start_container(engine: &Docker, pipe: &Path) -> io::Result<()> {
    let volume = json!({
        "Type": "volume",
        "Source": "shop",
        "Target": "/run/secrets",
        "VolumeOptions": { "DriverConfig": { "Name": "coffer" } },
    });
    let reports = json!({ "Type": "bind", "Source": pipe, "Target": "/reports" });
    let container = json!({
        "Image": docker::IMAGE,
        "Cmd": ["/busybox", "sh", "-c", SCRIPT],
        "Labels": { "coffer.on-rotation": "SIGHUP" },
        "StopSignal": "SIGKILL",
        "HostConfig": { "NetworkMode": "none", "Mounts": [volume, reports] },
    });
    engine.run(&container).await
}

async fn write_password(servers: &Servers, password: usize) -> io::Result<()> {
    let body = json!({ "data": { "password": password.to_string() } }).to_string();
    servers.connect(0).await?.call("POST", "/secret/data/db", &body).await.map(drop)
}

/// Waits until every container has reported this password.
async fn wait_for_password(reports: &mut UnboundedReceiver<String>, password: usize) {
    let suffix = format!(" {password}");
    let mut containers = BTreeSet::new();
    while containers.len() < CONTAINERS {
        let line = reports.recv().await.expect("the pipe should stay open");
        containers.extend(line.strip_suffix(&suffix).map(str::to_owned));
    }
}
