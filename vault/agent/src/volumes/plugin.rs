//! Implements the Docker volume plugin protocol on a root-only socket. Each engine has its own.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coffer_http::unix;
use coffer_runner::EngineKind;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::{Deserialize, Serialize};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;

use super::units::{PODMAN_SERVICE, unit_of};
use super::{VolumeError, Volumes};

/// The socket's file name, from which Docker derives the driver name.
pub(super) const DOCKER_SOCKET: &str = "coffer.sock";
const CONNECTIONS_MAX: usize = 64;
/// How long a connection may wait for its next request. Closing idle connections is safe, because
/// the engine reconnects.
const HEADERS_DEADLINE: Duration = Duration::from_mins(1);
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// A guard that stops the listener when dropped.
pub struct ListenerGuard {
    accepting: AbortHandle,
    path: PathBuf,
}

impl Drop for ListenerGuard {
    fn drop(&mut self) {
        self.accepting.abort();
        // Remove the socket so that clients do not wait for a server that is gone.
        std::fs::remove_file(&self.path).ok();
    }
}

/// The engine at the other end of a connection.
#[derive(Clone, Copy)]
struct Caller {
    engine: EngineKind,
    /// Volumes are mounted in this process's mount namespace.
    pid: i32,
}

/// Serves the driver to one engine.
pub(super) fn serve(
    path: PathBuf,
    engine: EngineKind,
    volumes: Arc<Volumes>,
) -> io::Result<ListenerGuard> {
    listen(path, CONNECTIONS_MAX, move |stream| {
        serve_connection(stream, engine, Arc::clone(&volumes))
    })
}

/// Binds a root-only socket, replacing any stale one, and serves it until the guard is dropped.
pub(super) fn listen<Handler: Future<Output = ()> + Send + 'static>(
    path: PathBuf,
    connections_max: usize,
    handler: impl Fn(UnixStream) -> Handler + Send + 'static,
) -> io::Result<ListenerGuard> {
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) | Ok(()) => {}
    }
    let socket = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;

    let accepting = tokio::spawn(accept(socket, connections_max, handler)).abort_handle();
    Ok(ListenerGuard { accepting, path })
}

/// Serves up to `connections_max` connections at a time. The rest wait in the kernel's backlog.
async fn accept<Handler>(
    socket: UnixListener,
    connections_max: usize,
    handler: impl Fn(UnixStream) -> Handler,
) where
    Handler: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(connections_max));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        match socket.accept().await {
            Ok((stream, _)) => {
                let connection = handler(stream);
                tokio::spawn(async move {
                    connection.await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn serve_connection(stream: UnixStream, engine: EngineKind, volumes: Arc<Volumes>) {
    let Some(pid) = stream.peer_cred().ok().and_then(|peer| peer.pid()) else { return };
    let caller = Caller { engine, pid };

    let service = service_fn(move |request| {
        let volumes = Arc::clone(&volumes);
        async move { Ok::<_, Infallible>(respond(&volumes, caller, request).await) }
    });
    let result = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADERS_DEADLINE)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = result {
        tracing::debug!(%error, "a connection from a container engine failed");
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct VolumeRequest {
    name: String,
    opts: Option<BTreeMap<String, String>>,
}

/// A response: a JSON object with one field, named after the variant.
#[derive(Serialize)]
#[serde(rename_all_fields = "PascalCase")]
enum VolumeResponse {
    Implements([&'static str; 1]),
    Capabilities {
        scope: &'static str,
    },
    Volume(VolumeEntry),
    Volumes(Vec<VolumeEntry>),
    Mountpoint(PathBuf),
    /// An error message. An empty message means success.
    Err(String),
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct VolumeEntry {
    name: String,
    mountpoint: PathBuf,
}

async fn respond(
    volumes: &Arc<Volumes>,
    caller: Caller,
    request: Request<Incoming>,
) -> Response<String> {
    let call = request.uri().path().trim_start_matches('/').to_owned();
    let body = unix::read(request.into_body()).await.ok();
    let request = body.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
    let result = dispatch(volumes, caller, &call, &request).await;

    // Podman looks for an error only if the status announces one. It may also be the unknown engine.
    let is_podman_error = result.as_ref().is_err_and(|error| {
        caller.engine == EngineKind::Podman || matches!(error, VolumeError::UnknownEngine)
    });
    let status = if is_podman_error { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK };

    let body =
        result.unwrap_or_else(|error| VolumeResponse::Err(coffer_os::error_chain::chain(&error)));
    let mut response = Response::new(serde_json::to_string(&body).expect("volume paths are UTF-8"));
    *response.status_mut() = status;
    let content_type =
        hyper::header::HeaderValue::from_static("application/vnd.docker.plugins.v1.2+json");
    response.headers_mut().insert(hyper::header::CONTENT_TYPE, content_type);
    response
}

/// Handles one call of the plugin protocol, such as `VolumeDriver.Mount`.
async fn dispatch(
    volumes: &Arc<Volumes>,
    Caller { engine, pid }: Caller,
    call: &str,
    request: &VolumeRequest,
) -> Result<VolumeResponse, VolumeError> {
    let name = request.name.as_str();
    // The protocol reports success as an empty error.
    let success = VolumeResponse::Err(String::new());

    match call {
        "Plugin.Activate" => {
            // Podman mounts a volume only for its first container, but each Podman process
            // activates the plugin, so this may be the only sign of a start. Ignore its API
            // service, which a survey itself may have started.
            if engine == EngineKind::Podman && unit_of(pid).as_deref() != Some(PODMAN_SERVICE) {
                volumes.expect_containers();
            }
            Ok(VolumeResponse::Implements(["VolumeDriver"]))
        }
        "VolumeDriver.Capabilities" => Ok(VolumeResponse::Capabilities { scope: "local" }),
        // A volume's contents are defined in Coffer, never by the engine's options.
        "VolumeDriver.Create" => match &request.opts {
            Some(options) if !options.is_empty() => Err(VolumeError::Options),
            _ => volumes.create(engine, name).map(|()| success),
        },
        "VolumeDriver.Get" => volume_entry(volumes, engine, name).map(VolumeResponse::Volume),
        "VolumeDriver.Path" => volumes.path(engine, name).map(VolumeResponse::Mountpoint),
        "VolumeDriver.List" => {
            let names = volumes.names(engine);
            let entries = names.iter().map(|name| volume_entry(volumes, engine, name));
            Ok(VolumeResponse::Volumes(entries.collect::<Result<_, _>>()?))
        }
        "VolumeDriver.Mount" => {
            if engine == EngineKind::Podman {
                // Podman does not create a volume again if the state directory was lost.
                volumes.create(engine, name)?;
                volumes.observe();
            }
            volumes.mount(engine, name, pid).await.map(VolumeResponse::Mountpoint)
        }
        // The volume stays mounted, because another container may start at any moment.
        "VolumeDriver.Unmount" => {
            volumes.changed.notify_one();
            Ok(success)
        }
        "VolumeDriver.Remove" => {
            // Another engine must not empty the files of Docker's containers.
            if engine == EngineKind::Docker {
                volumes.check_caller(engine, pid, name).await?;
            }
            volumes.remove(engine, name).map(|()| success)
        }
        _ => Err(VolumeError::Call(call.to_owned())),
    }
}

fn volume_entry(
    volumes: &Volumes,
    engine: EngineKind,
    name: &str,
) -> Result<VolumeEntry, VolumeError> {
    Ok(VolumeEntry { name: name.to_owned(), mountpoint: volumes.path(engine, name)? })
}
