//! A fake daemon that keeps a few objects in memory and responds with Docker Swarm's messages. It
//! runs no tasks.

mod defaults;
mod services;
mod streams;
mod tokens;
mod values;

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use coffer_proto::v1;
use coffer_proto::v1::audit_server::AuditServer;
use coffer_proto::v1::cluster_server::ClusterServer;
use coffer_proto::v1::configs_server::ConfigsServer;
use coffer_proto::v1::events_server::EventsServer;
use coffer_proto::v1::nodes_server::NodesServer;
use coffer_proto::v1::secrets_server::SecretsServer;
use coffer_proto::v1::services_server::ServicesServer;
use coffer_proto::v1::tokens_server::TokensServer;
use futures_util::{StreamExt as _, stream};
use tokio::net::UnixListener;
use tonic::body::Body;
use tonic::codegen::{BoxStream, http};
use tonic::{Request, Response, Status};
use tower::Service;

use crate::support::Scratch;
use defaults::{Cluster, Nodes, WithDefaults};
use values::StoredValue;

pub(crate) const ROOT: &str = "-----BEGIN CERTIFICATE-----\nAAEC\n-----END CERTIFICATE-----\n";
pub(crate) const UNLOCK_KEY: &str = "SWMKEY-1-k";
const NOT_A_MANAGER: &str = "this node is not in a cluster";
pub(crate) const NODE: &str = "nnnnnnnnnnnnnnnnnnnnnnnnn";
pub(crate) const TASK: &str = "tttttttttttttttttttttttttt";

/// The creation time of every fake object: 2026-11-20T20:31:12.518797996Z.
const CREATED_AT: i64 = 1_795_206_672_518_797_996;

/// The fake daemon's state.
#[derive(Default)]
pub(crate) struct FakeState {
    initialized: bool,
    /// The secrets, keyed by name.
    pub(crate) secrets: BTreeMap<String, StoredValue>,
    pub(crate) configs: BTreeMap<String, StoredValue>,
    pub(crate) services: BTreeMap<String, v1::Service>,
    /// The event history, oldest first. Any earlier events are treated as discarded.
    pub(crate) events: Vec<v1::Event>,
    pub(crate) closes_event_stream: bool,
    /// The time of the newest discarded event.
    pub(crate) forgotten_until: i64,
    pub(crate) records: Vec<v1::AuditRecord>,
    /// Key statuses to return in order. The last one repeats.
    pub(crate) keys: VecDeque<v1::KeyStatus>,
    pub(crate) key_rotations: usize,
    pub(crate) node_updates: Vec<v1::UpdateNodeRequest>,
    /// Whether node list requests hang forever.
    pub(crate) node_list_hangs: bool,
    /// The error with which to refuse the rollback of any secret or config.
    pub(crate) rollback_refusal: Option<Status>,
}

fn pending_unlock_key(key: &str) -> v1::PendingUnlockKey {
    v1::PendingUnlockKey { key: key.to_owned(), version: 1 }
}

/// A running fake daemon and its socket.
pub(crate) struct Fake {
    scratch: Scratch,
    state: Arc<Mutex<FakeState>>,
    _runtime: tokio::runtime::Runtime,
}

