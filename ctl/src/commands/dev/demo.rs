//! The `coffer dev` demo. It creates, uses and rotates a secret, renews a certificate, and prints
//! the equivalent command for each step.

use std::time::Duration;

use coffer_core::name::ServiceName;
use coffer_core::secret::Class;
use coffer_core::service::task::TaskState;
use coffer_core::service::{Grant, RawFileOptions, ServiceSpec, TaskSpec};
use coffer_proto::v1::{LogsChunk, Task};
use tokio::time::{Instant, sleep};

use crate::args::{ClusterSettingsArgs, cert_grant};
use crate::client::{CallError, Client, CreateOptions, Rotation, TaskExt as _};
use crate::commands::dev::DevError;
use crate::commands::logs::LogStyle;
use crate::commands::secret::rotate;
use crate::exit::Failure;
use crate::limits::POLL_EVERY;
use crate::plaintext::Plaintext;
use crate::{out, random};

const SECRET: &str = "first-secret";
const SERVICE: &str = "first-service";

/// The task's script. It is displayed inside single quotes, so it must not contain any.
const SCRIPT: &str = "
       f=/run/secrets/first-secret; old=$(cat $f)
       echo \"$old\"; ls -l /run/secrets; echo \"(the task waits for a new value)\"
       until new=$(cat $f) && [ \"$new\" != \"$old\" ]; do sleep 0.1; done
       echo \"$new\"; echo \"(the task now sleeps)\"; exec sleep infinity";

const TLS_SERVICE: &str = "web";
const CERT: &str = "web,signal=HUP";

/// A stand-in for a server that reloads its certificate on SIGHUP. It is displayed like `SCRIPT`.
const TLS_SCRIPT: &str = r#"
       load() { echo "loaded cert.pem, checksum $(sha256sum </run/secrets/web/cert.pem | cut -c-12)"; }
       reload() { load; echo "(the task has reloaded)"; }; trap reload HUP
       echo $(ls /run/secrets/web); load; echo "(the task waits for SIGHUP)"
       while :; do sleep infinity & wait; done"#;

/// A line that the demo task prints to signal that it has finished a step.
struct Milestone {
    line: &'static str,
    /// The error text to use if the line never appears.
    missed: &'static str,
    secs_max: u64,
}

const FIRST_READ: Milestone = Milestone {
    line: "(the task waits for a new value)",
    missed: "did not show its secret",
    secs_max: 30,
};

const SECOND_READ: Milestone =
    Milestone { line: "(the task now sleeps)", missed: "did not read the new value", secs_max: 10 };

const FIRST_LOAD: Milestone = Milestone {
    line: "(the task waits for SIGHUP)",
    missed: "did not load its certificate",
    secs_max: 30,
};

const RELOAD: Milestone = Milestone {
    line: "(the task has reloaded)",
    missed: "did not reload its certificate",
    secs_max: 30,
};

/// Runs the demo.
pub(super) async fn run(client: &Client) -> Result<(), Failure> {
    print_step("1. Create a cluster with this node as its first manager.", "coffer cluster init")?;
    let (response, _) =
        client.init(String::new(), false, false, &ClusterSettingsArgs::default()).await?;
    print_output(&format!(
        "Cluster initialized: current node ({}) is now a manager.",
        response.node_id
    ))?;

    let secret_id = create_secret(client).await?;
    let service_id = create_service(client, secret_id).await?;

    let command = format!("coffer service logs {SERVICE}");
    print_step("4. Check the task's output. The file exists only inside the task.", &command)?;
    print_log_lines(SERVICE, &wait_for_milestone(client, &service_id, &FIRST_READ).await?)?;

    if !has_fuse() {
        print_output(
            "(/dev/fuse is unavailable, so secrets are in-memory files, and a task sees a",
        )?;
        print_output("new value only after it restarts. Run this as root to see live updates.)")?;
        return Ok(out::line("")?);
    }
    rotate_secret(client).await?;

    let command = format!("coffer service logs --tail 2 {SERVICE}");
    print_step("6. The same task reads the new value, without a restart.", &command)?;
    let lines = wait_for_milestone(client, &service_id, &SECOND_READ).await?;
    let is_before = |line: &&LogsChunk| line.line != FIRST_READ.line.as_bytes();
    let new_lines: Vec<_> = lines.iter().skip_while(is_before).skip(1).cloned().collect();
    print_log_lines(SERVICE, &new_lines)?;
    renew_certificate(client).await?;
    Ok(out::line("")?)
}

/// Returns whether FUSE is available, which the daemon needs to update a running task's files.
fn has_fuse() -> bool {
    std::fs::File::options().read(true).write(true).open("/dev/fuse").is_ok()
}

async fn create_secret(client: &Client) -> Result<String, Failure> {
    let sample = format!("hello from coffer {}", random::hex::<4>());
    let command = format!("echo '{sample}' | coffer secret create {SECRET} -");
    print_step("2. Create a secret. It is encrypted before it is stored.", &command)?;
    let value = (SECRET.to_owned(), Plaintext::sample(&format!("{sample}\n")));
    let ids = client.create_secrets(Class::Secret, vec![value], &CreateOptions::default()).await?;
    let id = ids.into_iter().next().expect("there is an ID for every secret");
    print_output(&id)?;
    Ok(id)
}

async fn create_service(client: &Client, secret_id: String) -> Result<String, Failure> {
    let command =
        format!("coffer service create --name {SERVICE} --secret {SECRET} -- sh -c '{SCRIPT}'");
    print_step(
        "3. Start a service that prints the secret, and prints it again when it changes.",
        &command,
    )?;
    let id = client.create_service(&spec(&secret_id)?).await?;
    print_output(&id)?;
    Ok(id)
}

async fn rotate_secret(client: &Client) -> Result<(), Failure> {
    let sample = format!("hello again from coffer {}", random::hex::<4>());
    let command = format!("echo '{sample}' | coffer secret rotate {SECRET} -");
    print_step("5. Rotate the secret while the task is running.", &command)?;
    let value = (SECRET.to_owned(), Plaintext::sample(&format!("{sample}\n")));
    let rotation = Rotation { is_active: true, ..Rotation::default() };
    let numbers = client.rotate_secrets(Class::Secret, vec![value], rotation).await?;
    numbers
        .into_iter()
        .try_for_each(|number| print_output(rotate::format_result(SECRET, number).trim_end()))
}

async fn renew_certificate(client: &Client) -> Result<(), Failure> {
    let command =
        format!("coffer service create --name {TLS_SERVICE} --cert {CERT} -- sh -c '{TLS_SCRIPT}'");
    print_step("7. Start a service with a TLS certificate from the cluster's CA.", &command)?;
    let task = TaskSpec {
        command: ["sh", "-c", TLS_SCRIPT].map(str::to_owned).into(),
        certificates: vec![cert_grant::parse(CERT)?],
        ..TaskSpec::default()
    };
    let id =
        client.create_service(&ServiceSpec::of(ServiceName::parse(TLS_SERVICE)?, task)).await?;
    print_output(&id)?;
    wait_for_milestone(client, &id, &FIRST_LOAD).await?;

    let command = format!("coffer cert renew {TLS_SERVICE}");
    print_step("8. Renew the certificate now. Coffer also does this before it expires.", &command)?;
    client.renew_certs(TLS_SERVICE).await?;

    let command = format!("coffer service logs {TLS_SERVICE}");
    print_step("9. The same task gets new files and a signal, without a restart.", &command)?;
    print_log_lines(TLS_SERVICE, &wait_for_milestone(client, &id, &RELOAD).await?)
}

fn print_step(description: &str, command: &str) -> Result<(), Failure> {
    out::line(description)?;
    Ok(out::line(format_args!("   $ {command}"))?)
}

/// Prints a line of a step's output, indented under its command.
fn print_output(text: &str) -> Result<(), Failure> {
    Ok(out::line(format_args!("   {text}"))?)
}

fn print_log_lines(service: &str, lines: &[LogsChunk]) -> Result<(), Failure> {
    let style =
        LogStyle { service: service.to_owned(), widest_slot: 1, with_ids: true, timestamps: false };
    lines.iter().try_for_each(|line| {
        print_output(&format!("{}{}", style.prefix(line), String::from_utf8_lossy(&line.line)))
    })
}

fn spec(secret_id: &str) -> Result<ServiceSpec, Failure> {
    let file = RawFileOptions { target: SECRET, uid: "", gid: "", mode: 0o444, version: "" };
    let task = TaskSpec {
        command: ["sh", "-c", SCRIPT].map(str::to_owned).into(),
        grants: vec![Grant::parse(Class::Secret, (secret_id, SECRET), file)?],
        ..TaskSpec::default()
    };
    Ok(ServiceSpec::of(ServiceName::parse(SERVICE)?, task))
}

/// Waits until the task reaches `milestone`, and returns an error if it fails first.
async fn wait_for_milestone(
    client: &Client,
    service_id: &str,
    milestone: &Milestone,
) -> Result<Vec<LogsChunk>, Failure> {
    let started = Instant::now();
    loop {
        let lines = fetch_log_lines(client, service_id).await?;
        if lines.iter().any(|line| line.line == milestone.line.as_bytes()) {
            return Ok(lines);
        }
        let tasks = client.tasks(service_id).await?;
        if let Some(failed) = tasks.iter().find(|task| task.current() >= TaskState::Failed) {
            return Err(DevError::Task(describe(failed, &lines)).into());
        }
        if started.elapsed() > Duration::from_secs(milestone.secs_max) {
            let state = tasks.first().map_or("missing", |task| task.current().display_name());
            let state = state.to_lowercase();
            let secs = milestone.secs_max;
            return Err(DevError::NoOutput { missed: milestone.missed, secs, state }.into());
        }
        sleep(POLL_EVERY).await;
    }
}

async fn fetch_log_lines(client: &Client, service_id: &str) -> Result<Vec<LogsChunk>, CallError> {
    let mut logs = client.logs(service_id, false, None, 0).await?;
    let mut lines = Vec::new();
    while let Some(line) = logs.next().await? {
        lines.push(line);
    }
    Ok(lines)
}

fn describe(task: &Task, lines: &[LogsChunk]) -> String {
    let error = match task.error.as_str() {
        "" => format!("it is {}", task.current().display_name().to_lowercase()),
        error => error.to_owned(),
    };
    let log_lines = lines.iter().map(|line| format!("\n{}", String::from_utf8_lossy(&line.line)));
    error + &log_lines.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_is_quotable_and_prints_milestones() {
        assert!(!SCRIPT.contains('\'') && !TLS_SCRIPT.contains('\''));
        assert!(SCRIPT.contains(&format!("/run/secrets/{SECRET};")));
        for (script, milestone) in [
            (SCRIPT, FIRST_READ),
            (SCRIPT, SECOND_READ),
            (TLS_SCRIPT, FIRST_LOAD),
            (TLS_SCRIPT, RELOAD),
        ] {
            assert!(script.contains(&format!("echo \"{}\"", milestone.line)), "{}", milestone.line);
        }
    }
}
