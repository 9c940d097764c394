//! The gRPC client for `cofferd`. Commands make most calls with [`Client::call`]. A call has a
//! method of its own if several commands make it, or if its response must be checked or paged.
//!
//! A client has one connection: either the daemon's Unix socket, or a TLS connection to one of the
//! managers in a context. Every call has a deadline.

mod access;
mod acme;
pub(crate) mod audit;
mod backup;
pub(crate) mod console;
pub(crate) mod exposure;
mod history;
mod login;
mod nodes;
mod policy;
mod reading;
mod remote;
mod roots;
mod secrets;
mod services;
mod socket;
mod streams;
mod tokens;
mod trash;
mod volumes;
mod waiting;
mod workload;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use coffer_pki::token::RootDigest;
use coffer_proto::client::{self, Method};
use coffer_proto::codec::{Decode, Encode};
use coffer_proto::v1::{self, InitResponse, JoinTokensResponse, KeyStatus};
use coffer_proto::{ErrorReason, Reply, api};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Endpoint, Uri};
use tonic::{Code, Request, Response, Status, Streaming};
use zeroize::Zeroizing;

use crate::args::{ClusterSettingsArgs, UpdateClusterArgs};
use crate::context::Context;
use crate::host::{DaemonAddr, Host, ReadConsistency};
use crate::human::os_error;
use crate::limits::{CALL_DEADLINE, JOIN_DEADLINE, PAGES_MAX, REQUEST_BYTES_MAX};
use crate::platform::START_ADVICE;
use crate::session::{LoginRequired, Session};
pub(crate) use access::{
    Binding, CanIResponse, GrantResponse, Identity, IdentityChange, PermissionHolder,
    WhoAmIResponse, binding,
};
pub(crate) use backup::{BackupKey, RestoreResult, SendError};
pub(crate) use coffer_proto::v1::{
    BackupHeader, BackupState, ControllerState, ManagerState, RollbackStep, StatusResponse, Warning,
};
pub(crate) use login::{
    ChallengeRequest, LoginClient, LoginRequest, LoginResponse, ManagerResponse,
};
pub(crate) use policy::{AccessRequest, Effect, FactChange, PolicyPlan, Sample};
pub(crate) use reading::ReadSecret;
pub(crate) use roots::RootRotation;
pub(crate) use secrets::{Content, CreateOptions, MetadataChange, Rotation, print_notices};
pub(crate) use services::TaskExt;
pub(crate) use streams::ResponseStream;

pub(crate) type Labels = BTreeMap<String, String>;

/// A new unlock key, to be activated after it has been printed.
pub(crate) struct PendingKey {
    pub(crate) text: Zeroizing<String>,
    pub(crate) version: u32,
}

/// A cluster's active unlock key, and the pending key that is about to replace it.
pub(crate) struct UnlockKeys {
    pub(crate) active: Option<Zeroizing<String>>,
    pub(crate) pending: Option<PendingKey>,
}

/// An error from a call to the daemon.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("cannot reach cofferd at {host}: {reason}; {advice}")]
    Unreachable { host: Host, reason: String, advice: &'static str },
    #[error("no valid response from {host}: {reason}; {}", broken_connection_hint(.host))]
    Broken { host: Host, reason: String },
    #[error(
        "no response from {host} within {} seconds; make sure cofferd is listening there, and check its log",
        .time_limit.as_secs()
    )]
    TimedOut { host: Host, time_limit: Duration },
    #[error("{0}")]
    LoggedOut(#[source] LoginRequired),
    #[error("{message}")]
    Refused { message: String, refusal: RejectionKind, reason: Option<ErrorReason> },
    #[error(
        "the request is {bytes} bytes, but the limit is {REQUEST_BYTES_MAX} (4 MiB); nothing was sent. Split the values across several commands"
    )]
    TooLarge { bytes: usize },
    #[error(
        "unexpected response from cofferd: {0}; check that coffer and cofferd are the same version"
    )]
    InvalidResponse(String),
}