impl Fake {
    pub(crate) fn start() -> Self {
        let scratch = Scratch::new();
        let state = Arc::new(Mutex::new(FakeState::default()));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("build the runtime");
        let guard = runtime.enter();
        let listener = UnixListener::bind(scratch.path("fake.sock")).expect("bind the socket");
        drop(guard);
        runtime.spawn(serve(listener, FakeService(Arc::clone(&state))));
        Self { scratch, state, _runtime: runtime }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.scratch.path("fake.sock")
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, FakeState> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Runs `coffer` against this daemon.
    pub(crate) fn run(&self, args: &[&str], input: &[u8]) -> crate::support::Run {
        crate::support::run_at(&self.socket(), args, input)
    }
}

async fn serve(listener: UnixListener, service: FakeService) {
    let incoming = stream::unfold(listener, |listener| async {
        let accepted = listener.accept().await.map(|(stream, _)| stream);
        Some((accepted, listener))
    });
    let server = tonic::transport::Server::builder();
    server.serve_with_incoming(service, Box::pin(incoming)).await.expect("the fake daemon failed");
}

#[derive(Clone)]
struct FakeService(Arc<Mutex<FakeState>>);

impl FakeService {
    fn state(&self) -> MutexGuard<'_, FakeState> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl Service<http::Request<Body>> for FakeService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = WithDefaults(self.clone());
        match request.uri().path().split('/').nth(1) {
            Some("coffer.v1.Cluster") => ClusterServer::new(service).call(request),
            Some("coffer.v1.Tokens") => TokensServer::new(service).call(request),
            Some("coffer.v1.Nodes") => NodesServer::new(service).call(request),
            Some("coffer.v1.Secrets") => SecretsServer::new(service).call(request),
            Some("coffer.v1.Configs") => ConfigsServer::new(service).call(request),
            Some("coffer.v1.Events") => EventsServer::new(service).call(request),
            Some("coffer.v1.Audit") => AuditServer::new(service).call(request),
            _ => ServicesServer::new(service).call(request),
        }
    }
}

type RpcResult<T> = Result<Response<T>, Status>;

#[expect(clippy::unnecessary_wraps, reason = "every handler returns a Result")]
fn respond<T>(message: T) -> RpcResult<T> {
    Ok(Response::new(message))
}

impl Cluster for FakeService {
    async fn init(&self, _: Request<v1::InitRequest>) -> RpcResult<v1::InitResponse> {
        let was_initialized = std::mem::replace(&mut self.state().initialized, true);
        if was_initialized {
            return Err(Status::unavailable("This node is already part of a cluster."));
        }
        respond(v1::InitResponse {
            node_id: NODE.to_owned(),
            worker_token: "SWMTKN-1-w".to_owned(),
            advertise_addr: "127.0.0.1:2377".to_owned(),
            index: 1,
            recoverable: None,
            pending_key: Some(pending_unlock_key(UNLOCK_KEY)),
            is_unchanged: false,
        })
    }

    async fn update(
        &self,
        request: Request<v1::UpdateClusterRequest>,
    ) -> RpcResult<v1::UpdateClusterResponse> {
        let autolock = request.into_inner().autolock == Some(true);
        respond(v1::UpdateClusterResponse {
            pending_key: autolock.then(|| pending_unlock_key(UNLOCK_KEY)),
            index: 1,
        })
    }

    async fn unlock_key(
        &self,
        request: Request<v1::UnlockKeyRequest>,
    ) -> RpcResult<v1::UnlockKeyResponse> {
        if !self.state().initialized {
            return respond(v1::UnlockKeyResponse::default());
        }
        let pending_key = request.into_inner().rotate.then(|| pending_unlock_key("SWMKEY-1-new"));
        respond(v1::UnlockKeyResponse { unlock_key: UNLOCK_KEY.to_owned(), pending_key })
    }

    async fn activate_unlock_key(
        &self,
        _: Request<v1::ActivateUnlockKeyRequest>,
    ) -> RpcResult<v1::ActivateUnlockKeyResponse> {
        respond(v1::ActivateUnlockKeyResponse {})
    }

    async fn unlock(&self, _: Request<v1::UnlockRequest>) -> RpcResult<v1::UnlockResponse> {
        Err(Status::failed_precondition("cluster is not locked"))
    }

    async fn api_port(&self, _: Request<v1::ApiPortRequest>) -> RpcResult<v1::ApiPortResponse> {
        respond(v1::ApiPortResponse::default())
    }

    async fn time(&self, _: Request<v1::TimeRequest>) -> RpcResult<v1::TimeResponse> {
        respond(v1::TimeResponse::default())
    }

