//! `coffer run`: runs a single-task service in the foreground, connected to its standard streams.

mod name;
mod streams;

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::name::ServiceName;
use coffer_core::service::task::TaskState;
use coffer_core::service::{Follow, Placement, RestartCondition, ServiceSpec, TaskSpec};
use coffer_proto::v1::attach_input::Kind as Input;
use coffer_proto::v1::{self, AttachRequest, Task};
use coffer_service_spec::Service;
use futures_util::StreamExt as _;
use ring::digest::{SHA256, digest};
use tokio::time::timeout;

use self::streams::{Connection, Signals};
use crate::args::{RunArgs, SettingArgs};
use crate::client::{Client, ResponseStream, TaskExt as _};
use crate::commands::service;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::{out, random};

/// The exit code for a failure of Coffer's, as opposed to one of the command's.
const CODE_NOT_RUN: u8 = 125;
const CODE_INTERRUPTED: u8 = 130;
const SIGINT: i32 = 2;
/// How long to wait for the cluster to record the task's end, or to remove its service.
const END_TIMEOUT: Duration = Duration::from_secs(5);

const NO_NODE_ADVICE: &str = "A node that is drained or paused runs no commands: see \
    'coffer node ls'. To choose another node, use --constraint.";

type Changes = ResponseStream<v1::ServiceAndTasks, (Service, Vec<Task>)>;

