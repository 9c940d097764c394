//! The daemon's startup and clean shutdown.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use coffer_agent::volumes::{Directories, Volumes, credentials};
use coffer_agent::{Delivery, DeliveryContext, InheritedTasks, TakeoverError, pulse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::api;
use crate::api::remote::{Remote, RemoteError};
pub use crate::api::serve_nodes;
use coffer_audit::secret_access::{self, OpenLog};
use coffer_core::feature::MOVE_FROM_0_10;
use coffer_manager::{CLUSTER, Limits, ManagerError};
use coffer_os::disk_space::Space;
use coffer_os::error_chain::chain;
use coffer_os::host_port::ResolvedHosts;
use coffer_os::oom;
use coffer_os::rootless::{self, RootlessError};
use coffer_os::state_dir::{RunDir, StateDir, StateDirError};
use coffer_os::systemd::{self, READY, STOPPING};
use coffer_runner::supervisor::client::SupervisorClient;
use coffer_runner::{Confiner, Engine, supervisor};
use coffer_storage::{disk_key, home, log};

use crate::args::{Args, DOCKER_SOCKET, DeliveryMethod, Runner};
use crate::node::{Config, Daemon, Inheritance};
use crate::{logging, metrics};

/// The exit code for an invalid command line, as in Docker.
const EXIT_USAGE: u8 = 125;
/// The lower bound on the default for `--task-data-memory`.
const TASK_DATA_BYTES_MIN: u64 = 32 << 20;
/// How long open calls may take to finish during shutdown.
const DRAIN: Duration = Duration::from_secs(2);

/// An error that stopped the daemon or prevented it from starting.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("cofferd must run as root or be started with --rootless or --dedicated")]
    NotRoot,
    #[error(
        "a dedicated manager runs no tasks and serves no volumes: remove {0} from its flags, or its variable from /etc/default/coffer"
    )]
    NotDedicated(&'static str),
    #[error(transparent)]
    Rootless(#[from] RootlessError),
    #[error("--runner docker requires root: remove --rootless")]
    RootlessEngine,
    #[error(
        "{} was written by Coffer 0.10, which this version cannot read. Nothing was changed, so 0.10 \
         can still start with it. {MOVE_FROM_0_10}",
        .0.display()
    )]
    OldStateDir(PathBuf),
    #[error(transparent)]
    Home(#[from] StateDirError),
    #[error("--delivery fuse is not available")]
    NoFuse(#[source] coffer_fusefs::NoFuse),
    #[error("cannot determine the current directory")]
    Path(#[source] io::Error),
    #[error("cannot open the secret access log")]
    Opens(#[source] io::Error),
    #[error("cannot start a thread")]
    Pulse(#[source] io::Error),
    #[error("cannot flush the state directory or remove its unfinished files; check its disk")]
    Draft(#[source] io::Error),
    #[error("cannot set up {what}")]
    Runtime {
        what: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("cannot deliver secrets")]
    Delivery(#[from] coffer_fusefs::StartError),
    #[error(transparent)]
    Held(#[from] TakeoverError),
    #[error(transparent)]
    Manager(#[from] ManagerError),
    #[error("cannot serve metrics at {addr}: choose another --metrics-addr")]
    Metrics {
        addr: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error("cannot serve secret volumes")]
    Volumes(#[source] io::Error),
    #[error(
        "mounting volumes for the Docker Engine requires root: remove either --volumes or --rootless"
    )]
    RootlessVolumes,
    #[error("cannot serve the API socket")]
    Serve(#[source] tonic::transport::Error),
}

/// Runs the daemon.
pub fn main() -> ExitCode {
    let args = match Args::try_parse() {
        Ok(args) => args,
        Err(error) => return print_usage(&error),
    };
    logging::start(args.log_format, args.log_level);
    #[cfg(feature = "planted")]
    crate::planted::choose();
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{}", chain(&error));
            ExitCode::FAILURE
        }
    }
}

/// Prints the help, the version or a usage error, and returns the exit code that goes with it.
fn print_usage(error: &clap::Error) -> ExitCode {
    // Ignore errors from a closed terminal.
    error.print().ok();
    if error.use_stderr() { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS }
}

fn run(args: Args) -> Result<(), StartError> {
    let is_root = rustix::process::geteuid().is_root();
    if args.dedicated {
        refuse_work(&args)?;
    } else if args.rootless && !is_root {
        rootless::enter()?;
    } else if !is_root {
        return Err(StartError::NotRoot);
    }

    prepare_process(&args);
    refuse_old_state(&args.state_dir)?;

    let runtime = build_runtime()
        .map_err(|source| StartError::Runtime { what: "the async runtime", source })?;
    runtime.block_on(serve(args, is_root))
}

/// Refuses a state directory of Coffer 0.10. Call this before locking the directory, which writes to
/// it, and before taking over any task.
fn refuse_old_state(state_dir: &Path) -> Result<(), StartError> {
    // If the file cannot be read, opening the cluster reports that in detail.
    match home::at(state_dir).read_closed(&Path::new(CLUSTER).join(disk_key::NAME)) {
        Ok(file) if file.starts_with(disk_key::HEAD_OF_0_10) => {
            Err(StartError::OldStateDir(state_dir.to_owned()))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Raises the process's limits and protects its memory. Failures here only cause warnings.
fn prepare_process(args: &Args) {
    raise_open_file_limit();
    // Linux 5.10 counts tasks' BPF programs as locked memory, even for root. If the limit cannot be
    // raised, the failure is reported when a task starts.
    setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None }).ok();
    if let Err(error) = oom::protect()
        && !args.dedicated
    {
        tracing::warn!(%error, "when memory runs out, the kernel may kill cofferd before a task: preventing this requires root with CAP_SYS_RESOURCE");
    }

    // Keep new files private, regardless of the inherited umask.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    for shortfall in coffer_memory::harden().shortfalls {
        tracing::warn!(hint = shortfall.hint, error = %shortfall.source, "{}", shortfall.problem);
    }
}

fn build_runtime() -> io::Result<tokio::runtime::Runtime> {
    // Use half the CPUs, leaving the rest for clients. Most of the work is sequential, so more
    // threads would only add handoffs.
    let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    // Honor `TOKIO_WORKER_THREADS`, which lets tests on a small machine simulate a large one.
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        runtime.worker_threads(cpus.div_ceil(2));
    }
    runtime.enable_all().build()
}

/// Refuses the flags that contradict `--dedicated`.
fn refuse_work(args: &Args) -> Result<(), StartError> {
    let flags = [
        ("--volumes", args.volumes),
        ("--runner", args.runner == Runner::Docker),
        ("--docker-host", args.docker_host.is_some()),
        ("--rootless", args.rootless),
    ];
    let conflict = flags.into_iter().find(|(_, is_set)| *is_set);
    conflict.map_or(Ok(()), |(flag, _)| Err(StartError::NotDedicated(flag)))
}

/// Raises the soft limit on open files, because each task needs several descriptors. The low
/// default only exists for programs that cannot handle more.
fn raise_open_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "cannot raise the limit on open files, which restricts how many tasks can run");
    }
}

/// Starts the daemon, serves until it is told to stop, and shuts it down.
async fn serve(mut args: Args, is_root: bool) -> Result<(), StartError> {
    // Under a supervisor, the previous daemon's tasks are still running.
    let (supervisor, mut inherited) = if args.held {
        SupervisorClient::take_over().map_err(TakeoverError::from)?
    } else {
        Default::default()
    };

    let opens = OpenLog::default();
    let context = DeliveryContext::new(opens.clone(), supervisor.clone());
    credentials::refuse_inherited(&mut inherited, &supervisor);
    // Do this first, because tasks may be blocked reading their secrets.
    let InheritedTasks { shared, tasks } = coffer_agent::inherit(inherited, &context)?;

    let notify_socket = std::env::var_os("NOTIFY_SOCKET");
    let is_rootless = args.rootless && !is_root;
    let (state_dir, run_dir) = prepare_dirs(&mut args, is_rootless)?;

    let delivery = match shared {
        Some(shared) => Delivery::from_inherited(shared, context),
        None => start_delivery(&args, context)?,
    };
    opens.write_to(&state_dir.path().join(secret_access::DIRECTORY)).map_err(StartError::Opens)?;
    let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
    tracing::info!(delivery = delivery.name(), %kernel, "starting");

    let metrics = metrics_listener(args.metrics_addr).await?;
    let remote = Remote::open(args.api()).await?;
    let space = Space::watch(args.state_dir.clone())
        .map_err(|source| StartError::Runtime { what: "the disk space monitor", source })?;
    let inheritance = Inheritance { supervisor: supervisor.clone(), tasks };
    let (volumes, serves_docker) = create_volume_service(&args, is_rootless, &opens)?;
    let config = build_config(args, space, is_rootless, inheritance, volumes.clone());

    // From here on, a shutdown signal cannot be missed.
    let stop_signal = shutdown_signal()?;
    let daemon = Daemon::start(config, delivery).await?;
    let metrics = metrics.map(|listener| metrics::MetricsServer::start(listener, &daemon));

    let socket = listen(&run_dir)?;
    let credentials = credentials::serve(&run_dir, volumes.as_ref(), &supervisor);
    let podman =
        volumes.as_ref().map(Volumes::serve_podman).transpose().map_err(StartError::Volumes)?;
    if serves_docker && let Some(volumes) = &volumes {
        volumes.serve_docker().map_err(StartError::Volumes)?;
    }

    // Report readiness only now that the sockets exist.
    supervisor.notify_serving();
    pulse::start(daemon.delivery(), supervisor).map_err(StartError::Pulse)?;
    systemd::notify(notify_socket.as_deref(), READY);
    tracing::info!(socket = %run_dir.socket().display(), "serving");

    let unlock_task = daemon.start_auto_unlock();
    let served = serve_until_stopped(socket, remote, &daemon, stop_signal, notify_socket).await;

    // Shut down in order even if the server failed, and only then report its error.
    if let Some(volumes) = &volumes {
        volumes.stop_serving();
    }
    drop((credentials, podman));
    if let Some(server) = metrics {
        server.stop().await;
    }
    daemon.stop_auto_unlock(unlock_task).await;
    daemon.shutdown().await;
    opens.end();
    // If this fails, the next start replaces the stale socket.
    std::fs::remove_file(run_dir.socket()).ok();
    served.map_err(StartError::Serve)
}

/// Locks the state directory and prepares the run directory. Their paths in `args` become absolute,
/// which is needed to hide them from tasks.
fn prepare_dirs(args: &mut Args, is_rootless: bool) -> Result<(StateDir, RunDir), StartError> {
    args.state_dir = std::path::absolute(&args.state_dir).map_err(StartError::Path)?;
    args.run_dir = std::path::absolute(&args.run_dir).map_err(StartError::Path)?;

    let state_dir = StateDir::acquire(&args.state_dir)?;
    if is_rootless && args.runner == Runner::Docker {
        return Err(StartError::RootlessEngine);
    }
    let run_dir = RunDir::prepare(&args.run_dir, is_rootless)?;
    coffer_manager::remove_draft(state_dir.path()).map_err(StartError::Draft)?;
    Ok((state_dir, run_dir))
}

/// Serves the API until `stop_signal` completes, and then gives open calls time to finish.
async fn serve_until_stopped(
    socket: UnixListener,
    remote: Remote,
    daemon: &Arc<Daemon>,
    stop_signal: impl Future<Output = ()> + Send + 'static,
    systemd: Option<OsString>,
) -> Result<(), tonic::transport::Error> {
    let (stopping_tx, stopping_rx) = oneshot::channel();
    let stop = async move {
        stop_signal.await;
        tracing::info!("shutting down");
        systemd::notify(systemd.as_deref(), STOPPING);
        // The receiver is gone if the server has already stopped.
        stopping_tx.send(()).ok();
    };

    let serving = async {
        let served = api::serve(socket, remote, Arc::clone(daemon), stop).await;
        daemon.completions.finished().await;
        served
    };
    tokio::select! {
        served = serving => served,
        // Clients that follow logs or events never disconnect on their own.
        () = drain(stopping_rx, daemon) => Ok(()),
    }
}

/// Returns the volume service, and whether to offer it to Docker. A rootless or dedicated daemon
/// has no volume service.
fn create_volume_service(
    args: &Args,
    is_rootless: bool,
    opens: &OpenLog,
) -> Result<(Option<Arc<Volumes>>, bool), StartError> {
    if is_rootless || args.dedicated {
        return if args.volumes { Err(StartError::RootlessVolumes) } else { Ok((None, false)) };
    }
    let engine = Engine::at(args.docker_host().unwrap_or_else(|| DOCKER_SOCKET.into()));
    let directories =
        Directories { run: &args.run_dir, state: &args.state_dir, plugins: &args.plugin_dir };
    let volumes = Volumes::open(&directories, engine, opens.clone());
    let volumes = Arc::new(volumes.map_err(StartError::Volumes)?);
    let serves_docker = args.volumes || volumes.is_enabled();
    if serves_docker {
        volumes.expect_docker();
    }
    if serves_docker || volumes.serves_podman() {
        volumes.observe();
    }
    Ok((Some(volumes), serves_docker))
}

/// Detects how tasks can be confined, and combines that with the arguments.
fn build_config(
    args: Args,
    space: Space,
    is_rootless: bool,
    inheritance: Inheritance,
    volumes: Option<Arc<Volumes>>,
) -> Config {
    let advertise = args.advertise_addr();
    let audit = args.audit();
    let unlock_command = args.unlock_command(is_rootless).map(Arc::new);

    // Tell the confiner the API and metrics ports. Port 0 only asks the kernel to pick one.
    let addrs = [args.api_addr, args.metrics_addr].into_iter().flatten();
    let daemon_ports = addrs.map(|addr| addr.port()).filter(|port| *port != 0).collect();
    let confiner = Confiner::detect(&args.run_dir, args.tasks_memory, daemon_ports);
    if !args.dedicated {
        confiner.log_capabilities();
    }

    // `--task-data-memory` defaults to a quarter of the memory that the confiner reports.
    let default_bytes = (confiner.memory_bytes() / 4).max(TASK_DATA_BYTES_MIN);
    let task_data_bytes = args.task_data_memory.unwrap_or(default_bytes);
    if let Some(volumes) = &volumes {
        volumes.limit_size(task_data_bytes);
    }

    Config {
        confiner,
        task_data_bytes,
        starts_tasks: !args.no_tasks && !args.dedicated,
        network_pool: args.network_pool,
        engine: args.docker_host().filter(|_| args.runner == Runner::Docker),
        docker_host: args.docker_host(),
        state_dir: args.state_dir,
        run_dir: args.run_dir,
        listen: args.listen_addr,
        advertise,
        managers: ResolvedHosts::start(args.manager_addr),
        limits: Limits {
            memory_budget: args.memory_budget,
            prefix_share: args.prefix_share,
            election_timeout: args.election_timeout,
            space,
            audit,
            meters: Arc::default(),
            unlock_command,
            log: log::Options { segment_bytes: args.log_segment_bytes, ..log::Options::default() },
        },
        is_rootless,
        is_dedicated: args.dedicated,
        inheritance,
        volumes,
        serve_nodes,
    }
}

/// Starts the best delivery method that this kernel supports, with a warning if FUSE is missing.
fn start_delivery(args: &Args, context: DeliveryContext) -> Result<Delivery, StartError> {
    if args.dedicated {
        // A dedicated manager runs no tasks, so it uses memory and does not probe for FUSE.
        return Ok(Delivery::start(false, true, context)?);
    }

    let method = args.delivery;
    let has_fuse = match (coffer_fusefs::probe(), method) {
        (Ok(()), _) => true,
        (Err(error), Some(DeliveryMethod::Fuse)) => return Err(StartError::NoFuse(error)),
        (Err(_), Some(DeliveryMethod::Tmpfs)) => false,
        (Err(error), None) => {
            tracing::warn!(
                "delivering secrets as in-memory files, so access to them is neither checked nor logged: {error}"
            );
            false
        }
    };
    Ok(Delivery::start(has_fuse, method == Some(DeliveryMethod::Tmpfs), context)?)
}

/// Binds the metrics listener, if an address is configured.
async fn metrics_listener(addr: Option<SocketAddr>) -> Result<Option<TcpListener>, StartError> {
    let Some(addr) = addr else { return Ok(None) };
    let to_error = |source| StartError::Metrics { addr, source };
    Ok(Some(TcpListener::bind(addr).await.map_err(to_error)?))
}

/// Binds the socket, replacing a stale one. The state directory's lock guarantees that it is not in
/// use.
fn listen(run_dir: &RunDir) -> Result<UnixListener, StartError> {
    let path = run_dir.socket();
    let to_error = |source| StartError::Runtime { what: "the socket", source };
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(to_error(error)),
        Err(_) | Ok(()) => {}
    }
    let socket = UnixListener::bind(&path).map_err(to_error)?;
    run_dir.grant_group_socket_access()?;
    tokio::spawn(run_dir.clone().sync_group_ownership());
    Ok(socket)
}

/// Returns a future that completes on SIGTERM or SIGINT.
fn shutdown_signal() -> Result<impl Future<Output = ()>, StartError> {
    let to_error = |source| StartError::Runtime { what: "signal handling", source };
    let mut terminate = signal(SignalKind::terminate()).map_err(to_error)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(to_error)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(to_error)?;
    Ok(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                // Log rotation tools often send SIGHUP, which must not stop the daemon.
                _ = hangup.recv() => tracing::info!("SIGHUP has no effect: there is nothing to reload"),
            }
        }
    })
}

