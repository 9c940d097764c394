//! Benchmarks `coffer audit` queries and daemon startup with ten million audit records spanning a
//! year. The records are written directly into a stopped manager's files, and take 2.5 GB.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use bench::daemon::{AUDIT_MAX_BYTES, Daemon, sibling_binary};
use bench::figures::{Table, median};
use clap::Parser;
use coffer_audit::{Record, Settings};
use coffer_core::access::Call;
use coffer_core::audit::attribution::Attribution;
use coffer_core::id::ObjectId;
use coffer_core::state::command::Actor;
use coffer_core::time::Timestamp;
use coffer_manager::Files;
use coffer_storage::log::LogKey;
use rustix::process::Signal;
use serde_json::json;

const SECRETS: u64 = 10_000;
const IDENTITIES: u64 = 1_000;
const SPAN_NS: u64 = 360 * 86_400 * 1_000_000_000;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Measures audit queries.
#[derive(Parser)]
struct Args {
    /// Path to cofferd, if it is not next to this program; `coffer` must be in the same directory
    #[arg(long)]
    cofferd: Option<PathBuf>,
    #[arg(long, default_value_t = 10_000_000)]
    records: u64,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let args = Args::parse();
    let cofferd =
        std::path::absolute(args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd")))?;
    let mut daemon = Daemon::init(&cofferd, &std::path::absolute(&args.dir)?).await?;
    daemon.stop(Signal::TERM)?;
    let socket = daemon.socket();
    let coffer = |line: &str| -> Result<(f64, usize)> {
        let started = Instant::now();
        let mut command = Command::new(cofferd.with_file_name("coffer"));
        let output =
            command.arg(format!("-Hunix://{}", socket.display())).args(line.split(' ')).output()?;
        if !output.status.success() {
            return Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        Ok((
            started.elapsed().as_secs_f64(),
            String::from_utf8_lossy(&output.stdout).lines().count(),
        ))
    };
    let time_to_success = async |line: &str, started: Instant| loop {
        match coffer(line) {
            Ok(_) => return Ok(started.elapsed().as_secs_f64()),
            Err(error) if started.elapsed().as_secs() > 600 => return Err(error),
            Err(_) => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
        }
    };
    let mut table = Table::new(&["measurement", "time (s)", "output lines", "target (s)"]);
    let started = Instant::now();
    daemon.start_again()?;
    let empty_secs = time_to_success("secret create --generate 16 one", started).await?;
    daemon.stop(Signal::TERM)?;
    fill(&daemon.state_dir(), args.records)?;
    let started = Instant::now();
    daemon.start_again()?;
    let full_secs = time_to_success("secret create --generate 16 two", started).await?;
    let query_secs = time_to_success("audit -n 1", started).await?;
    for (label, seconds, target) in [
        ("startup to first write, empty audit log", empty_secs, None),
        ("startup to first write", full_secs, Some(empty_secs + 2.0)),
        ("startup to first query", query_secs, None),
    ] {
        table.add_row(vec![json!(label), json!(seconds), json!(null), json!(target)]);
    }
    let id = secret(77);
    for line in [
        "audit".to_owned(),
        format!("audit reads {id} --since 7d"),
        format!("audit reads {id} --since 365d"),
        format!("audit --object {id} --changes --since 365d"),
        "audit --who user-7 --since 30d".to_owned(),
        "audit --who nobody --since 365d".to_owned(),
        "audit --since 200d --until 4799h".to_owned(),
        // Each filter matches many blocks of records, but few records match both.
        "audit --who user-7 --call rotate --since 365d".to_owned(),
    ] {
        let runs = [coffer(&line)?, coffer(&line)?, coffer(&line)?];
        table.add_row(vec![
            json!(line),
            json!(median(runs.map(|run| run.0))),
            json!(runs[0].1),
            json!(2),
        ]);
    }
    table.add_row(vec![
        json!("audit verify"),
        json!(coffer("audit verify")?.0),
        json!(null),
        json!(null),
    ]);
    table.print(args.json);
    Ok(())
}

fn secret(number: u64) -> ObjectId {
    ObjectId::parse(&format!("{number:025}")).expect("the ID has 25 digits")
}

/// Writes records for random secrets and users, with nine reads per rotation.
fn fill(state_dir: &Path, count: u64) -> Result<()> {
    let files = Files::read(&state_dir.join("cluster"), None)?;
    let node = Some(files.membership.node);
    let key = LogKey { context: files.membership.context(), disk_key: Arc::new(files.disk_key) };
    let audit = coffer_manager::audit::open(
        &files.dir,
        &key,
        Settings { max_bytes: AUDIT_MAX_BYTES, ..Settings::default() },
    )?;
    let start = Timestamp::from_nanos(coffer_os::clock::now().nanos() - SPAN_NS);
    let make_record = |number: u64| {
        let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let hash = (hash ^ hash >> 31).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 16;
        let call = if number.is_multiple_of(10) { Call::SecretsRotate } else { Call::SecretsRead };
        let actor = Actor {
            uid: u32::MAX - 1,
            call: call.number(),
            node,
            address: Some([10, 0, 0, 9].into()),
            ..Actor::CLUSTER
        };
        let identity = format!("user-{}", hash / SECRETS % IDENTITIES);
        let login = "session 3fa2c1d0".to_owned();
        let binding = "team developer shop-*".to_owned();
        let attribution = Attribution { identity, login, binding, ..Attribution::default() };
        let record = Record::new(start.plus(SPAN_NS / count * number), actor, Some(attribution));
        Record { index: 1_000 + number, touched: vec![secret(hash % SECRETS)], ..record }
    };
    for first in (0..count).step_by(10_000) {
        audit.record_applied((first..count.min(first + 10_000)).map(make_record).collect());
    }
    Ok(audit.flush()?)
}
