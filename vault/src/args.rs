//! What was typed on the command line of `cofferd`, or set in its environment.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::FalseyValueParser;
use clap::{Parser, ValueEnum};
use coffer_audit::Sink;
use coffer_core::audit::DAY_SECS;
use coffer_core::limits::{MEMORY_BYTES_DEFAULT, MEMORY_LIMIT_BYTES_MIN, PREFIX_SHARE_DEFAULT};
use coffer_manager::client_certificates::ApiPort;
use coffer_runner::NetworkPool;
use rustls::pki_types::ServerName;

use crate::api::remote::TlsFiles;
use crate::metrics;

/// Where a Docker Engine serves if nothing else is said.
pub(crate) const DOCKER_SOCKET: &str = "/run/docker.sock";

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// How the log is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// How tasks get their secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DeliveryWay {
    Fuse,
    Tmpfs,
}

/// What runs tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Runner {
    Process,
    Docker,
}

/// How much is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogLevel {
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

/// The daemon of a Coffer node. Every node runs it; `coffer swarm init` makes it a manager.
#[derive(Debug, Parser)]
#[command(
    name = "cofferd",
    version,
    after_help = "Example:\n  cofferd --state-dir /var/lib/coffer --run-dir /run/coffer"
)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Args {
    /// Where this node keeps its keys and its log. Made if it is not there; must be closed to others
    #[arg(long, env = "COFFERD_STATE_DIR", value_name = "DIR", default_value = "/var/lib/coffer")]
    pub state_dir: PathBuf,

    /// Where the socket coffer.sock is made
    #[arg(long, env = "COFFERD_RUN_DIR", value_name = "DIR", default_value = "/run/coffer")]
    pub run_dir: PathBuf,

    /// The node port, where the managers of the cluster reach each other
    #[arg(
        long,
        env = "COFFERD_LISTEN_ADDR",
        value_name = "IP:PORT",
        default_value_t = coffer_os::address::DEFAULT_LISTEN
    )]
    pub listen_addr: SocketAddr,

    /// Where others reach this node, if it is not what it listens on
    #[arg(long, env = "COFFERD_ADVERTISE_ADDR", value_name = "IP:PORT")]
    pub advertise_addr: Option<SocketAddr>,

    /// A manager's new address, if the managers that this node knows have moved; may be repeated
    #[arg(long, env = "COFFERD_MANAGER_ADDR", value_name = "IP:PORT", value_delimiter = ',')]
    pub manager_addr: Vec<SocketAddr>,

    /// Memory that secrets, configs and services may take, in bytes; past it writes are refused
    #[arg(long, env = "COFFERD_MEMORY_BUDGET", value_name = "BYTES", default_value_t = MEMORY_BYTES_DEFAULT)]
    pub memory_budget: u64,

    /// The percentage of --memory-budget, and of all tasks, that callers with rights over one prefix may use
    #[arg(long, env = "COFFERD_PREFIX_SHARE", value_name = "PERCENT", default_value_t = PREFIX_SHARE_DEFAULT, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub prefix_share: u8,

    /// Memory that all tasks of commands may take together, in bytes [default: all but a tenth, or all but 512 MiB]
    #[arg(long, env = "COFFERD_TASKS_MEMORY", value_name = "BYTES", value_parser = clap::value_parser!(u64).range(MEMORY_LIMIT_BYTES_MIN..))]
    pub tasks_memory: Option<u64>,

    /// Memory that this daemon may hold for tasks, in bytes: their specifications, files and output
    /// [default: a quarter of --tasks-memory, at least 32 MiB]
    #[arg(long, env = "COFFERD_TASK_DATA_MEMORY", value_name = "BYTES")]
    pub task_data_memory: Option<u64>,

    /// Start no tasks on this node, for example to remove a service that overloads it
    #[arg(long, env = "COFFERD_NO_TASKS", value_parser = FalseyValueParser::new())]
    pub no_tasks: bool,

    /// Bytes of one file of the log, 65536 to 1073741824. Smaller ones spare a small disk and cost speed
    #[arg(long, env = "COFFERD_LOG_SEGMENT_BYTES", value_name = "BYTES", default_value_t = 33_554_432, value_parser = clap::value_parser!(u64).range(65_536..=1_073_741_824))]
    pub log_segment_bytes: u64,

    /// How long audit records are kept, in days. Give every manager the same
    #[arg(long, env = "COFFERD_AUDIT_KEEP_DAYS", value_name = "DAYS", default_value_t = coffer_audit::KEEP_DAYS_DEFAULT, value_parser = clap::value_parser!(u64).range(1..=36_500))]
    pub audit_keep_days: u64,

    /// Bytes that audit records of changes may take, from 16777216. Reads and logins may take as many, other calls a quarter
    #[arg(long, env = "COFFERD_AUDIT_MAX_BYTES", value_name = "BYTES", default_value_t = coffer_audit::MAX_BYTES_DEFAULT, value_parser = clap::value_parser!(u64).range(16_777_216..))]
    pub audit_max_bytes: u64,

    /// Copy a manager's audit records to this file, as lines of JSON
    #[arg(long, env = "COFFERD_AUDIT_FILE", value_name = "FILE")]
    pub audit_file: Option<PathBuf>,

    /// Copy them to systemd's journal, as coffer-audit
    #[arg(long, env = "COFFERD_AUDIT_JOURNAL", value_parser = FalseyValueParser::new())]
    pub audit_journal: bool,

    /// Serve health, readiness and metrics here, over plain HTTP: a loopback address. Not served if not given
    #[arg(long, env = "COFFERD_METRICS_ADDR", value_name = "IP:PORT", value_parser = metrics::parse_addr)]
    pub metrics_addr: Option<SocketAddr>,

    /// Run as an ordinary user, as root of a user namespace of its own
    #[arg(long, env = "COFFERD_ROOTLESS", value_parser = FalseyValueParser::new())]
    pub rootless: bool,

    /// How tasks get their secrets: through FUSE, or as files in memory (tmpfs), where nobody is told who opens them
    /// [default: fuse, if this kernel has it]
    #[arg(long, env = "COFFERD_DELIVERY", value_name = "WAY", value_enum)]
    pub delivery: Option<DeliveryWay>,

    /// What this node runs: commands, or commands and images, as containers of its Docker Engine
    #[arg(long, env = "COFFERD_RUNNER", value_name = "RUNNER", value_enum, default_value_t = Runner::Process)]
    pub runner: Runner,

    /// The socket of that engine. Given, `docker` reaches it through cofferd's own socket, too, as root
    /// [default: unix:///run/docker.sock with --runner docker or --volumes]
    #[arg(long, env = "COFFERD_DOCKER_HOST", value_name = "unix://PATH", value_parser = parse_socket)]
    pub docker_host: Option<PathBuf>,

    /// Addresses for the networks of containers: a /16 that this node needs for nothing else. Each network gets a /24
    #[arg(long, env = "COFFERD_NETWORK_POOL", value_name = "CIDR", default_value = "10.213.0.0/16", value_parser = NetworkPool::parse)]
    pub network_pool: NetworkPool,

    /// Serve people on other machines here, by TLS: `coffer login`, and Docker's clients. 0.0.0.0:2376 is usual
    #[arg(long, env = "COFFERD_API_ADDR", value_name = "IP:PORT")]
    pub api_addr: Option<SocketAddr>,

    /// A host name or address by which they reach --api-addr, for invitations and its certificate; may be given again
    #[arg(long, env = "COFFERD_API_NAME", value_name = "NAME", value_delimiter = ',', requires = "api_addr", value_parser = parse_name)]
    pub api_name: Vec<String>,

    /// A CA of your own, in PEM, whose certificates let Docker's clients in without a login, as the group tls-ca
    #[arg(long, env = "COFFERD_TLS_CA", value_name = "FILE", requires_all = ["api_addr", "tls_cert", "tls_key"])]
    pub tls_ca: Option<PathBuf>,

    /// The certificate, in PEM, that Docker's clients are shown then. Read again when it changes
    #[arg(long, env = "COFFERD_TLS_CERT", value_name = "FILE", requires = "tls_ca")]
    pub tls_cert: Option<PathBuf>,

    /// Its key
    #[arg(long, env = "COFFERD_TLS_KEY", value_name = "FILE", requires = "tls_ca")]
    pub tls_key: Option<PathBuf>,

    /// Where plugins that give secrets have their sockets, on a manager
    #[arg(
        long,
        env = "COFFERD_PLUGIN_DIR",
        value_name = "DIR",
        default_value = "/run/docker/plugins"
    )]
    pub plugin_dir: PathBuf,

    /// Serve secrets as volumes of the driver `coffer`, in the directory of plugins, to a Docker Engine whose containers are
    /// no tasks of this cluster: those of Docker Swarm, Compose and `docker run`
    #[arg(long, env = "COFFERD_VOLUMES", value_parser = FalseyValueParser::new())]
    pub volumes: bool,

    /// Started by a supervisor, whose socket is standard input
    #[arg(long, hide = true)]
    pub held: bool,

    /// How the log on standard error is written
    #[arg(long, env = "COFFERD_LOG_FORMAT", value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,

    /// How much is logged
    #[arg(long, env = "COFFERD_LOG_LEVEL", value_name = "LEVEL", value_enum, default_value_t = LogLevel::Info)]
    pub log_level: LogLevel,
}

