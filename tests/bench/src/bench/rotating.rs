//! Measures a password change for a service on three nodes, from the first request until the last
//! task reads the new value. Coffer rotates the secret. Swarm creates a new secret and updates the
//! service, as Docker recommends.

use std::error::Error;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use coffer_proto::spec::{Grant, ServiceSpec};
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_proto::v1::services_client::ServicesClient;
use coffer_proto::v1::{
    CreateSecretsRequest, CreateServiceRequest, NewValue, NewVersion, RotateSecretsRequest,
    SecretSpec,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::daemon::{Daemon, Scratch};
use crate::figures::Latencies;
use crate::packages::run;
use crate::swarm::Swarm;

type Failure = Box<dyn Error>;

const NAME: &str = "db-password";
const TIMEOUT: Duration = Duration::from_secs(60);
/// A script that logs each new value it sees.
const READER: &str = "while :; do read now < /run/secrets/db-password; [ \"$now\" = \"$old\" ] || echo \"$now\" >> \"$0/$$-$(cat /proc/sys/kernel/random/uuid)\"; old=$now; done";

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) -> Result<(), Failure> {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() > TIMEOUT {
            return Err(format!("timed out waiting until {description}").into());
        }
        sleep(Duration::from_micros(200)).await;
    }
    Ok(())
}

/// Measures `rounds` rotations in Coffer, with long-running command tasks.
pub async fn measure_coffer(
    managers: &[Daemon],
    dir: &Path,
    rounds: usize,
) -> Result<Latencies, Failure> {
    let scratch = Scratch::new(dir, "seen")?;
    fs::set_permissions(scratch.path(), fs::Permissions::from_mode(0o777))?;
    let wire = managers[0].connect().await?;
    let mut secrets = SecretsClient::new(wire.clone());
    let spec = Some(SecretSpec { name: NAME.to_owned(), ..SecretSpec::default() });
    let value = NewValue { spec, value: b"v0\n".to_vec(), ..NewValue::default() };
    let request = CreateSecretsRequest { values: vec![value], request_id: Vec::new() };
    let secret = secrets.create(request).await?.into_inner().ids.remove(0);
    let name = NAME.to_owned();
    let target = NAME.to_owned();
    let version = "current".to_owned();
    let grant = Grant { secret, name, target, version, mode: 0o444, ..Default::default() };
    let out_dir = scratch.path().display().to_string();
    let spec = ServiceSpec {
        name: "reader".to_owned(),
        command: ["sh", "-c", READER, &out_dir].map(str::to_owned).to_vec(),
        grants: vec![grant],
        is_global: true,
        ..ServiceSpec::default()
    };
    let request = CreateServiceRequest { spec: Some(spec), ..CreateServiceRequest::default() };
    ServicesClient::new(wire).create_service(request).await?;
    let count_readers = |value: &str| {
        let files = fs::read_dir(scratch.path()).into_iter().flatten().flatten();
        let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
        texts.filter(|text| text.lines().any(|line| line == value)).count()
    };
    wait_until("all tasks have read the secret", || count_readers("v0") == managers.len()).await?;
    let mut latencies = Latencies::default();
    for round in 1..=rounds {
        let value = format!("v{round}");
        let start = Instant::now();
        let version = NewVersion {
            reference: NAME.to_owned(),
            value: format!("{value}\n").into_bytes(),
            ..NewVersion::default()
        };
        let request = RotateSecretsRequest { versions: vec![version], ..Default::default() };
        secrets.rotate(request).await?;
        wait_until("all tasks have read the new value", || count_readers(&value) == managers.len())
            .await?;
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}

/// Builds a tar archive of an image that contains a shell.
fn image(engines: &Path, dir: &Path) -> io::Result<Vec<u8>> {
    let scratch = Scratch::new(dir, "image")?;
    let root = scratch.path().join("root/bin");
    fs::create_dir_all(&root)?;
    let candidates = ["bin/busybox", "usr/bin/busybox"].map(|path| engines.join(path));
    let busybox = candidates.iter().find(|path| path.exists()).ok_or(io::ErrorKind::NotFound)?;
    fs::copy(busybox, root.join("busybox"))?;
    for name in ["sh", "sleep"] {
        std::os::unix::fs::symlink("busybox", root.join(name))?;
    }
    let archive = scratch.path().join("image.tar");
    let mut tar = std::process::Command::new("tar");
    run(tar.arg("-cf").arg(&archive).arg("-C").arg(scratch.path().join("root")).arg("."))?;
    fs::read(archive)
}

/// Measures `rounds` secret replacements in Swarm. All tasks are updated at once, and old ones are
/// killed immediately. A new task has the new secret as soon as it is running.
pub async fn measure_swarm(
    swarm: &Swarm,
    engines: &Path,
    dir: &Path,
    rounds: usize,
) -> Result<Latencies, Failure> {
    let nodes = swarm.pids().len();
    let image = image(engines, dir)?;
    for number in 0..nodes {
        swarm.import(u16::try_from(number)?, "box", &image).await?;
    }
    let create_secret = async |value: &str| -> Result<Value, Failure> {
        // The contents do not matter, so use a fixed value instead of encoding one.
        let body = json!({"Name": format!("{NAME}-{value}"), "Data": "djAK"});
        let response = swarm.call(0, "POST", "/secrets/create", body).await?;
        let file = json!({"Name": NAME, "UID": "0", "GID": "0", "Mode": 292});
        let name = format!("{NAME}-{value}");
        Ok(json!([{"File": file, "SecretID": response["ID"], "SecretName": name}]))
    };
    let mut spec = json!({
        "Name": "reader",
        "Mode": {"Global": {}},
        "UpdateConfig": {"Parallelism": 0},
        "TaskTemplate": {"ContainerSpec": {
            "Image": "box:latest", "Command": ["sleep", "1000000"], "StopSignal": "SIGKILL",
            "Secrets": create_secret("0").await?,
        }},
    });
    let response = swarm.call(0, "POST", "/services/create", spec.clone()).await?;
    let id = response["ID"].as_str().ok_or("the engine did not return a service ID")?.to_owned();
    let all_running = async |value: &str| -> Result<bool, Failure> {
        let tasks = swarm.call(0, "GET", "/tasks", Value::Null).await?;
        let name = json!(format!("{NAME}-{value}"));
        let is_running = |task: &&Value| {
            task["Status"]["State"] == "running"
                && task["Spec"]["ContainerSpec"]["Secrets"][0]["SecretName"] == name
        };
        Ok(tasks.as_array().into_iter().flatten().filter(is_running).count() == nodes)
    };
    let wait_for_tasks = async |value: &str| -> Result<(), Failure> {
        let start = Instant::now();
        while !all_running(value).await? {
            if start.elapsed() > TIMEOUT {
                return Err("timed out waiting for the service update".into());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    };
    wait_for_tasks("0").await?;
    let mut latencies = Latencies::default();
    for round in 1..=rounds {
        let value = round.to_string();
        let start = Instant::now();
        spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = create_secret(&value).await?;
        let service = swarm.call(0, "GET", &format!("/services/{id}"), Value::Null).await?;
        let path = format!("/services/{id}/update?version={}", service["Version"]["Index"]);
        swarm.call(0, "POST", &path, spec.clone()).await?;
        wait_for_tasks(&value).await?;
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}