/// The categories of daemon error that the CLI distinguishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectionKind {
    /// The object does not exist, or the reference is invalid.
    NotFound,
    /// The requested log index is no longer retained, or has not been reached yet.
    OutOfRange,
    /// A precondition of the call is not met.
    Precondition,
    /// The caller lacks a permission.
    Permission,
    /// A temporary failure; a retry may succeed.
    Unavailable,
    Other,
}

/// An interceptor that adds the read consistency level to every request.
#[derive(Clone, Copy)]
struct ConsistencyInterceptor(ReadConsistency);

impl Interceptor for ConsistencyInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let value = match self.0 {
            ReadConsistency::Newest => return Ok(request),
            ReadConsistency::Stale => MetadataValue::from_static("stale"),
            ReadConsistency::AtLeast(index) => MetadataValue::from(index),
        };
        request.metadata_mut().insert("coffer-read", value);
        Ok(request)
    }
}

type Channel = InterceptedService<transport::Channel, ConsistencyInterceptor>;

/// A Unix socket or TLS stream.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection to one daemon.
pub(crate) struct Client {
    host: Host,
    channel: Channel,
    /// Whether the slow-response notice has already been printed.
    has_warned: AtomicBool,
}

impl Client {
    /// Connects to the daemon. Errors include a hint for the user.
    pub(crate) async fn connect(host: &Host) -> Result<Self, CallError> {
        let stream =
            waiting::await_with_notice(Box::pin(dial(host)), waiting::warn_slow_connect()).await?;
        Self::from_stream(host, stream).await
    }

    async fn from_stream(host: &Host, stream: Box<dyn Stream>) -> Result<Self, CallError> {
        let channel = open_channel(host, stream).await?;
        let channel = InterceptedService::new(channel, ConsistencyInterceptor(host.consistency()));
        Ok(Self { host: host.clone(), channel, has_warned: AtomicBool::new(false) })
    }

    /// Makes a call with the usual deadline: `client.call(api::nodes::RENEW, request)`. The request
    /// may be `Wiped`.
    pub(crate) async fn call<In, Out: Decode>(
        &self,
        method: Method<In, Out>,
        request: impl Encode + Borrow<In>,
    ) -> Result<Out, CallError> {
        self.request(self.unary(method, request)).await
    }

    pub(crate) async fn call_within<In, Out: Decode>(
        &self,
        time_limit: Duration,
        method: Method<In, Out>,
        request: impl Encode + Borrow<In>,
    ) -> Result<Out, CallError> {
        self.request_within(time_limit, self.unary(method, request)).await
    }

    /// Makes a call without a deadline.
    async fn unary<In, Out: Decode>(
        &self,
        method: Method<In, Out>,
        request: impl Encode + Borrow<In>,
    ) -> Reply<Out> {
        client::unary(&mut self.grpc(), method.path(), Request::new(request)).await
    }

    /// Opens a stream of responses without a deadline.
    async fn stream<In, Out: Decode>(
        &self,
        method: Method<In, Streaming<Out>>,
        request: impl Encode + Borrow<In>,
    ) -> Reply<Streaming<Out>> {
        client::server_streaming(&mut self.grpc(), method.path(), Request::new(request)).await
    }

    fn grpc(&self) -> Grpc<Channel> {
        Grpc::new(self.channel.clone())
    }

    async fn request<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CallError> {
        self.request_within(CALL_DEADLINE, call).await
    }