impl Args {
    /// The socket of the Docker Engine that is used here, for images or by `docker`.
    pub fn docker_host(&self) -> Option<PathBuf> {
        let usual = || PathBuf::from(DOCKER_SOCKET);
        self.docker_host.clone().or_else(|| (self.runner == Runner::Docker).then(usual))
    }
}

impl Args {
    /// What the audit keeps, and where copies go.
    pub(crate) fn audit(&self) -> coffer_audit::Settings {
        let journal = self.audit_journal.then(|| Sink::Journal(JOURNAL_SOCKET.into()));
        let sinks = self.audit_file.clone().map(Sink::File).into_iter().chain(journal).collect();
        coffer_audit::Settings {
            keep_secs: self.audit_keep_days * DAY_SECS,
            max_bytes: self.audit_max_bytes,
            sinks,
        }
    }

    /// Where people on other machines are served, and with which files.
    pub(crate) fn api(&self) -> Option<(ApiPort, Option<TlsFiles>)> {
        let files = || {
            let (ca, certificate) = (self.tls_ca.clone()?, self.tls_cert.clone()?);
            Some(TlsFiles { ca, certificate, key: self.tls_key.clone()? })
        };
        Some((ApiPort { addr: self.api_addr?, names: self.api_name.clone() }, files()))
    }
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let name = ServerName::try_from(text).map(|_| text.to_owned());
    name.map_err(|_| "expected a host name or an IP address, without a port")
}

/// The path of a socket: this engine is on this very machine, or it could not be shown files.
fn parse_socket(text: &str) -> Result<PathBuf, &'static str> {
    let path = text.strip_prefix("unix://").filter(|path| path.starts_with('/'));
    path.map(PathBuf::from).ok_or("the engine of this machine is meant, as unix:///run/docker.sock")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_engines_socket_is_where_the_help_says_if_none_is_named() {
        let help = Args::command().render_long_help().to_string();
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            help.contains("[default: unix:///run/docker.sock with --runner docker or --volumes]"),
            "{help}"
        );
        for (typed, expected) in [
            (&["cofferd"][..], None),
            (&["cofferd", "--runner", "docker"], Some("/run/docker.sock")),
            (&["cofferd", "--docker-host", "unix:///a"], Some("/a")),
        ] {
            let found = Args::parse_from(typed).docker_host();
            assert_eq!(found, expected.map(PathBuf::from), "{typed:?}");
        }
    }
}
