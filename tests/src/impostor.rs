//! An attacker who has stolen a node's files, and uses its certificate and key to send arbitrary
//! requests.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coffer_core::access::{Call, CallRule};
use coffer_pki::Credentials;
use coffer_storage::disk_key::{self, DiskKey};
use coffer_storage::identity;
use coffer_storage::node::{self, Membership};
use coffer_storage::peer::{self, PeerKey, PeerKeys};
use coffer_tls::{PEER_LINK, Tls, dial_lazily, dial_once};
use prost::Message;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::http;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::node::Node;
use crate::wire::Bytes;

/// The timeout for each call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The metadata of a call between managers.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub cluster: String,
    pub epoch: String,
    pub from: String,
    pub to: String,
}

/// A client that uses a node's stolen identity.
pub struct Impostor {
    membership: Membership,
    tls: Arc<Tls>,
    /// Open connections, by address and by whether they use the peer link.
    channels: Mutex<BTreeMap<(String, bool), Channel>>,
    uses_key_only: bool,
    /// The TLS server name for calls that authenticate with the certificate.
    server_name: &'static str,
    runtime: Runtime,
}

/// A server that impersonates a manager.
pub struct FakeManager {
    received: Arc<Mutex<Vec<String>>>,
    /// Dropping the runtime stops the server.
    _runtime: Runtime,
}

impl FakeManager {
    /// Returns the paths of the calls received so far.
    pub fn received(&self) -> Vec<String> {
        self.received.lock().expect("the lock should not be poisoned").clone()
    }
}

/// The fake manager's response to each call.
#[derive(Clone)]
struct CannedResponses {
    by_path: Arc<BTreeMap<String, Vec<u8>>>,
    received: Arc<Mutex<Vec<String>>>,
}

impl CannedResponses {
    async fn respond(
        self,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Infallible> {
        let path = request.uri().path().to_owned();
        self.received.lock().expect("the lock should not be poisoned").push(path.clone());
        let Some(response) = self.by_path.get(&path).cloned() else {
            return Ok(Status::unimplemented("unknown method").into_http());
        };
        let handler = tower::service_fn(move |_: Request<Vec<u8>>| {
            std::future::ready(Ok::<_, Status>(Response::new(response.clone())))
        });
        Ok(tonic::server::Grpc::new(Bytes).unary(handler, request).await)
    }
}

async fn serve(listener: TcpListener, tls: Arc<Tls>, responses: CannedResponses) {
    while let Ok((stream, _)) = listener.accept().await {
        let tls = Arc::clone(&tls);
        let responses = responses.clone();
        tokio::spawn(async move {
            let Ok(handshake) = LazyConfigAcceptor::new(Acceptor::default(), stream).await else {
                return;
            };
            let Some(config) = tls.server_for(&handshake.client_hello()) else { return };
            let Ok(mut stream) = handshake.into_stream(config).await else { return };
            let (inner, mut outer) = tokio::io::duplex(64 << 10);
            let layer = tower::layer::layer_fn(move |_| {
                let responses = responses.clone();
                tower::service_fn(move |request| responses.clone().respond(request))
            });
            let incoming = tokio_stream::once(Ok::<_, std::io::Error>(inner));
            let mut server = tonic::transport::Server::builder().layer(layer);
            let serving = server.add_routes(Routes::default()).serve_with_incoming(incoming);
            let copying = tokio::io::copy_bidirectional(&mut stream, &mut outer);
            let (served, copied) = tokio::join!(serving, copying);
            served.and(copied.map(drop).or(Ok(()))).ok();
        });
    }
}

/// Reads a node's current certificate, key and roots from its files.
pub fn credentials(node: &Node) -> Credentials {
    let read_file = |name| {
        fs::read(node.state_dir().join("cluster").join(name)).expect("the state file should exist")
    };
    let disk_key =
        DiskKey::parse(&read_file(disk_key::NAME)).expect("the node should not be locked");
    identity::parse(disk_key.expose(), &read_file(identity::NAME))
        .expect("the state file should be valid")
}

/// Reads a manager's membership record from its files.
pub fn membership(node: &Node) -> Membership {
    let read_file = |name| {
        fs::read(node.state_dir().join("cluster").join(name)).expect("the state file should exist")
    };
    let disk_key =
        DiskKey::parse(&read_file(disk_key::NAME)).expect("the node should not be locked");
    Membership::parse(disk_key.expose(), &read_file(node::NAME))
        .expect("the state file should be valid")
}

/// Reads a manager's peer keys. A worker has none.
pub fn peer_keys(node: &Node) -> Option<PeerKeys> {
    let read_file = |name| fs::read(node.state_dir().join("cluster").join(name)).ok();
    let disk_key = DiskKey::parse(&read_file(disk_key::NAME)?).expect("the node is not locked");
    PeerKeys::parse(disk_key.expose(), &membership(node).context(), &read_file(peer::NAME)?).ok()
}

impl Impostor {
    /// Steals a node's current identity from its files.
    pub fn from_node(node: &Node) -> Self {
        let impostor = Self::with_credentials(node, &credentials(node));
        match peer_keys(node) {
            Some(keys) => impostor.with_peer_key(&keys.current),
            None => impostor,
        }
    }