    async fn request_within<T>(
        &self,
        time_limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CallError> {
        let warn = async {
            // Calls with longer deadlines, such as backups and log verification, are expected to be
            // slow.
            if time_limit <= JOIN_DEADLINE {
                self.warn_slow_response().await;
            }
        };
        match timeout(time_limit, waiting::await_with_notice(Box::pin(call), Box::pin(warn))).await
        {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(call_error_from_status(&self.host, &status)),
            Err(_) => Err(CallError::TimedOut { host: self.host.clone(), time_limit }),
        }
    }

    /// Checks that the daemon is responding. Even an error response passes the check.
    pub(crate) async fn probe(&self) -> Result<(), CallError> {
        match self.call(api::cluster::INSPECT, v1::InspectClusterRequest {}).await {
            Ok(_) | Err(CallError::Refused { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn init(
        &self,
        request: v1::InitRequest,
        settings: &ClusterSettingsArgs,
    ) -> Result<(InitResponse, Option<PendingKey>), CallError> {
        let autolock = request.autolock;
        let request = v1::InitRequest { settings: Some(cluster_settings(settings)), ..request };
        validate_init(self.call(api::cluster::INIT, request).await?, autolock)
    }

    pub(crate) async fn join_tokens(&self) -> Result<JoinTokensResponse, CallError> {
        validate_join_tokens(self.call(api::cluster::JOIN_TOKENS, v1::JoinTokensRequest {}).await?)
    }

    /// Returns the root certificate as PEM.
    pub(crate) async fn root(&self) -> Result<String, CallError> {
        let response = self.call(api::cluster::INSPECT, v1::InspectClusterRequest {}).await?;
        non_empty(response.root_certificate, "the root certificate")
    }

    /// Returns the cluster's current log index.
    pub(crate) async fn index(&self) -> Result<u64, CallError> {
        let response = self.call(api::cluster::INSPECT, v1::InspectClusterRequest {}).await?;
        Ok(response.index)
    }

    /// Starts a data key rotation, or joins the one in progress.
    pub(crate) async fn rotate_keys(&self) -> Result<KeyStatus, CallError> {
        let response = self.call(api::cluster::ROTATE_KEYS, v1::RotateKeysRequest {}).await?;
        require_key_status(response.status)
    }

    /// Streams the progress of the data key rotation, starting with the current status.
    pub(crate) async fn watch_keys(
        &self,
    ) -> Result<ResponseStream<v1::KeyStatusResponse, KeyStatus>, CallError> {
        self.watch(api::cluster::WATCH_KEYS, v1::KeyStatusRequest {}, |response| {
            require_key_status(response.status)
        })
        .await
    }

    /// Updates the cluster's settings, including autolock. If this turns autolock on, returns the
    /// new, pending unlock key. A dry run only checks whether the change would be rejected.
    pub(crate) async fn update_cluster(
        &self,
        args: &UpdateClusterArgs,
        dry_run: bool,
    ) -> Result<Option<PendingKey>, CallError> {
        let mut settings = cluster_settings(&args.settings);
        if let Some(name) = &args.api_cert {
            let chain =
                if name == "none" && args.api_key.is_none() { String::new() } else { name.clone() };
            let key = args.api_key.clone().unwrap_or_else(|| chain.clone());
            settings.api.get_or_insert_default().secrets = Some(v1::ApiPortSecrets { chain, key });
        }
        let settings = Some(settings);
        let request = v1::UpdateClusterRequest { autolock: args.autolock, settings, dry_run };
        self.call(api::cluster::UPDATE, request).await?.pending_key.map(pending_key).transpose()
    }

    /// Returns the active and pending unlock keys. If `rotate` is set, a new pending key is created
    /// first.
    pub(crate) async fn unlock_keys(&self, rotate: bool) -> Result<UnlockKeys, CallError> {
        let request = v1::UnlockKeyRequest { rotate, dry_run: false };
        let response = self.call(api::cluster::UNLOCK_KEY, request).await?;
        Ok(UnlockKeys {
            active: Some(Zeroizing::new(response.unlock_key)).filter(|key| !key.is_empty()),
            pending: response.pending_key.map(pending_key).transpose()?,
        })
    }
}

async fn open_channel(
    host: &Host,
    stream: Box<dyn Stream>,
) -> Result<transport::Channel, CallError> {
    let mut first = Some(stream);
    // Never reconnect, since that would hide why the first connection failed.
    let connector = tower::service_fn(move |_: Uri| {
        let stream = first.take().ok_or_else(|| io::Error::other("the connection was closed"));
        async move { stream.map(TokioIo::new) }
    });
    // This hostname is never resolved; the connector supplies the stream.
    let endpoint = Endpoint::from_static("http://coffer.sock");
    endpoint.connect_with_connector(connector).await.map_err(|error| transport_error(host, &error))
}

async fn dial(host: &Host) -> Result<Box<dyn Stream>, CallError> {
    match host.addr() {
        DaemonAddr::Socket(path) => {
            let stream = socket::connect(path).await;
            Ok(Box::new(stream.map_err(|error| unreachable_host(host, &error))?))
        }
        DaemonAddr::Context(context) => {
            let session = Session::load(&context.name).ok_or_else(|| logged_out_error(context))?;
            let root = RootDigest::of(&context.root);
            let connection = remote::connect(&context.addrs, root, &session).await;
            Ok(Box::new(connection.map_err(|error| unreachable_managers(host, error))?.stream))
        }
    }
}

fn logged_out_error(context: &Context) -> CallError {
    CallError::LoggedOut(LoginRequired::of(context))
}

fn unreachable_managers(host: &Host, error: remote::ConnectError) -> CallError {
    CallError::Unreachable { host: host.clone(), reason: error.reason, advice: error.advice }
}

fn broken_connection_hint(host: &Host) -> &'static str {
    match host.addr() {
        DaemonAddr::Socket(_) => "make sure this is cofferd's socket, and check its log",
        DaemonAddr::Context(_) => {
            "the manager may have stopped, or your login may have expired; try 'coffer whoami'"
        }
    }
}

fn unreachable_host(host: &Host, error: &io::Error) -> CallError {
    let file_type = std::fs::metadata(host.path()).map(|metadata| metadata.file_type());
    let is_not_socket = file_type.is_ok_and(|file_type| !file_type.is_socket());
    let (reason, advice) = match error.kind() {
        _ if is_not_socket => {
            ("it is not a socket".to_owned(), "pass the path to cofferd's socket with -H")
        }
        io::ErrorKind::NotFound => ("no such socket".to_owned(), START_ADVICE),
        io::ErrorKind::PermissionDenied => (
            "permission denied".to_owned(),
            "run this as root, or join the 'coffer' group and log in again",
        ),
        _ => (os_error(error), START_ADVICE),
    };
    CallError::Unreachable { host: host.clone(), reason, advice }
}

/// Converts a gRPC status to a `CallError`. A status with a `source()` is a transport error; any
/// other status was sent by the daemon.
fn call_error_from_status(host: &Host, status: &Status) -> CallError {
    if status.source().is_some() {
        return transport_error(host, status);
    }

    // From a remote manager, `Unauthenticated` means that the session is no longer valid. On the
    // local socket it means that the unlock key was wrong, so it is reported like any other error.
    if status.code() == Code::Unauthenticated
        && let Some(context) = host.context()
    {
        return logged_out_error(context);
    }

    let message = match status.message() {
        "" => status.code().description().to_owned(),
        message => message.to_owned(),
    };
    let refusal = match status.code() {
        // A reference that is not valid cannot name an object either.
        Code::NotFound | Code::InvalidArgument => RejectionKind::NotFound,
        Code::OutOfRange => RejectionKind::OutOfRange,
        Code::FailedPrecondition => RejectionKind::Precondition,
        Code::PermissionDenied => RejectionKind::Permission,
        Code::Unavailable => RejectionKind::Unavailable,
        _ => RejectionKind::Other,
    };
    CallError::Refused { message, refusal, reason: ErrorReason::of(status) }
}

/// Reports the root cause of a transport error, since the outer layers add no information.
fn transport_error(host: &Host, error: &(dyn std::error::Error + 'static)) -> CallError {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let reason = match cause.downcast_ref::<io::Error>() {
        Some(error) => os_error(error),
        None => cause.to_string(),
    };
    CallError::Broken { host: host.clone(), reason }
}

/// Converts flags to a change of settings. A setting whose flag was not passed is left out.
fn cluster_settings(args: &ClusterSettingsArgs) -> v1::ClusterSettings {
    v1::ClusterSettings {
        task_history_limit: args.task_history_limit,
        keep_deleted_secs: args.keep_deleted,
        cert_expiry_secs: args.cert_expiry,
        api: args.has_api_settings().then(|| v1::ApiPortChange {
            addr: args.api_addr.clone(),
            consul_addr: args.consul_addr.clone(),
            dns_addr: args.dns_addr.clone(),
            sets_names: !args.api_name.is_empty(),
            names: list_unless_none(&args.api_name),
            secrets: None,
            sets_balancers: !args.load_balancer.is_empty(),
            balancers: list_unless_none(&args.load_balancer),
            min_tls: args.min_tls.clone(),
        }),
        ..v1::ClusterSettings::default()
    }
}

/// Returns the values of a repeatable flag, for which the single value `none` clears the list.
fn list_unless_none(values: &[String]) -> Vec<String> {
    if values == ["none"] { Vec::new() } else { values.to_vec() }
}

/// Validates an `init` response, and extracts the unlock key if autolock was requested.
fn validate_init(
    mut response: InitResponse,
    autolock: bool,
) -> Result<(InitResponse, Option<PendingKey>), CallError> {
    if response.is_unchanged {
        return Ok((response, None));
    }

    let unlock_key = autolock.then(|| pending_key(response.pending_key.take().unwrap_or_default()));
    require(&response.node_id, "the node's ID")?;
    require(&response.worker_token, "the worker token")?;
    require(&response.advertise_addr, "the manager's address")?;
    Ok((response, unlock_key.transpose()?))
}

/// Validates a join token response. The manager token is withheld from everyone but root.
fn validate_join_tokens(tokens: JoinTokensResponse) -> Result<JoinTokensResponse, CallError> {
    if tokens.manager_withheld.is_empty() {
        require(&tokens.manager, "the manager token")?;
    }
    require(&tokens.worker, "the worker token")?;
    require(&tokens.advertise_addr, "the manager's address")?;
    Ok(tokens)
}

fn require_key_status(status: Option<KeyStatus>) -> Result<KeyStatus, CallError> {
    status.ok_or_else(|| invalid_response("the key status is missing"))
}

/// Collects all pages of a list. `fetch_page` takes a cursor and returns the items after it,
/// along with the next cursor.
async fn all_pages<T>(
    noun: &str,
    fetch_page: impl AsyncFn(String) -> Result<(Vec<T>, String), CallError>,
) -> Result<Vec<T>, CallError> {
    let mut items = Vec::new();
    let mut after = String::new();
    for _ in 0..PAGES_MAX {
        let (page_items, next) = fetch_page(after).await?;
        items.extend(page_items);
        if next.is_empty() {
            return Ok(items);
        }
        after = next;
    }
    Err(invalid_response(format!("the list of {noun} has too many pages")))
}

fn pending_key(pending: v1::PendingUnlockKey) -> Result<PendingKey, CallError> {
    let text = Zeroizing::new(non_empty(pending.key, "the unlock key")?);
    Ok(PendingKey { text, version: pending.version })
}

fn invalid_response(reason: impl Into<String>) -> CallError {
    CallError::InvalidResponse(reason.into())
}

fn require(text: &str, description: &str) -> Result<(), CallError> {
    if text.is_empty() {
        Err(invalid_response(format!("{description} is missing")))
    } else {
        Ok(())
    }
}

fn non_empty(text: String, description: &str) -> Result<String, CallError> {
    require(&text, description).map(|()| text)
}
