//! The command-line arguments and environment variables of `cofferd`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Parser, ValueEnum};
use coffer_audit::Sink;
use coffer_core::audit::DAY_SECS;
use coffer_core::limits::{MEMORY_BYTES_DEFAULT, MEMORY_LIMIT_BYTES_MIN, PREFIX_SHARE_DEFAULT};
use coffer_core::node::election::ElectionTimeout;
use coffer_core::time::parse_duration_secs;
use coffer_manager::unlock_command::UnlockCommand;
use coffer_os::address;
use coffer_os::filter::Filter;
use coffer_os::host_port::HostPort;
use coffer_runner::NetworkPool;
use rustls::pki_types::ServerName;

use crate::api::remote::{HostOverride, TlsFiles};
use crate::metrics;

/// The Docker Engine's default socket.
pub(crate) const DOCKER_SOCKET: &str = "/run/docker.sock";

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// The format of log output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// The mechanism that delivers secrets to tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DeliveryMethod {
    Fuse,
    Tmpfs,
}

/// The backend that runs tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Runner {
    Process,
    Docker,
}

/// The log verbosity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

/// The Coffer daemon. Every node runs it; `coffer cluster init` makes the node a manager.
#[derive(Debug, Parser)]
#[command(
    name = "cofferd",
    version,
    after_help = "'cofferd supervisor [OPTIONS]' runs the daemon under a supervisor, which keeps\n\
                  tasks running while the daemon restarts or is upgraded. It requires root or\n\
                  --dedicated, and is what the systemd unit starts.\n\n\
                  Example:\n  cofferd --state-dir /var/lib/coffer --run-dir /run/coffer"
)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub struct Args {
    /// Directory for this node's keys and log. Created if missing; must not be accessible to other
    /// users
    #[arg(long, env = "COFFERD_STATE_DIR", value_name = "DIR", default_value = "/var/lib/coffer")]
    pub state_dir: PathBuf,

    /// Directory in which to create the coffer.sock socket
    #[arg(long, env = "COFFERD_RUN_DIR", value_name = "DIR", default_value = "/run/coffer")]
    pub run_dir: PathBuf,

    /// Address of the node port, which the cluster's managers use to reach each other
    #[arg(
        long,
        env = "COFFERD_LISTEN_ADDR",
        value_name = "IP:PORT",
        default_value_t = address::DEFAULT_LISTEN
    )]
    pub listen_addr: SocketAddr,

    /// Address at which other nodes reach this node, if different from the listen address. The
    /// port defaults to that of --listen-addr
    #[arg(long, env = "COFFERD_ADVERTISE_ADDR", value_name = "IP[:PORT]", value_parser = parse_advertise_addr)]
    advertise_addr: Option<SocketAddr>,

    /// Host name or IP address of a manager, for when the addresses that this node knows are out of
    /// date; may be repeated. The port defaults to 2377
    #[arg(long, env = "COFFERD_MANAGER_ADDR", value_name = "HOST[:PORT]", value_delimiter = ',')]
    #[arg(value_parser = |text: &str| HostPort::parse(text, address::PORT))]
    pub manager_addr: Vec<HostPort>,

    /// How long the leader may be out of touch before the managers elect another, from 300ms to
    /// 5s. Raise it for slow networks, and use the same value on every manager
    #[arg(long, env = "COFFERD_ELECTION_TIMEOUT", value_name = "DURATION", default_value_t)]
    pub election_timeout: ElectionTimeout,

    /// Memory limit for secrets, configs and services, in bytes; writes beyond it are rejected
    #[arg(long, env = "COFFERD_MEMORY_BUDGET", value_name = "BYTES", default_value_t = MEMORY_BYTES_DEFAULT)]
    pub memory_budget: u64,

    /// Percentage of --memory-budget, and of the cluster's task limit, available to callers whose
    /// permissions cover one name prefix
    #[arg(long, env = "COFFERD_PREFIX_SHARE", value_name = "PERCENT", default_value_t = PREFIX_SHARE_DEFAULT, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub prefix_share: u8,

    /// Combined memory limit for all command tasks, in bytes [default: total memory minus 10% or
    /// 512 MiB, whichever is more, but at least half]
    #[arg(long, env = "COFFERD_TASKS_MEMORY", value_name = "BYTES", value_parser = clap::value_parser!(u64).range(MEMORY_LIMIT_BYTES_MIN..))]
    pub tasks_memory: Option<u64>,

    /// Memory limit for the specifications, files and output that this daemon holds for tasks, in
    /// bytes [default: a quarter of --tasks-memory, at least 32 MiB]
    #[arg(long, env = "COFFERD_TASK_DATA_MEMORY", value_name = "BYTES")]
    pub task_data_memory: Option<u64>,

    /// Start no tasks on this node, for example to remove a service that overloads it
    #[arg(long, env = "COFFERD_NO_TASKS", value_parser = FalseyValueParser::new())]
    pub no_tasks: bool,

    /// Size of each Raft log file in bytes, from 65536 to 1073741824. Smaller files save disk space
    /// but are slower
    #[arg(long, env = "COFFERD_LOG_SEGMENT_BYTES", value_name = "BYTES", default_value_t = 33_554_432, value_parser = clap::value_parser!(u64).range(65_536..=1_073_741_824))]
    pub log_segment_bytes: u64,

    /// Number of days to keep audit records. Use the same value on every manager
    #[arg(long, env = "COFFERD_AUDIT_KEEP_DAYS", value_name = "DAYS", default_value_t = coffer_audit::KEEP_DAYS_DEFAULT, value_parser = clap::value_parser!(u64).range(1..=36_500))]
    pub audit_keep_days: u64,

    /// Size limit for audit records of changes, in bytes, at least 16777216. Reads and logins get
    /// the same limit, and other calls a quarter of it
    #[arg(long, env = "COFFERD_AUDIT_MAX_BYTES", value_name = "BYTES", default_value_t = coffer_audit::MAX_BYTES_DEFAULT, value_parser = clap::value_parser!(u64).range(16_777_216..))]
    pub audit_max_bytes: u64,

    /// Copy a manager's audit records to this file as JSON lines
    #[arg(long, env = "COFFERD_AUDIT_FILE", value_name = "FILE")]
    pub audit_file: Option<PathBuf>,

    /// Copy a manager's audit records to the systemd journal, tagged coffer-audit
    #[arg(long, env = "COFFERD_AUDIT_JOURNAL", value_parser = FalseyValueParser::new())]
    pub audit_journal: bool,

    /// Whether those copies have the names of secrets and other objects [default: true, unless
    /// autolock is on]
    #[arg(long, env = "COFFERD_AUDIT_NAMES", value_name = "BOOL")]
    pub audit_names: Option<bool>,

    /// Absolute path of a program that lets this manager unlock itself while autolock is on. It is
    /// run with the argument `encrypt` or `decrypt`, reads standard input and writes standard
    /// output
    #[arg(long, env = "COFFERD_UNLOCK_COMMAND", value_name = "PROGRAM", value_parser = parse_program)]
    pub unlock_command: Option<PathBuf>,

    /// How often to test that --unlock-command would unlock this manager
    #[arg(long, env = "COFFERD_UNLOCK_TEST_INTERVAL", value_name = "DURATION", default_value = "24h", value_parser = parse_interval)]
    pub unlock_test_interval: Duration,

    /// Loopback address for serving health, readiness and metrics over plain HTTP. Disabled if not
    /// set
    #[arg(long, env = "COFFERD_METRICS_ADDR", value_name = "IP:PORT", value_parser = metrics::parse_addr)]
    pub metrics_addr: Option<SocketAddr>,

    /// Be a dedicated manager, which runs no tasks, serves no volumes and needs no privileges
    #[arg(long, env = "COFFERD_DEDICATED", value_parser = FalseyValueParser::new())]
    pub dedicated: bool,

    /// Run as an unprivileged user, mapped to root in a new user namespace
    #[arg(long, env = "COFFERD_ROOTLESS", value_parser = FalseyValueParser::new())]
    pub rootless: bool,

    /// How tasks get their secrets: through FUSE, or as in-memory files (tmpfs), whose opens are
    /// not audited [default: fuse, if this kernel has it]
    #[arg(long, env = "COFFERD_DELIVERY", value_name = "WAY", value_enum)]
    pub delivery: Option<DeliveryMethod>,

    /// Whether this node runs only commands, or also containers on its Docker Engine
    #[arg(long, env = "COFFERD_RUNNER", value_name = "RUNNER", value_enum, default_value_t = Runner::Process)]
    pub runner: Runner,

    /// The Docker Engine's socket. If set, root's `docker` client can also reach the engine through
    /// cofferd's socket [default: unix:///run/docker.sock with --runner docker or --volumes]
    #[arg(long, env = "COFFERD_DOCKER_HOST", value_name = "unix://PATH", value_parser = parse_socket)]
    pub docker_host: Option<PathBuf>,

    /// An otherwise unused /16 address range for container networks. Each network gets a /24
    #[arg(long, env = "COFFERD_NETWORK_POOL", value_name = "CIDR", default_value = "10.213.0.0/16", value_parser = NetworkPool::parse)]
    pub network_pool: NetworkPool,

    /// Address of the API port on this host, whatever the node's role. Overrides the cluster's
    /// setting, which needs no restart: `coffer cluster update --api-addr`
    #[arg(long, env = "COFFERD_API_ADDR", value_name = "IP:PORT")]
    pub api_addr: Option<SocketAddr>,

    /// Hostname or IP address of this host's API port, in addition to those from `coffer cluster
    /// update --api-name`; may be repeated
    #[arg(long, env = "COFFERD_API_NAME", value_name = "NAME", value_delimiter = ',', value_parser = parse_name)]
    pub api_name: Vec<String>,

    /// PEM file with your own CA. Docker clients with a certificate from this CA need no login, and
    /// belong to the group tls-ca
    #[arg(long, env = "COFFERD_TLS_CA", value_name = "FILE", requires_all = ["tls_cert", "tls_key"])]
    pub tls_ca: Option<PathBuf>,

    /// PEM server certificate for the API port with --tls-ca. Overrides `coffer cluster update
    /// --api-cert`, and is reloaded when it changes
    #[arg(long, env = "COFFERD_TLS_CERT", value_name = "FILE", requires = "tls_ca")]
    pub tls_cert: Option<PathBuf>,

    /// Private key for --tls-cert
    #[arg(long, env = "COFFERD_TLS_KEY", value_name = "FILE", requires = "tls_ca")]
    pub tls_key: Option<PathBuf>,

    /// Docker's plugin directory, where the volume driver creates its socket
    #[arg(
        long,
        env = "COFFERD_PLUGIN_DIR",
        value_name = "DIR",
        default_value = "/run/docker/plugins"
    )]
    pub plugin_dir: PathBuf,

    /// Serve secrets through the `coffer` volume driver, in the plugin directory, to containers
    /// that this cluster does not run: those from Docker Swarm, Compose and `docker run`
    #[arg(long, env = "COFFERD_VOLUMES", value_parser = FalseyValueParser::new())]
    pub volumes: bool,

    /// Run under a supervisor, which passes its socket as standard input
    #[arg(long, hide = true)]
    pub held: bool,

    /// Format of the log on standard error
    #[arg(long, env = "COFFERD_LOG_FORMAT", value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,

    /// Log verbosity
    #[arg(long, env = "COFFERD_LOG_LEVEL", value_name = "LEVEL", value_enum, default_value_t = LogLevel::Info)]
    pub log_level: LogLevel,
}