/// Completes when the shutdown grace period is over. Calls that are still open are then aborted.
async fn drain(started: oneshot::Receiver<()>, daemon: &Daemon) {
    // If the sender was dropped, the server stopped without a shutdown signal.
    if started.await.is_err() {
        std::future::pending::<()>().await;
    }
    tokio::time::sleep(DRAIN).await;
    // Never interrupt a role change. If one was in progress, allow extra time for its call to
    // respond and be audited.
    if daemon.finish_role_change().await {
        tokio::time::sleep(DRAIN).await;
    }
}

/// Runs the supervisor. Must be called before any thread is started.
pub fn supervise() -> ExitCode {
    // The arguments after `cofferd supervisor` are the daemon's.
    let args: Vec<OsString> = std::env::args_os().skip(2).collect();
    let command_line = std::iter::once(OsString::from("cofferd")).chain(args.clone());
    let parsed = match Args::try_parse_from(command_line) {
        Ok(parsed) => parsed,
        Err(error) => return print_usage(&error),
    };

    logging::start(parsed.log_format, parsed.log_level);
    let runs_as_root = rustix::process::geteuid().is_root() && !parsed.rootless;
    if !runs_as_root && !parsed.dedicated {
        tracing::error!(
            "the supervisor requires root. Start cofferd directly instead; its tasks will then \
             stop when it does"
        );
        return ExitCode::FAILURE;
    }

    coffer_memory::harden();
    raise_open_file_limit();
    supervisor::run(args).unwrap_or_else(|error| {
        tracing::error!(%error, "the supervisor failed");
        ExitCode::FAILURE
    })
}
