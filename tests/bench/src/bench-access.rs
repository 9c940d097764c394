//! Benchmarks access control with 1,000 identities and 10,000 bindings. It compares the CPU time
//! per create and read with a version that has no access control, in paired runs. It also times a
//! single decision, and a filtered list over 100,000 secrets. Needs root in order to call as other
//! users.

use std::error::Error;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bench::creates::{Creator, Reader};
use bench::daemon::{Daemon, sibling_binary};
use bench::figures::{Latencies, Table, median};
use bench::load::{connection_count, run_load};
use bench::wire::Wire;
use clap::Parser;
use coffer_core::access::{
    Binding, FOREVER, Identity, IdentityName, Kind, Login, Names, Policy, Role, Verb,
};
use coffer_core::id::{NodeId, ObjectId};
use coffer_core::time::Timestamp;
use coffer_proto::v1::access_client::AccessClient;
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_proto::v1::{
    self, GrantRequest, ListSecretsRequest, RevokeRequest, UpdateIdentityRequest,
};
use serde_json::json;
use tokio::task::JoinSet;

const IDENTITIES: u32 = 1_000;
const BINDINGS_EACH: u32 = 10;
const FIRST_UID: u32 = 20_000;
const CLIENTS: usize = 64;
/// The name prefix on which the first identity's last binding grants access.
const ALLOWED_PREFIX: &str = "team0-9";

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Measures the cost of access control.
#[derive(Parser)]
struct Args {
    /// Path to cofferd, if it is not in the same directory as this program
    #[arg(long)]
    cofferd: Option<PathBuf>,
    /// Path to a cofferd version without access control, as the baseline
    #[arg(long)]
    before: PathBuf,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 2.0)]
    secs: f64,
    #[arg(long, default_value_t = 10)]
    pairs: usize,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    #[arg(long)]
    json: bool,
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    let args = Args::parse();
    let cofferd = args.cofferd.clone().unwrap_or_else(|| sibling_binary("cofferd"));
    let dir = std::path::absolute(&args.dir)?;
    let mut pairs = Vec::new();
    for pair in 0..args.pairs {
        let mut cpu_times = [[0.0; 2]; 2];
        // Alternate which of the two systems is measured first.
        for side in [pair % 2, 1 - pair % 2] {
            cpu_times[side] =
                cpu_us([&args.before, &cofferd][side], &dir, side == 1, args.secs).await?;
        }
        pairs.push(cpu_times);
    }
    let mut table =
        Table::new(&["measurement", "baseline (us)", "current (us)", "median ratio", "target"]);
    for (column, label) in ["CPU per create", "CPU per read"].into_iter().enumerate() {
        let [baseline, current] =
            [0, 1].map(|side| median(pairs.iter().map(|cpu_times| cpu_times[side][column])));
        let ratio =
            median(pairs.iter().map(|[baseline, current]| current[column] / baseline[column]));
        table.add_row(vec![
            json!(label),
            json!(baseline),
            json!(current),
            json!(ratio),
            json!("1.05"),
        ]);
    }
    for (label, micros, target) in [
        ("one access decision", decision_us()?, "2 us"),
        ("list 100 secrets, p50", list_us(&cofferd, &dir).await?, "2000 us"),
    ] {
        table.add_row(vec![json!(label), json!(null), json!(micros), json!(null), json!(target)]);
    }
    table.print(args.json);
    Ok(())
}

/// Returns the manager's CPU time per create and per read, for a non-root caller.
async fn cpu_us(program: &Path, dir: &Path, has_permissions: bool, secs: f64) -> Result<[f64; 2]> {
    let daemon = Daemon::init(program, dir).await?;
    if has_permissions {
        bind_all(&daemon).await?;
    }
    let config = format!("{ALLOWED_PREFIX}-config");
    Reader::new(daemon.connect().await?, &config).create_config(1024).await?;
    let mut channels = Vec::new();
    for _ in 0..connection_count(CLIENTS) {
        channels.push(daemon.connect_as(FIRST_UID).await?);
    }
    let channels = || channels.iter().cloned().cycle().take(CLIENTS);
    let secs = Duration::from_secs_f64(secs);
    let server_pids = [daemon.pid()];
    let readers = channels().map(|channel| Reader::new(channel, &config));
    let reads = run_load(readers.collect(), secs, &server_pids, &[]).await?;
    let creators = channels()
        .enumerate()
        .map(|(n, channel)| Creator::new(channel, format!("{ALLOWED_PREFIX}-{n}"), 1, 1024));
    Ok([run_load(creators.collect(), secs, &server_pids, &[]).await?.server_us, reads.server_us])
}