    /// Impersonates a node using the given credentials, without its peer key.
    pub fn with_credentials(node: &Node, credentials: &Credentials) -> Self {
        let tls = Arc::new(Tls::new(credentials).expect("the credentials should be valid"));
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            runtime.worker_threads(1).enable_all().build().expect("the runtime should start");
        let channels = Mutex::default();
        let server_name = "swarm-manager";
        Self {
            membership: membership(node),
            tls,
            channels,
            uses_key_only: false,
            server_name,
            runtime,
        }
    }

    /// Sets the peer key that authenticates calls between managers.
    #[must_use]
    pub fn with_peer_key(self, key: &PeerKey) -> Self {
        self.tls.use_peer_key(key.expose()).expect("the peer key is valid");
        self
    }

    /// Authenticates with the node's key alone, like a node that returns after its certificate is
    /// no longer trusted.
    pub fn by_key_only(self) -> Self {
        Self { uses_key_only: true, ..self }
    }

    /// Makes a follower answer calls itself, instead of forwarding the connection to the leader.
    #[must_use]
    pub fn without_forwarding(self) -> Self {
        Self { server_name: "swarm-ca", ..self }
    }

    /// Serves the given responses by path at `addr`. All other calls are unimplemented.
    pub fn serve(
        credentials: &Credentials,
        addr: &str,
        responses: &[(&str, Vec<u8>)],
    ) -> FakeManager {
        Self::serve_with(
            Arc::new(Tls::new(credentials).expect("the credentials should be valid")),
            addr,
            responses,
        )
    }

    /// Like `serve`, but also presents the peer key.
    pub fn serve_as_peer(&self, addr: &str, responses: &[(&str, Vec<u8>)]) -> FakeManager {
        Self::serve_with(Arc::clone(&self.tls), addr, responses)
    }

    fn serve_with(tls: Arc<Tls>, addr: &str, responses: &[(&str, Vec<u8>)]) -> FakeManager {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            runtime.worker_threads(1).enable_all().build().expect("the runtime should start");
        let listener =
            runtime.block_on(TcpListener::bind(addr)).expect("the address should be free");
        let received = Arc::default();
        let by_path =
            responses.iter().map(|(path, response)| ((*path).to_owned(), response.clone()));
        let responses = CannedResponses {
            by_path: Arc::new(by_path.collect()),
            received: Arc::clone(&received),
        };
        runtime.spawn(serve(listener, tls, responses));
        FakeManager { received, _runtime: runtime }
    }

    /// Returns the impersonated node's Raft ID.
    pub fn raft_id(&self) -> u64 {
        self.membership.raft_id
    }

    /// Returns the impersonated node's ID.
    pub fn id(&self) -> String {
        self.membership.node.to_string()
    }

    /// Returns the metadata that the real node would send to this manager.
    pub fn envelope(&self, to: &Node) -> Envelope {
        Envelope {
            cluster: self.membership.cluster.to_string(),
            epoch: self.membership.recovery_epoch.to_string(),
            from: self.membership.raft_id.to_string(),
            to: membership(to).raft_id.to_string(),
        }
    }