/// An unsuccessful outcome of the command.
#[derive(Debug)]
enum RunError {
    /// The command exited with this code and has printed its own error.
    Ended(u8),
    NotStarted(String, u8),
    /// The streams ended before the command's exit code arrived, for this reason.
    Lost(String),
    /// This process could not do this with one of its own streams.
    Stream(&'static str, io::Error),
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Self {
        let problem = match error {
            RunError::Ended(code) => return Self::silent(code),
            RunError::NotStarted(reason, code) => {
                let text = format!("the command was not started: {reason}");
                return Self::new(text).with_code(code);
            }
            RunError::Lost(reason) => format!("the command's output is incomplete: {reason}"),
            RunError::Stream(action, error) => format!("cannot {action}: {}", os_error(&error)),
        };
        let advice =
            "The command is being stopped. Check what it has done before you run it again.";
        Self::new(problem).with_note(advice).with_code(CODE_NOT_RUN)
    }
}

/// A service that has been created for the command, and what it takes to supervise it.
struct Launch {
    client: Client,
    id: String,
    key: [u8; 32],
    stop_timeout: Duration,
    signals: Signals<'static>,
}

/// Runs a command in a service of its own, and removes that service afterward. A failure carries
/// the command's exit code.
pub(crate) async fn run(host: &Host, args: RunArgs) -> Result<(), Failure> {
    // Any other code could be mistaken for the command's own.
    let Launch { client, id, key, stop_timeout, signals } =
        Box::pin(launch(host, args)).await.map_err(|failure| failure.with_code(CODE_NOT_RUN))?;

    let mut was_interrupted = false;
    let mut signals = signals.inspect(|number| was_interrupted |= *number == SIGINT).boxed();
    let result = Box::pin(supervise(&client, &id, &key, &mut signals, stop_timeout)).await;

    // If this fails, the cluster removes the service by itself.
    timeout(END_TIMEOUT, client.remove_service(&id)).await.ok();
    drop(signals);

    // A shell ends its script or loop only if its child was killed by SIGINT, so die of that
    // signal. Going through `exec` resets our handler for it.
    if was_interrupted && matches!(result, Err(RunError::Ended(CODE_INTERRUPTED))) {
        drop(Command::new("/bin/sh").args(["-c", "kill -INT $$"]).exec());
    }
    Ok(result?)
}

/// Creates the service that runs the command.
async fn launch(host: &Host, args: RunArgs) -> Result<Launch, Failure> {
    service::refuse_duplicates(&args.secrets, &args.configs)?;
    let env = args.env.resolve()?;
    let client = Client::connect(host).await?;
    if host.context().is_some() {
        let hint = "To run a command on this machine, use 'coffer exec'.";
        out::notice("", &format!("This runs on a node of {host}. {hint}"));
    }

    // Only the client that has this key can attach to the task.
    let key = random::bytes::<32>();
    let is_named = args.name.is_some();
    let spec = Box::pin(build_spec(&client, args, env, &key)).await?;
    let stop_timeout = Duration::from_nanos(spec.task.stop.grace_ns).saturating_add(END_TIMEOUT);

    // Catch signals before the service exists, so that Ctrl-C cannot leave it behind.
    let signals = streams::catch_signals().map_err(Failure::startup)?;
    let id = if is_named {
        client.create_service(&spec).await?
    } else {
        Box::pin(name::create_service(host, &client, spec)).await?
    };
    Ok(Launch { client, id, key, stop_timeout, signals })
}

/// Builds the spec of a service that runs the command once, for the client that has `key`.
async fn build_spec(
    client: &Client,
    args: RunArgs,
    env: Vec<String>,
    key: &[u8],
) -> Result<ServiceSpec, Failure> {
    // By default, run on the node that this client is connected to.
    let mut constraints = args.constraints;
    if constraints.is_empty() {
        let status = client.status().await?;
        if status.locked {
            return Err(Failure::new("this manager is locked: run 'coffer cluster unlock'"));
        }
        constraints.push(format!("node.id=={}", status.node_id));
    }

    let name = args.name.unwrap_or_else(|| format!("run-{}", random::hex::<4>()));
    let task = TaskSpec {
        command: args.command,
        env,
        certificates: args.certificates.grants(),
        // The spec holds only the digest, so that reading it does not reveal the key.
        client_digest: digest(&SHA256, key).as_ref().try_into().ok(),
        ..TaskSpec::default()
    };
    let mut spec = ServiceSpec {
        placement: Placement::parse(&constraints, &[])?,
        ..ServiceSpec::of(ServiceName::parse(&name)?, task)
    };

    let settings = SettingArgs {
        workdir: args.workdir,
        user: args.user,
        stop_grace_period: args.stop_grace_period,
        restart_condition: Some(RestartCondition::Never),
        ..SettingArgs::default()
    };
    settings.apply(&mut spec)?;

    let task = Arc::make_mut(&mut spec.task);
    service::grant_files(client, task, [args.secrets, args.configs]).await?;
    // A secret passed in an environment variable cannot be updated without a restart. Pin its
    // version, so that a rotation never restarts the command.
    task.set_default_follow(Follow::Pinned);
    Ok(spec)
}

/// Connects to the service's task, and copies its streams until it has exited.
async fn supervise(
    client: &Client,
    id: &str,
    key: &[u8],
    signals: &mut Signals<'_>,
    stop_timeout: Duration,
) -> Result<(), RunError> {
    let connection = tokio::select! {
        connection = connect(client, id, key) => connection?,
        Some(number) = signals.next() => return Err(RunError::Ended(to_code(number + 128))),
    };
    let result = connection.copy(signals, stop_timeout).await;

    // The cluster knows why a task did not start. And once it has recorded the end, the next
    // command no longer finds the task among the holders of a secret.
    let ended = async { wait_for_end(&mut client.watch_service(id).await.ok()?).await };
    let task = timeout(END_TIMEOUT, ended).await.ok().flatten();
    let exit = result.map_err(|error| task.as_ref().and_then(rejection).unwrap_or(error))?;

    if !exit.reason.is_empty() {
        out::error_line(exit.reason);
    }
    if exit.code == 0 { Ok(()) } else { Err(RunError::Ended(to_code(exit.code))) }
}

async fn connect(client: &Client, id: &str, key: &[u8]) -> Result<Connection, RunError> {
    let mut changes = client.watch_service(id).await.map_err(not_started)?;
    let task_id = wait_for_task(&mut changes).await?;

    let (input, request) = streams::request();
    input.try_send(Input::Open(AttachRequest { task_id, key: key.to_vec() })).ok();
    let rejected = async { rejection(&wait_for_end(&mut changes).await?) };
    tokio::select! {
        biased;
        output = client.attach(request) => {
            Ok(Connection { input, output: output.map_err(not_started)? })
        }
        Some(error) = rejected => Err(error),
    }
}

/// Returns the ID of the service's task. The cluster removes a service that gets none.
async fn wait_for_task(changes: &mut Changes) -> Result<String, RunError> {
    let mut blocker = String::new();
    loop {
        let (service, tasks) = match changes.changed().await {
            Ok(change) => change,
            Err(error) if blocker.is_empty() => return Err(not_started(error)),
            Err(_) => return Err(not_started(format!("{blocker}\n{NO_NODE_ADVICE}"))),
        };
        if let Some(task) = tasks.into_iter().next() {
            return Ok(task.id);
        }

        if service.blocker != blocker && !service.blocker.is_empty() {
            out::error_line(format_args!("waiting: {}", service.blocker));
        }
        blocker = service.blocker;
    }
}

async fn wait_for_end(changes: &mut Changes) -> Option<Task> {
    loop {
        let (_, tasks) = changes.changed().await.ok()?;
        if let Some(task) = tasks.into_iter().find(|task| task.current().has_ended()) {
            return Some(task);
        }
    }
}

/// Returns why a task's command never ran, if it did not.
fn rejection(task: &Task) -> Option<RunError> {
    let code = task.exit_code.map_or(CODE_NOT_RUN, to_code);
    (task.current() == TaskState::Rejected).then(|| RunError::NotStarted(task.error.clone(), code))
}

fn not_started(reason: impl std::fmt::Display) -> RunError {
    RunError::NotStarted(reason.to_string(), CODE_NOT_RUN)
}

fn to_code(code: i32) -> u8 {
    u8::try_from(code).unwrap_or(u8::MAX)
}
