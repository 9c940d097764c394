//! Measures a renewal of a service's certificate, from the request until the last task reads the
//! new file. The benchmark program is also the task.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use coffer_proto::spec::{CertificateGrant, ServiceSpec};
use coffer_proto::v1::certs_client::CertsClient;
use coffer_proto::v1::services_client::ServicesClient;
use coffer_proto::v1::{CreateServiceRequest, RemoveServiceRequest, RenewCertsRequest};
use tokio::time::sleep;

use crate::Failure;
use crate::daemon::{Daemon, Scratch};
use crate::figures::Latencies;
use crate::reader::now_ns;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before the first renewal. A task's files are not switched in its first second.
pub const SETTLE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs as the task, and logs the time at which each certificate is first seen.
pub fn log_new_certificates(out_dir: &Path) -> Result<(), Failure> {
    let mut log = File::create(out_dir.join(now_ns().to_string()))?;
    let mut last = Vec::new();
    loop {
        let certificate = fs::read("/run/secrets/web/cert.pem")?;
        if certificate != last {
            log.write_all(format!("{}\n", now_ns()).as_bytes())?;
            last = certificate;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Renews a certificate `count` times under one task on each manager.
pub async fn measure(
    managers: &[Daemon],
    dir: &Path,
    grant: CertificateGrant,
    count: usize,
) -> Result<Latencies, Failure> {
    let scratch = Scratch::new(dir, "renewals")?;
    let program = scratch.path().join("task");
    let out_dir = scratch.path().join("out");
    fs::copy(std::env::current_exe()?, &program)?;
    fs::create_dir(&out_dir)?;
    for (path, mode) in [(scratch.path(), 0o755), (&program, 0o755), (&out_dir, 0o777)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    let service = format!("web-{}", grant.per);
    let spec = ServiceSpec {
        name: service.clone(),
        command: vec![program.display().to_string(), format!("--follow={}", out_dir.display())],
        certificates: vec![CertificateGrant { target: "web".into(), key_mode: 0o400, ..grant }],
        is_global: true,
        ..ServiceSpec::default()
    };
    let wire = managers[0].connect().await?;
    let mut services = ServicesClient::new(wire.clone());
    let mut certs = CertsClient::new(wire);
    services
        .create_service(CreateServiceRequest { spec: Some(spec), ..Default::default() })
        .await?;
    last_switch_ns(&out_dir, managers.len(), 0).await?;
    sleep(SETTLE).await;
    let mut latencies = Latencies::default();
    for _ in 0..count {
        let start_ns = now_ns();
        certs.renew(RenewCertsRequest { service: service.clone() }).await?;
        let end_ns = last_switch_ns(&out_dir, managers.len(), start_ns).await?;
        latencies.push(Duration::from_nanos((end_ns - start_ns).try_into()?));
    }
    services.remove(RemoveServiceRequest { reference: service }).await?;
    Ok(latencies)
}

/// Waits until every task has seen a new value since `start_ns`, and returns the last time.
pub async fn last_switch_ns(out_dir: &Path, tasks: usize, start_ns: u128) -> Result<u128, Failure> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        sleep(POLL_INTERVAL).await;
        let logs =
            fs::read_dir(out_dir)?.flatten().flat_map(|file| fs::read_to_string(file.path()));
        let times = logs.filter_map(|log| log.lines().last()?.rsplit(' ').next()?.parse().ok());
        let times: Vec<u128> = times.filter(|time_ns| *time_ns > start_ns).collect();
        if times.len() == tasks {
            return Ok(times.into_iter().fold(start_ns, u128::max));
        }
    }
    Err("a task did not see the new value: is --dir outside /tmp, and open to all users?".into())
}
