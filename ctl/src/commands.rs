//! Command implementations. Each takes parsed arguments, calls the daemon and prints the result.

mod access;
mod api_port;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod ca;
mod cert;
pub(crate) mod cluster;
mod completion;
mod console;
mod context;
pub(crate) mod converge;
pub(crate) mod dev;
#[cfg(target_os = "linux")]
pub(crate) mod doctor;
pub(crate) mod events;
mod export;
mod exposure;
mod following;
mod for_each;
mod if_missing;
mod import;
pub(crate) mod keys;
pub(crate) mod lock;
mod login;
pub(crate) mod logs;
mod man;
pub(crate) mod node;
mod read;
mod role_progress;
pub(crate) mod root;
pub(crate) mod run;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod stack;
pub(crate) mod status;
pub(crate) mod tasks;
mod time;
mod token;
mod verdict;
mod version;
pub(crate) mod volume;
mod webhook;

use coffer_core::secret::Class;
use coffer_core::state::Transfer;

use crate::args::{
    BackupCommand, ClusterCommand, Command, JoinTokenArgs, LoginCommand, SecretCommand,
    ServiceCommand, VolumeCommand,
};
use crate::commands::tasks::TaskScope;
use crate::dialect::Dialect;
use crate::exit::Failure;
use crate::host::{Host, HostSelection};
use crate::out;

/// Runs a command to completion.
pub(crate) async fn run(command: Command, selection: &HostSelection) -> Result<(), Failure> {
    // Resolve the host lazily: that can fail, and some commands do not need it.
    let is_local = is_local_only(&command);
    let host = || if is_local { selection.local_host() } else { selection.host() };

    // Box the larger futures. Otherwise, this function's future would be as large as the largest.
    match command {
        Command::Cluster(command) => cluster_command(&host()?, Dialect::Coffer, command).await,
        Command::Swarm(command) => cluster_command(&host()?, Dialect::Docker, command).await,
        Command::Secret(SecretCommand::Read(args)) => read::read(&host()?, &args).await,
        Command::Secret(SecretCommand::Shared(command)) => {
            Box::pin(secret::run(&host()?, Class::Secret, *command)).await
        }
        Command::Secret(SecretCommand::Undelete { prefix, version, references }) => {
            Box::pin(secret::trash::undelete(&host()?, prefix, version, &references)).await
        }
        Command::Secret(SecretCommand::Diff(args)) => {
            Box::pin(secret::folder::diff(&host()?, args)).await
        }
        Command::Secret(SecretCommand::Mv(args)) => {
            Box::pin(secret::transfer::run(&host()?, Transfer::Move, args)).await
        }
        Command::Secret(SecretCommand::Cp(args)) => {
            Box::pin(secret::transfer::run(&host()?, Transfer::Copy, args)).await
        }
        Command::Export(args) => Box::pin(export::run(&host()?, args)).await,
        Command::Exec(args) => Box::pin(read::exec(selection, args)).await,
        Command::Access(command) => Box::pin(access::run(selection, command)).await,
        Command::Session(command) => Box::pin(login_command(selection, command)).await,
        Command::Config(command) => secret::run(&host()?, Class::Config, command).await,
        Command::Cert(command) => Box::pin(cert::run(&host()?, command)).await,
        Command::Import(command) => Box::pin(import::run(selection, command)).await,
        Command::Node(command) => node::run(&host()?, command).await,
        Command::Status(args) => status::show(&host()?, &args).await,
        Command::Service(command) => Box::pin(service_command(&host()?, command)).await,
        Command::Stack(command) => Box::pin(stack::run(&host()?, command)).await,
        Command::Volume(command) => Box::pin(volume::run(&host()?, command)).await,
        Command::Run(args) => Box::pin(run::run(&host()?, *args)).await,
        Command::Events(args) => {
            out::until_stdout_closes(Box::pin(events::watch(&host()?, &args))).await
        }
        Command::Exposure(args) => Box::pin(exposure::run(&host()?, *args)).await,
        Command::Audit(args) => Box::pin(audit::run(&host()?, *args)).await,
        // These need no running daemon, so they work in any context.
        Command::Backup(
            command @ (BackupCommand::Keygen { .. }
            | BackupCommand::Inspect { .. }
            | BackupCommand::Verify { .. }),
        ) => backup::run(&selection.socket()?, command).await,
        Command::Backup(command) => backup::run(&host()?, command).await,
        Command::Webhook(command) => Box::pin(webhook::run(&host()?, command)).await,
        Command::Console(args) => Box::pin(console::run(&host()?, &args)).await,
        Command::Dev(args) => Box::pin(dev::run(&args)).await,
        // `--production` checks the selected cluster. Without it, `doctor` checks this machine.
        #[cfg(target_os = "linux")]
        Command::Doctor(args) if args.production => doctor::run(&host()?, &args).await,
        #[cfg(target_os = "linux")]
        Command::Doctor(args) => doctor::run(&selection.socket()?, &args).await,
        #[cfg(not(target_os = "linux"))]
        Command::Doctor(_) => Err(crate::platform::LinuxOnly::Doctor.into()),
        Command::Completion { shell } => completion::print_script(shell),
        Command::Complete { typed: words } => completion::complete(&host()?, &words).await,
        Command::Man { directory } => man::write(&directory),
        Command::Version { check, format } => version::show(selection, check, format).await,
    }
}