    async fn await_lock(
        &self,
        _: Request<v1::AwaitLockRequest>,
    ) -> RpcResult<v1::AwaitLockResponse> {
        respond(v1::AwaitLockResponse { old_audit: true, ..v1::AwaitLockResponse::default() })
    }

    async fn inspect(
        &self,
        _: Request<v1::InspectClusterRequest>,
    ) -> RpcResult<v1::InspectClusterResponse> {
        let state = self.state();
        if !state.initialized {
            return Err(Status::unavailable(NOT_A_MANAGER));
        }
        let index = state.events.last().map_or(0, |event| event.index);
        let root_certificate = ROOT.to_owned();
        respond(v1::InspectClusterResponse {
            index,
            root_certificate,
            ..v1::InspectClusterResponse::default()
        })
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> RpcResult<v1::JoinResponse> {
        let request = request.into_inner();
        if request.token != "SWMTKN-1-m" {
            return Err(Status::invalid_argument("invalid join token"));
        }
        let role = v1::NodeRole::Manager.into();
        // Port 1 simulates a manager that cannot reach the joining node.
        let done = !request.remote.ends_with(":1");
        respond(v1::JoinResponse { node_id: NODE.to_owned(), role, done, is_unchanged: false })
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> RpcResult<v1::LeaveResponse> {
        if request.into_inner().force {
            return respond(v1::LeaveResponse::default());
        }
        Err(Status::failed_precondition("Use `--force` to ignore this message."))
    }

    async fn rotate_token(
        &self,
        request: Request<v1::RotateTokenRequest>,
    ) -> RpcResult<v1::JoinTokensResponse> {
        let is_worker = request.into_inner().role() == v1::NodeRole::Worker;
        respond(v1::JoinTokensResponse {
            serves_docker: false,
            worker: if is_worker { "SWMTKN-1-w2" } else { "SWMTKN-1-w" }.to_owned(),
            manager: if is_worker { "SWMTKN-1-m" } else { "SWMTKN-1-m2" }.to_owned(),
            advertise_addr: "127.0.0.1:2377".to_owned(),
            index: 1,
            manager_withheld: String::new(),
        })
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> RpcResult<v1::StatusResponse> {
        let initialized = self.state().initialized;
        let warning = v1::Warning {
            id: "no-leader/host".to_owned(),
            text: "there is no leader".to_owned(),
            hint: "start managers".to_owned(),
            urgent: true,
        };
        respond(v1::StatusResponse {
            cluster_id: "C".to_owned(),
            node_id: NODE.to_owned(),
            term: 3,
            warnings: if initialized { Vec::new() } else { vec![warning] },
            ..v1::StatusResponse::default()
        })
    }

    async fn rotate_keys(
        &self,
        _: Request<v1::RotateKeysRequest>,
    ) -> RpcResult<v1::RotateKeysResponse> {
        self.state().key_rotations += 1;
        respond(v1::RotateKeysResponse { status: self.next_status(), index: 1 })
    }

    async fn key_status(
        &self,
        _: Request<v1::KeyStatusRequest>,
    ) -> RpcResult<v1::KeyStatusResponse> {
        respond(v1::KeyStatusResponse { status: self.next_status(), index: 1 })
    }

    async fn watch_keys(
        &self,
        _: Request<v1::KeyStatusRequest>,
    ) -> RpcResult<BoxStream<v1::KeyStatusResponse>> {
        let statuses = self.state().keys.clone().into_iter();
        let statuses =
            statuses.map(|status| Ok(v1::KeyStatusResponse { status: Some(status), index: 0 }));
        respond(Box::pin(stream::iter(statuses).chain(stream::pending())))
    }

    async fn join_tokens(
        &self,
        _: Request<v1::JoinTokensRequest>,
    ) -> RpcResult<v1::JoinTokensResponse> {
        respond(v1::JoinTokensResponse {
            serves_docker: false,
            worker: "SWMTKN-1-w".to_owned(),
            manager: "SWMTKN-1-m".to_owned(),
            advertise_addr: "127.0.0.1:2377".to_owned(),
            index: 1,
            manager_withheld: String::new(),
        })
    }
}

impl FakeService {
    fn next_status(&self) -> Option<v1::KeyStatus> {
        let keys = &mut self.state().keys;
        if keys.len() > 1 { keys.pop_front() } else { keys.front().cloned() }
    }
}

impl Nodes for FakeService {
    async fn list(&self, _: Request<v1::ListNodesRequest>) -> RpcResult<v1::ListNodesResponse> {
        let node_list_hangs = self.state().node_list_hangs;
        if node_list_hangs {
            return std::future::pending().await;
        }
        let manager = v1::ManagerStatus {
            leader: true,
            reachability: v1::Reachability::Reachable.into(),
            addr: "127.0.0.1:2377".to_owned(),
        };
        let node = v1::Node {
            id: NODE.to_owned(),
            hostname: "host".to_owned(),
            role: v1::NodeRole::Manager.into(),
            state: v1::NodeState::Ready.into(),
            manager: Some(manager),
            engine_version: "0.1.0".to_owned(),
            labels: [("disk".to_owned(), "ssd".to_owned())].into(),
            engine_labels: [("rack".to_owned(), "7".to_owned())].into(),
            ..v1::Node::default()
        };
        respond(v1::ListNodesResponse { nodes: vec![node], self_id: NODE.to_owned(), index: 1 })
    }

    async fn inspect(
        &self,
        request: Request<v1::InspectNodeRequest>,
    ) -> RpcResult<v1::InspectNodeResponse> {
        let reference = request.into_inner().reference;
        let role = match reference.as_str() {
            "host" | "self" => v1::NodeRole::Manager,
            "hand" => v1::NodeRole::Worker,
            _ => return Err(Status::not_found(format!("node {reference} not found"))),
        };
        let node = v1::Node {
            id: NODE.to_owned(),
            hostname: reference,
            role: role.into(),
            state: v1::NodeState::Ready.into(),
            ..v1::Node::default()
        };
        respond(v1::InspectNodeResponse { node: Some(node), index: 1 })
    }

    async fn confirm(
        &self,
        request: Request<v1::ConfirmNodeRequest>,
    ) -> RpcResult<v1::ChangeResponse> {
        let v1::ConfirmNodeRequest { reference, hostname, .. } = request.into_inner();
        assert_eq!((reference.as_str(), hostname.as_str()), (NODE, "hand"));
        respond(v1::ChangeResponse { index: 1 })
    }

    async fn renew(&self, _: Request<v1::RenewNodeRequest>) -> RpcResult<v1::ChangeResponse> {
        respond(v1::ChangeResponse { index: 1 })
    }

    async fn reenroll(
        &self,
        request: Request<v1::ReenrollNodeRequest>,
    ) -> RpcResult<v1::ReenrollNodeResponse> {
        let v1::ReenrollNodeRequest { reference, ttl_secs } = request.into_inner();
        let token = match (reference.as_str(), ttl_secs) {
            ("host", _) => String::new(),
            ("hand", 86_400) => "SWMTKN-1-again".to_owned(),
            _ => return Err(Status::not_found(format!("node {reference} not found"))),
        };
        respond(v1::ReenrollNodeResponse {
            node_id: NODE.to_owned(),
            rejoin_deadline: 0,
            token,
            advertise_addr: "127.0.0.1:2377".to_owned(),
            index: 1,
        })
    }

    async fn update(
        &self,
        request: Request<v1::UpdateNodeRequest>,
    ) -> RpcResult<v1::ChangeResponse> {
        self.state().node_updates.push(request.into_inner());
        respond(v1::ChangeResponse { index: 2 })
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::ChangeResponse> {
        let v1::RemoveNodeRequest { reference, force } = request.into_inner();
        if !force {
            let text = format!("node {reference} is not down and can't be removed");
            return Err(Status::failed_precondition(text));
        }
        respond(v1::ChangeResponse { index: 2 })
    }
}
