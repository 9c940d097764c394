//! The two engines that can mount volumes: which volumes each one has, and who holds them.
//!
//! An engine does not create its volumes again after a reboot, so the state directory has a
//! registry for each engine. An empty file in it stands for a volume.

use std::fs;
use std::path::{Path, PathBuf};

use coffer_core::restarts::docker::DRIVER;
use coffer_http::unix::LocalError;
use coffer_os::error_chain::chain;
use coffer_runner::{ContainerHolder, Engine, EngineKind};

use super::{VOLUMES_DIR, VolumeError, Volumes, podman_storage};

const PODMAN_VOLUMES_DIR: &str = "podman-volumes";

pub(super) fn registry_dir(state_dir: &Path, engine: EngineKind) -> PathBuf {
    state_dir.join(match engine {
        EngineKind::Docker => VOLUMES_DIR,
        EngineKind::Podman => PODMAN_VOLUMES_DIR,
    })
}

/// Returns whether either engine has a volume.
pub(super) fn is_registered(state_dir: &Path, name: &str) -> bool {
    let engines = [EngineKind::Docker, EngineKind::Podman];
    engines.into_iter().any(|engine| registry_dir(state_dir, engine).join(name).exists())
}

/// Returns the name of a process's program, or an empty string.
pub(super) fn program_name(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim_end().to_owned()
}

impl Volumes {
    pub(super) fn engine(&self, kind: EngineKind) -> &Engine {
        match kind {
            EngineKind::Docker => &self.docker,
            EngineKind::Podman => &self.podman,
        }
    }

    /// Returns the volumes that an engine has created.
    pub(super) fn names(&self, engine: EngineKind) -> Vec<String> {
        let entries = fs::read_dir(registry_dir(&self.state_dir, engine)).into_iter().flatten();
        entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Returns whether Podman has any volume.
    pub fn serves_podman(&self) -> bool {
        !self.names(EngineKind::Podman).is_empty()
    }

    /// Refuses a mount by an engine whose containers a survey would miss.
    pub(super) async fn check_caller(
        &self,
        engine: EngineKind,
        pid: i32,
        volume: &str,
    ) -> Result<(), VolumeError> {
        let server = self.engine(engine).server_pid().await;

        let is_known = match engine {
            // Either the caller or the API itself may have been given another storage.
            EngineKind::Podman => {
                server.is_ok()
                    && !podman_storage::is_other(pid)
                    && !self.podman.lacks_volume(volume).await
            }
            EngineKind::Docker => {
                let server = server.ok().flatten().filter(|server| *server > 0);
                let server_program = server.map(program_name);
                server == Some(pid) || may_be_docker(&program_name(pid), server_program.as_deref())
            }
        };
        if is_known { Ok(()) } else { Err(VolumeError::UnknownEngine) }
    }

    /// Asks the engines for all containers, running or not, that use this driver's volumes.
    pub(super) async fn containers(&self) -> Result<Vec<ContainerHolder>, String> {
        let podman = self.podman.list_holders(DRIVER, &self.names(EngineKind::Podman)).await;
        let mut containers = podman.map_err(|error| query_error(EngineKind::Podman, &error))?;

        // A host that uses Podman may have no Docker, or no longer.
        let has_docker = self.is_docker_expected() && !self.names(EngineKind::Docker).is_empty();
        match self.docker_containers().await {
            Ok(docker) => containers.extend(docker),
            Err(_) if self.serves_podman() && !has_docker => {}
            Err(error) => return Err(query_error(EngineKind::Docker, &error)),
        }
        Ok(containers)
    }

    async fn docker_containers(&self) -> Result<Vec<ContainerHolder>, LocalError> {
        // An engine that started before this daemon may not list the volumes.
        let mut names = self.names(EngineKind::Docker);
        // The engine would wait for a driver that is off.
        if self.serves_docker() {
            names.extend(self.docker.list_volumes(DRIVER).await?);
        }
        self.docker.list_holders(DRIVER, &names).await
    }
}

pub(super) fn query_error(engine: EngineKind, error: &LocalError) -> String {
    format!("cannot query {engine:?}: {}", chain(error))
}

/// Returns whether a caller may be the engine behind Docker's socket, which another process opened.
fn may_be_docker(caller: &str, server: Option<&str>) -> bool {
    match server {
        // systemd or a proxy has opened the socket for it.
        Some(server) => caller.starts_with("dockerd") && !server.starts_with("dockerd"),
        // While the socket does not answer, the node reports that it cannot see the holders.
        None => caller != "podman",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_queried_engine_may_use_dockers_driver() {
        for (caller, server, expected) in [
            ("dockerd", Some("systemd"), true),
            ("dockerd", None, true),
            ("dockerd", Some("dockerd"), false),
            ("podman", Some("systemd"), false),
            ("podman", None, false),
            ("nerdctl", Some("dockerd"), false),
        ] {
            assert_eq!(may_be_docker(caller, server), expected, "{caller} beside {server:?}");
        }
    }
}