/// Returns whether a command only works with the local daemon, either because it changes the
/// daemon's machine or because the daemon serves it only on its Unix socket.
fn is_local_only(command: &Command) -> bool {
    use ClusterCommand::{Init, Join, Leave, Unlock};
    matches!(
        command,
        Command::Cluster(Init(_) | Join(_) | Leave(_) | Unlock)
            | Command::Swarm(Init(_) | Join(_) | Leave(_) | Unlock)
            | Command::Backup(_)
            | Command::Volume(VolumeCommand::SetupDocker(_))
    )
}

async fn login_command(selection: &HostSelection, command: LoginCommand) -> Result<(), Failure> {
    match command {
        LoginCommand::Login(args) => login::login(selection, args).await,
        LoginCommand::Logout => login::logout(&selection.host()?).await,
        LoginCommand::Context(command) => context::run(selection, command).await,
        LoginCommand::Whoami { format } => {
            access::whoami::who_am_i(&selection.host()?, format.as_deref()).await
        }
        LoginCommand::CanI(args) => access::whoami::can_i(&selection.host()?, &args).await,
    }
}

/// Runs a subcommand of `cluster`, or of its alias `swarm`, whose messages use Docker's words.
async fn cluster_command(
    host: &Host,
    dialect: Dialect,
    command: ClusterCommand,
) -> Result<(), Failure> {
    match command {
        ClusterCommand::Init(args) if args.force_new_cluster => {
            cluster::force_new_cluster(host, dialect, args.yes).await
        }
        ClusterCommand::Init(args) => Box::pin(cluster::init(host, dialect, *args)).await,
        ClusterCommand::Join(args) => cluster::join(host, dialect, args).await,
        ClusterCommand::Leave(args) => cluster::leave(host, dialect, args).await,
        ClusterCommand::JoinToken(JoinTokenArgs { command: Some(command), .. }) => {
            token::run(host, command).await
        }
        ClusterCommand::JoinToken(args) => cluster::join_token(host, dialect, args).await,
        ClusterCommand::Update(args) => cluster::update(host, dialect, args).await,
        ClusterCommand::UnlockKey(args) => lock::unlock_key(host, dialect, &args).await,
        ClusterCommand::Api { ca, format } => api_port::show(host, ca, format).await,
        ClusterCommand::Time(args) => time::run(host, args).await,
        ClusterCommand::Unlock => lock::unlock(host).await,
        ClusterCommand::Ca(args) => ca::run(host, args).await,
        ClusterCommand::RotateKeys { detach } => keys::rotate(host, detach).await,
    }
}

/// Runs a `coffer service` subcommand.
async fn service_command(host: &Host, command: ServiceCommand) -> Result<(), Failure> {
    // As in `run`, the larger futures are boxed to keep this one small.
    match command {
        ServiceCommand::Create(args) => Box::pin(service::create(host, *args)).await,
        ServiceCommand::Update(args) => Box::pin(service::update(host, *args)).await,
        ServiceCommand::Scale { wait, targets } => {
            Box::pin(service::scale(host, wait, targets)).await
        }
        ServiceCommand::Rollback { wait, reference } => {
            service::rollback(host, wait, &reference).await
        }
        ServiceCommand::Ls { list, filter, read: consistency } => {
            service::list(&host.with_consistency(consistency), &list, &filter).await
        }
        ServiceCommand::Ps { list, read: consistency, references } => {
            let host = host.with_consistency(consistency);
            tasks::list(&host, &list, TaskScope::Services(&references)).await
        }
        ServiceCommand::Inspect { pretty, format, read: consistency, references } => {
            let host = host.with_consistency(consistency);
            service::inspect(&host, pretty, format.as_deref(), &references).await
        }
        ServiceCommand::Rm { kill: false, references } => service::remove(host, &references).await,
        ServiceCommand::Rm { kill: true, references } => {
            service::remove_and_kill(host, &references).await
        }
        ServiceCommand::Kill { reference } => service::kill(host, &reference).await,
        ServiceCommand::Logs(args) => {
            out::until_stdout_closes(Box::pin(logs::show(host, &args))).await
        }
    }
}