fn bindings_of(identity: u32) -> impl Iterator<Item = v1::Binding> {
    (0..BINDINGS_EACH).map(move |n| v1::Binding {
        identity: format!("person{identity}"),
        role: "developer".to_owned(),
        names: format!("team{identity}-{n}-*"),
        until: 0,
    })
}

/// Creates the identities and their bindings, and maps each identity to a local user. Revokes the
/// local group's default role, so that a user has only the permissions of its own bindings.
async fn bind_all(daemon: &Daemon) -> Result<()> {
    let mut access = AccessClient::new(daemon.connect().await?);
    let [identity_name, role, names] = ["local:coffer", "viewer", "*"].map(str::to_owned);
    let binding = Some(v1::Binding { identity: identity_name, role, names, until: 0 });
    access.revoke(RevokeRequest { binding }).await?;

    let mut swarm = v1::cluster_client::ClusterClient::new(daemon.connect().await?);
    let node = swarm.inspect(v1::InspectClusterRequest {}).await?.into_inner().node_id;
    let mut tasks = JoinSet::new();
    for identity in 0..IDENTITIES {
        tasks.spawn(bind(access.clone(), identity, format!("{node}:{}", FIRST_UID + identity)));
    }
    Ok(tasks.join_all().await.into_iter().collect::<std::result::Result<(), _>>()?)
}

async fn bind(
    mut access: AccessClient<Wire>,
    identity: u32,
    add_user: String,
) -> std::result::Result<(), tonic::Status> {
    let name = format!("person{identity}");
    access.update_identity(UpdateIdentityRequest { name, add_user, ..Default::default() }).await?;
    for binding in bindings_of(identity) {
        access.grant(GrantRequest { binding: Some(binding), dry_run: false }).await?;
    }
    Ok(())
}

/// Times one access decision, including the lookup of the caller's identity. The calls cycle
/// through all identities, and each asks for a name that only its last binding covers.
fn decision_us() -> Result<f64> {
    let mut policy = Policy::empty();
    let node = NodeId::from_entropy([1; 17]);
    for number in 0..IDENTITIES {
        let name = IdentityName::parse(&format!("person{number}"))?;
        let mut identity = Identity::new(ObjectId::MIN, name.clone());
        identity.logins.insert(Login::User(node, FIRST_UID + number));
        policy.put_identity(identity);
        for binding in bindings_of(number) {
            let identity_name = name.clone();
            let names = Names::parse(&binding.names)?;
            policy.put_binding(Binding {
                identity: identity_name,
                role: Role::Developer,
                names,
                until: FOREVER,
            });
        }
    }
    let requests: Vec<_> =
        (0..IDENTITIES).map(|n| (FIRST_UID + n, format!("team{n}-9-db"))).collect();
    let start = Instant::now();
    let count = 1_000_000;
    for (uid, name) in requests.iter().cycle().take(count) {
        let permissions = black_box(&policy)
            .permissions_of_user(Some(Login::User(node, *uid)), Timestamp::default());
        assert!(permissions.may(Verb::Read, Kind::Secret, name));
    }
    Ok(start.elapsed().as_secs_f64() * 1e6 / count as f64)
}

/// Returns the list latency for a caller who may see only the 1% of secrets that sort last.
async fn list_us(program: &Path, dir: &Path) -> Result<f64> {
    let daemon = Daemon::init(program, dir).await?;
    bind_all(&daemon).await?;
    for prefix in (0..99).map(|n| format!("other{n}")).chain([ALLOWED_PREFIX.to_owned()]) {
        Creator::new(daemon.connect().await?, prefix, 1_000, 64).create().await?;
    }
    let mut client = SecretsClient::new(daemon.connect_as(FIRST_UID).await?);
    let mut latencies = Latencies::default();
    for _ in 0..1_000 {
        let start = Instant::now();
        let listed = client.list(ListSecretsRequest::default()).await?.into_inner().values;
        latencies.push(start.elapsed());
        assert!(
            listed.len() == 100
                && listed
                    .iter()
                    .flat_map(|secret| &secret.spec)
                    .all(|spec| spec.name.starts_with(ALLOWED_PREFIX))
        );
    }
    Ok(latencies.percentiles([0.5])[0])
}
