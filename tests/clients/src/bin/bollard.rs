//! Exercises the Docker API end to end with bollard. Run it as `clients SOCKET ADDRESS`. It panics
//! if anything differs from Docker, and prints "done" on success.

use std::collections::HashMap;
use std::time::Duration;

use bollard::models::{
    SecretSpec, ServiceSpec, ServiceSpecMode, ServiceSpecModeReplicated, SwarmInitRequest,
    TaskSpec, TaskSpecContainerSpec, TaskSpecContainerSpecFile, TaskSpecContainerSpecSecrets,
    TaskState,
};
use bollard::query_parameters::{
    EventsOptionsBuilder, LeaveSwarmOptionsBuilder, ListSecretsOptionsBuilder, LogsOptionsBuilder,
    UpdateSecretOptionsBuilder, UpdateServiceOptionsBuilder,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use tokio_stream::StreamExt as _;

/// The base64 encoding of "value".
const VALUE: &str = "dmFsdWU=";

fn some(text: &str) -> Option<String> {
    Some(text.to_owned())
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [socket, address] = [1, 2].map(|index| std::env::args().nth(index).expect("usage: clients SOCKET ADDRESS"));
    let docker = Docker::connect_with_unix(&socket, 60, API_DEFAULT_VERSION).expect("the socket should exist");
    let docker = docker.negotiate_version().await.expect("version negotiation should succeed");
    let init = SwarmInitRequest { advertise_addr: Some(address), ..Default::default() };
    docker.init_swarm(init).await.expect("swarm init should succeed");
    let secret = exercise_secrets(&docker).await;
    exercise_service(&docker, &secret).await;
    docker.delete_secret(&secret).await.expect("an unused secret should be removable");
    docker.inspect_secret(&secret).await.expect_err("the secret should be gone");
    let events = EventsOptionsBuilder::default().since("1").until("9999999999").build();
    let mut events = Box::pin(docker.events(Some(events)));
    let first = events.next().await.expect("there should be past events").expect("the event should parse");
    assert!(first.actor.and_then(|actor| actor.id).is_some());
    drop(events);
    let leave = LeaveSwarmOptionsBuilder::default().force(true).build();
    docker.leave_swarm(Some(leave)).await.expect("swarm leave should succeed");
    println!("done");
}

/// Creates a secret, changes its labels, and returns its ID.
async fn exercise_secrets(docker: &Docker) -> String {
    let labels = HashMap::from([("a".to_owned(), "b".to_owned())]);
    let spec = SecretSpec {
        name: some("one"),
        labels: Some(labels.clone()),
        data: some(VALUE),
        ..Default::default()
    };
    let id = docker.create_secret(spec.clone()).await.expect("creating the secret should succeed").id;
    let error = docker.create_secret(spec.clone()).await.expect_err("a duplicate name should be rejected").to_string();
    assert!(error.contains("409"), "{error}");
    let filters = HashMap::from([("name", vec!["one"])]);
    let options = ListSecretsOptionsBuilder::default().filters(&filters).build();
    let listed = docker.list_secrets(Some(options)).await.expect("listing secrets should succeed");
    assert_eq!(listed.len(), 1);
    let secret = docker.inspect_secret(&id).await.expect("the secret should exist");
    let stored_spec = secret.spec.expect("the secret should have a spec");
    assert_eq!((stored_spec.labels, stored_spec.data), (Some(labels), None), "the value must not be returned");
    let version = secret.version.and_then(|version| version.index).expect("the secret should have a version");
    let new_spec = SecretSpec { labels: Some(HashMap::new()), data: None, ..spec };
    let options = UpdateSecretOptionsBuilder::default().version(version as i64).build();
    docker.update_secret(&id, new_spec, options).await.expect("updating the labels should succeed");
    id
}

/// Creates a service that reads the secret, scales it, and removes it.
async fn exercise_service(docker: &Docker, secret: &str) {
    let file = TaskSpecContainerSpecFile {
        name: some("one"),
        uid: some("0"),
        gid: some("0"),
        mode: Some(0o444),
    };
    let grant = TaskSpecContainerSpecSecrets {
        file: Some(file),
        secret_id: some(secret),
        secret_name: some("one"),
    };
    let script = "cat /run/secrets/one; echo; sleep 1000";
    let container = TaskSpecContainerSpec {
        image: some("box:1"),
        command: Some(["sh", "-c", script].map(str::to_owned).into()),
        secrets: Some(vec![grant]),
        ..Default::default()
    };
    let replicas = |count| {
        let replicated = Some(ServiceSpecModeReplicated { replicas: Some(count) });
        Some(ServiceSpecMode { replicated, ..Default::default() })
    };
    let spec = ServiceSpec {
        name: some("web"),
        task_template: Some(TaskSpec { container_spec: Some(container), ..Default::default() }),
        mode: replicas(1),
        ..Default::default()
    };
    let response = docker.create_service(spec, None).await.expect("creating the service should succeed");
    let id = response.id.expect("the service should have an ID");
    for attempt in 0.. {
        assert!(attempt < 300, "timed out waiting for a running task");
        let tasks = docker.list_tasks(None).await.expect("listing tasks should succeed");
        let is_running = |status: &bollard::models::TaskStatus| status.state == Some(TaskState::RUNNING);
        if tasks.iter().any(|task| task.status.as_ref().is_some_and(is_running)) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let options = LogsOptionsBuilder::default().stdout(true).follow(true).build();
    let mut logs = Box::pin(docker.service_logs(&id, Some(options)));
    let line = logs.next().await.expect("the task should have logged a line").expect("the log line should parse").to_string();
    assert!(line.contains("value"), "{line}");
    drop(logs);
    docker.delete_secret(secret).await.expect_err("a secret in use should not be removable");
    let service = docker.inspect_service(&id, None).await.expect("the service should exist");
    let version = service.version.and_then(|version| version.index).expect("the service should have a version");
    let spec = ServiceSpec { mode: replicas(2), ..service.spec.expect("the service should have a spec") };
    let options = UpdateServiceOptionsBuilder::default().version(version as i32).build();
    docker.update_service(&id, spec, options, None).await.expect("scaling the service should succeed");
    docker.delete_service(&id).await.expect("removing the service should succeed");
}