impl Args {
    /// Returns the address to advertise, with the listen port unless it has its own.
    pub(crate) fn advertise_addr(&self) -> Option<SocketAddr> {
        let mut addr = self.advertise_addr?;
        if addr.port() == 0 {
            addr.set_port(self.listen_addr.port());
        }
        Some(addr)
    }

    /// Returns the socket of the Docker Engine that runs containers and serves `docker` requests.
    pub fn docker_host(&self) -> Option<PathBuf> {
        let default_socket = || PathBuf::from(DOCKER_SOCKET);
        self.docker_host.clone().or_else(|| (self.runner == Runner::Docker).then(default_socket))
    }

    /// Returns the audit log's retention settings and sinks.
    pub(crate) fn audit(&self) -> coffer_audit::Settings {
        let journal = self.audit_journal.then(|| Sink::Journal(JOURNAL_SOCKET.into()));
        let sinks = self.audit_file.clone().map(Sink::File).into_iter().chain(journal).collect();
        coffer_audit::Settings {
            keep_secs: self.audit_keep_days * DAY_SECS,
            max_bytes: self.audit_max_bytes,
            sinks,
            sinks_get_names: self.audit_names,
        }
    }

    pub(crate) fn unlock_command(&self, is_rootless: bool) -> Option<UnlockCommand> {
        let filter = Filter { program: self.unlock_command.clone()?, is_rootless };
        Some(UnlockCommand::new(filter, self.unlock_test_interval))
    }

