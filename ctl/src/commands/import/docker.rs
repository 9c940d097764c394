//! `import docker`: imports secrets and configs from the Docker Swarm that this machine manages.

use std::io::{self, IsTerminal};

use coffer_core::secret::Class;

use super::engine::{Engine, SwarmValue};
use super::one_time_service::{OneTimeService, ServiceError};
use super::target::{SourceValue, Target};
use crate::args::ImportDockerArgs;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;
use crate::plaintext::{Plaintext, ReadError};
use crate::platform::{LinuxOnly, require_linux};
use crate::signals::Signals;

/// The maximum number of secrets that one temporary service mounts. Their values are all held in
/// memory at once, so this limits memory use to about 50 MB.
const MOUNTED_MAX: usize = 100;

/// An error that aborts a Docker import.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum DockerError {
    #[error("only root can read the secrets of a container: run this with sudo")]
    NotRoot,
    #[error("interrupted: run it again to import the rest")]
    Interrupted,
}

/// Imports the named secrets and configs, or all of them.
pub(super) async fn import(host: &Host, args: &ImportDockerArgs) -> Result<(), Failure> {
    require_linux(LinuxOnly::ImportDocker)?;
    let engine = Engine::parse(&args.docker_host)?;
    if !args.import.dry_run && !rustix::process::geteuid().is_root() {
        return Err(DockerError::NotRoot.into());
    }

    let mut secrets = engine.list(Class::Secret).await?;
    let mut configs = if args.configs { engine.list(Class::Config).await? } else { Vec::new() };
    let mut target = Target::open(host, &args.import, &[Class::Secret, Class::Config]).await?;

    if !args.names.is_empty() {
        let is_named = |object: &SwarmValue, name: &String| object.name.eq_ignore_ascii_case(name);
        for name in &args.names {
            if !secrets.iter().chain(&configs).any(|object| is_named(object, name)) {
                target.fail(name.clone(), "not found in the old swarm");
            }
        }
        secrets.retain(|object| args.names.iter().any(|name| is_named(object, name)));
        configs.retain(|object| args.names.iter().any(|name| is_named(object, name)));
    }

    // Docker returns the values of configs, so they need no container.
    for mut config in configs {
        let data = std::mem::take(&mut config.data);
        let value = Plaintext::from_bytes(Class::Config, &config.name, data);
        import_object(&mut target, Class::Config, &config, value).await;
    }

    // Reading a secret takes a container, so do that only for the values that will be stored.
    let (to_read, without_value): (Vec<_>, Vec<_>) = secrets.into_iter().partition(|secret| {
        secret.blocker.is_none() && target.needs_value(Class::Secret, &secret.name)
    });
    for secret in without_value {
        import_object(&mut target, Class::Secret, &secret, Ok(Plaintext::none())).await;
    }
    if !to_read.is_empty() {
        read_all(&engine, &args.image, &to_read, &mut target).await?;
    }

    target.finish("the old swarm")
}

async fn import_object(
    target: &mut Target,
    class: Class,
    object: &SwarmValue,
    value: Result<Plaintext, ReadError>,
) {
    let source = format!("{class} {}", object.name);
    if let Some(blocker) = object.blocker {
        return target.fail(source, blocker);
    }
    let name = object.name.clone();
    let labels = object.labels.clone();
    target.import_value(SourceValue { class, source, name, labels, value, note: "" }).await;
}

/// Reads the secrets in batches through temporary services. Each service is removed before its
/// batch is imported.
async fn read_all(
    engine: &Engine,
    image: &str,
    secrets: &[SwarmValue],
    target: &mut Target,
) -> Result<(), Failure> {
    let node_id = engine.node_id().await?;
    // Handle Ctrl-C from here on, so that the temporary service is always removed before this
    // process exits.
    let mut signals = Signals::listen().map_err(Failure::startup)?;
    if io::stderr().is_terminal() {
        out::error_line("Starting a service in the old swarm that mounts the secrets ...");
    }

    for batch in secrets.chunks(MOUNTED_MAX) {
        let service = OneTimeService::new(engine, batch);
        // Only the wait may be interrupted. A request that is cut short could still create the
        // service after its removal. The outer error ends the import once the service is gone,
        // while the inner one fails only this batch.
        let values = match service.create(image, &node_id).await {
            Ok(()) => tokio::select! {
                values = service.read() => Ok(values),
                () = signals.next() => Err(DockerError::Interrupted),
            },
            Err(error) => Ok(Err(error)),
        };

        if let Err(error) = service.remove().await {
            let name = service.name();
            let hint = format!("run 'docker service rm {name}' in the old swarm");
            let reason = format!("cannot remove the temporary service ({error}); {hint}");
            target.fail(format!("service {name}"), reason);
        }

        let import = import_batch(target, batch, values?);
        tokio::select! {
            () = import => {}
            () = signals.next() => return Err(DockerError::Interrupted.into()),
        }
    }
    Ok(())
}

async fn import_batch(
    target: &mut Target,
    secrets: &[SwarmValue],
    result: Result<Vec<Result<Plaintext, ReadError>>, ServiceError>,
) {
    match result {
        Ok(values) => {
            for (secret, value) in secrets.iter().zip(values) {
                import_object(target, Class::Secret, secret, value).await;
            }
        }
        Err(error) => {
            for secret in secrets {
                target.fail(format!("secret {}", secret.name), error.to_string());
            }
        }
    }
}
