//! A new password for a service that runs on three nodes: here a rotation, there another secret and an update, which is how
//! Docker says it is done. Both from the first request until the last task reads the new one.

use std::error::Error;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use coffer_proto::spec::{Grant, ServiceSpec};
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_proto::v1::services_client::ServicesClient;
use coffer_proto::v1::{
    CreateServiceRequest, CreateValuesRequest, NewValue, NewVersion, RotateValuesRequest, ValueSpec,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::daemon::{Daemon, Scratch};
use crate::figures::Latencies;
use crate::packages::{run, unpack};
use crate::swarm::Swarm;

type Failure = Box<dyn Error>;

const NAME: &str = "db-password";
const PATIENCE: Duration = Duration::from_secs(60);
/// Writes down each value that it sees first.
const READER: &str = "while :; do read now < /run/secrets/db-password; [ \"$now\" = \"$old\" ] || echo \"$now\" >> \"$0/$$-$(cat /proc/sys/kernel/random/uuid)\"; old=$now; done";

async fn until(what: &str, mut is_so: impl FnMut() -> bool) -> Result<(), Failure> {
    let start = Instant::now();
    while !is_so() {
        if start.elapsed() > PATIENCE {
            return Err(format!("{what}: not in time").into());
        }
        sleep(Duration::from_micros(200)).await;
    }
    Ok(())
}

/// Rotates so often. Tasks are commands that never end.
pub async fn ours(managers: &[Daemon], dir: &Path, rounds: usize) -> Result<Latencies, Failure> {
    let out = Scratch::new(dir, "seen")?;
    fs::set_permissions(out.path(), fs::Permissions::from_mode(0o777))?;
    let wire = managers[0].connect().await?;
    let mut secrets = SecretsClient::new(wire.clone());
    let spec = Some(ValueSpec { name: NAME.to_owned(), ..ValueSpec::default() });
    let value = NewValue { spec, value: b"v0\n".to_vec(), ..NewValue::default() };
    let request = CreateValuesRequest { values: vec![value], request_id: Vec::new() };
    let secret = secrets.create(request).await?.into_inner().ids.remove(0);
    let (name, target, version) = (NAME.to_owned(), NAME.to_owned(), "current".to_owned());
    let grant = Grant { secret, name, target, version, mode: 0o444, ..Default::default() };
    let folder = out.path().display().to_string();
    let spec = ServiceSpec {
        name: "reader".to_owned(),
        command: ["sh", "-c", READER, &folder].map(str::to_owned).to_vec(),
        grants: vec![grant],
        is_global: true,
        ..ServiceSpec::default()
    };
    let request = CreateServiceRequest { spec: Some(spec), ..CreateServiceRequest::default() };
    ServicesClient::new(wire).create_service(request).await?;
    let seen = |value: &str| {
        let files = fs::read_dir(out.path()).into_iter().flatten().flatten();
        let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
        texts.filter(|text| text.lines().any(|line| line == value)).count()
    };
    until("all read", || seen("v0") == managers.len()).await?;
    let mut latencies = Latencies::default();
    for round in 1..=rounds {
        let value = format!("v{round}");
        let start = Instant::now();
        let version = NewVersion {
            reference: NAME.to_owned(),
            value: format!("{value}\n").into_bytes(),
            ..NewVersion::default()
        };
        let request = RotateValuesRequest { versions: vec![version], ..Default::default() };
        secrets.rotate(request).await?;
        until("all read the new one", || seen(&value) == managers.len()).await?;
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}

/// An archive of an image with a shell.
fn image(dir: &Path) -> io::Result<Vec<u8>> {
    let place = Scratch::new(dir, "image")?;
    unpack(&["busybox-static"], place.path())?;
    let root = place.path().join("root/bin");
    fs::create_dir_all(&root)?;
    let found = ["bin/busybox", "usr/bin/busybox"].map(|path| place.path().join(path));
    let found = found.iter().find(|path| path.exists()).ok_or(io::ErrorKind::NotFound)?;
    fs::copy(found, root.join("busybox"))?;
    for name in ["sh", "sleep"] {
        std::os::unix::fs::symlink("busybox", root.join(name))?;
    }
    let archive = place.path().join("image.tar");
    let mut tar = std::process::Command::new("tar");
    run(tar.arg("-cf").arg(&archive).arg("-C").arg(place.path().join("root")).arg("."))?;
    fs::read(archive)
}

/// Makes another secret and updates the service so often, all tasks at one time, and none of them is waited for when it ends.
/// A new task that runs has the new secret.
pub async fn theirs(swarm: &Swarm, dir: &Path, rounds: usize) -> Result<Latencies, Failure> {
    let (nodes, image) = (swarm.pids().len(), image(dir)?);
    for number in 0..nodes {
        swarm.import(u16::try_from(number)?, "box", &image).await?;
    }
    let secret = async |value: &str| -> Result<Value, Failure> {
        // Base64 is not needed for what both sides take as it is.
        let made = json!({"Name": format!("{NAME}-{value}"), "Data": "djAK"});
        let made = swarm.call(0, "POST", "/secrets/create", made).await?;
        let file = json!({"Name": NAME, "UID": "0", "GID": "0", "Mode": 292});
        let name = format!("{NAME}-{value}");
        Ok(json!([{"File": file, "SecretID": made["ID"], "SecretName": name}]))
    };
    let mut spec = json!({
        "Name": "reader",
        "Mode": {"Global": {}},
        "UpdateConfig": {"Parallelism": 0},
        "TaskTemplate": {"ContainerSpec": {
            "Image": "box:latest", "Command": ["sleep", "1000000"], "StopSignal": "SIGKILL",
            "Secrets": secret("0").await?,
        }},
    });
    let made = swarm.call(0, "POST", "/services/create", spec.clone()).await?;
    let id = made["ID"].as_str().ok_or("no service")?.to_owned();
    let running = async |value: &str| -> Result<bool, Failure> {
        let tasks = swarm.call(0, "GET", "/tasks", Value::Null).await?;
        let name = json!(format!("{NAME}-{value}"));
        let runs = |task: &&Value| {
            task["Status"]["State"] == "running"
                && task["Spec"]["ContainerSpec"]["Secrets"][0]["SecretName"] == name
        };
        Ok(tasks.as_array().into_iter().flatten().filter(runs).count() == nodes)
    };
    let all_run = async |value: &str| -> Result<(), Failure> {
        let start = Instant::now();
        while !running(value).await? {
            if start.elapsed() > PATIENCE {
                return Err("an update did not come to its end".into());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    };
    all_run("0").await?;
    let mut latencies = Latencies::default();
    for round in 1..=rounds {
        let value = round.to_string();
        let start = Instant::now();
        spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = secret(&value).await?;
        let known = swarm.call(0, "GET", &format!("/services/{id}"), Value::Null).await?;
        let path = format!("/services/{id}/update?version={}", known["Version"]["Index"]);
        swarm.call(0, "POST", &path, spec.clone()).await?;
        all_run(&value).await?;
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}