    /// Returns a connection for a call. Calls between managers authenticate with the peer key if
    /// there is one, and all other calls with the certificate.
    async fn channel(&self, to: &Node, path: &str) -> Result<Channel, Status> {
        let addr = to.address().expect("the node should have an address");
        if self.uses_key_only {
            let connection =
                dial_once(coffer_tls::by_key_only(&self.tls.client()), addr, "swarm-ca").await;
            return connection.map_err(|error| Status::unavailable(error.to_string()));
        }
        let is_for_peers = Call::from_path(path)
            .is_some_and(|call| call.rule() == CallRule::Managers || call == Call::PeersProbe);
        let peer = self.tls.peer_client().filter(|_| is_for_peers);
        let mut channels = self.channels.lock().expect("the lock should not be poisoned");
        let channel =
            channels.entry((addr.to_owned(), peer.is_some())).or_insert_with(|| match peer {
                Some(client) => dial_lazily(client, addr, PEER_LINK),
                None => dial_lazily(self.tls.client(), addr, self.server_name),
            });
        Ok(channel.clone())
    }

    /// Makes a call to a manager.
    pub fn call(&self, to: &Node, path: &str, message: &impl Message) -> Result<Vec<u8>, Status> {
        self.call_as(to, &self.envelope(to), path, message)
    }

    /// Like `call`, but with custom metadata.
    pub fn call_as(
        &self,
        to: &Node,
        envelope: &Envelope,
        path: &str,
        message: &impl Message,
    ) -> Result<Vec<u8>, Status> {
        let mut request = Request::new(message.encode_to_vec());
        set_metadata(&mut request, envelope);
        self.with_timeout(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            Ok(grpc.unary(request, parse_path(path), Bytes).await?.into_inner())
        })
    }

    /// Makes a client-streaming call and returns its single response.
    pub fn send(&self, to: &Node, path: &str, messages: Vec<Vec<u8>>) -> Result<Vec<u8>, Status> {
        let mut request = Request::new(tokio_stream::iter(messages));
        set_metadata(&mut request, &self.envelope(to));
        self.with_timeout(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            Ok(grpc.client_streaming(request, parse_path(path), Bytes).await?.into_inner())
        })
    }

    /// Makes a server-streaming call and returns only its first response, since the stream may
    /// never end.
    pub fn first_response(
        &self,
        to: &Node,
        path: &str,
        message: Vec<u8>,
    ) -> Result<Vec<u8>, Status> {
        self.open_stream(to, path, message).map(|(first, _)| first)
    }

    /// Like `first_response`, but also returns the stream, which stays open until it is dropped.
    pub fn open_stream(
        &self,
        to: &Node,
        path: &str,
        message: Vec<u8>,
    ) -> Result<(Vec<u8>, tonic::Streaming<Vec<u8>>), Status> {
        let mut request = Request::new(message);
        set_metadata(&mut request, &self.envelope(to));
        self.with_timeout(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            let mut responses =
                grpc.server_streaming(request, parse_path(path), Bytes).await?.into_inner();
            responses
                .message()
                .await?
                .map(|first| (first, responses))
                .ok_or_else(|| Status::internal("the stream ended without a response"))
        })
    }

    /// Makes a bidirectional streaming call and returns all responses.
    pub fn exchange(
        &self,
        to: &Node,
        path: &str,
        messages: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>, Status> {
        let mut request = Request::new(tokio_stream::iter(messages));
        set_metadata(&mut request, &self.envelope(to));
        self.with_timeout(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            let mut responses =
                grpc.streaming(request, parse_path(path), Bytes).await?.into_inner();
            let mut received = Vec::new();
            while let Some(response) = responses.message().await? {
                received.push(response);
            }
            Ok(received)
        })
    }

    fn with_timeout<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let to_timeout = |_| Status::deadline_exceeded("timed out waiting for a response");
        self.runtime.block_on(async {
            tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(to_timeout).flatten()
        })
    }
}

async fn ready(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    let mut grpc = grpc.max_encoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(grpc)
}

fn parse_path(path: &str) -> PathAndQuery {
    PathAndQuery::try_from(path).expect("the path should be valid")
}

fn set_metadata<T>(request: &mut Request<T>, envelope: &Envelope) {
    let Envelope { cluster, epoch, from, to } = envelope;
    for (key, value) in [("cluster", cluster), ("epoch", epoch), ("from", from), ("to", to)] {
        let key = AsciiMetadataKey::from_bytes(format!("coffer-{key}").as_bytes());
        let value = AsciiMetadataValue::try_from(value.as_str())
            .expect("the metadata value should be ASCII");
        request.metadata_mut().insert(key.expect("the metadata key should be valid"), value);
    }
}