    /// Returns this host's overrides for the API port.
    pub(crate) fn api(&self) -> HostOverride {
        let files = || {
            let ca = self.tls_ca.clone()?;
            let certificate = self.tls_cert.clone()?;
            Some(TlsFiles { ca, certificate, key: self.tls_key.clone()? })
        };
        HostOverride { addr: self.api_addr, names: self.api_name.clone(), files: files() }
    }
}

/// Parses `IP` or `IP:PORT`. Port 0 stands for a missing port.
fn parse_advertise_addr(text: &str) -> Result<SocketAddr, &'static str> {
    match HostPort::parse(text, 0) {
        Ok(HostPort::Ip(addr)) => Ok(addr),
        Ok(HostPort::Name(..)) | Err(_) => Err(
            "expected an IP address with an optional port, because managers must reach each other without DNS",
        ),
    }
}

fn parse_program(text: &str) -> Result<PathBuf, &'static str> {
    let path = text.starts_with('/').then(|| PathBuf::from(text));
    path.ok_or("expected the absolute path of a program, without arguments")
}

fn parse_interval(text: &str) -> Result<Duration, &'static str> {
    let secs = parse_duration_secs(text).filter(|secs| (1..=365 * DAY_SECS).contains(secs));
    secs.map(Duration::from_secs).ok_or("expected a duration from 1s to 365d, such as 90m or 24h")
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let name = ServerName::try_from(text).map(|_| text.to_owned());
    name.map_err(|_| "expected a host name or an IP address, without a port")
}

/// Parses a `unix://` address. The engine must be local, or secrets could not be mounted into its
/// containers.
fn parse_socket(text: &str) -> Result<PathBuf, &'static str> {
    let path = text.strip_prefix("unix://").filter(|path| path.starts_with('/'));
    path.map(PathBuf::from).ok_or("expected a local socket, such as unix:///run/docker.sock")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn default_docker_host_matches_help() {
        let help = Args::command().render_long_help().to_string();
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            help.contains("[default: unix:///run/docker.sock with --runner docker or --volumes]"),
            "{help}"
        );
        for (args, expected) in [
            (&["cofferd"][..], None),
            (&["cofferd", "--runner", "docker"], Some("/run/docker.sock")),
            (&["cofferd", "--docker-host", "unix:///a"], Some("/a")),
        ] {
            let host = Args::parse_from(args).docker_host();
            assert_eq!(host, expected.map(PathBuf::from), "{args:?}");
        }
    }
}
