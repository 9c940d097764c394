//! Somebody who has the files of a node, and calls others in its name: with its certificate and key, and with
//! whatever it likes to say.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coffer_core::access::{Call, Who};
use coffer_pki::Credentials;
use coffer_storage::diskkey::{self, DiskKey};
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

/// How long any of its calls may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a call between managers says of itself.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub cluster: String,
    pub epoch: String,
    pub from: String,
    pub to: String,
}

/// A node's identity in other hands.
pub struct Impostor {
    own: Membership,
    tls: Arc<Tls>,
    /// Open connections, by address and by whether they use the peer link.
    channels: Mutex<BTreeMap<(String, bool), Channel>>,
    shows_key_alone: bool,
    runtime: Runtime,
}

/// A server in another manager's name.
pub struct FalseManager {
    heard: Arc<Mutex<Vec<String>>>,
    /// Ends the server with it.
    _runtime: Runtime,
}

impl FalseManager {
    /// The calls that came, by their paths.
    pub fn heard(&self) -> Vec<String> {
        self.heard.lock().expect("nothing panics there").clone()
    }
}

/// What it says to each call.
#[derive(Clone)]
struct Answers {
    by_path: Arc<BTreeMap<String, Vec<u8>>>,
    heard: Arc<Mutex<Vec<String>>>,
}

impl Answers {
    async fn answer(
        self,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Infallible> {
        let path = request.uri().path().to_owned();
        self.heard.lock().expect("nothing panics there").push(path.clone());
        let Some(answer) = self.by_path.get(&path).cloned() else {
            return Ok(Status::unimplemented("there is no such call").into_http());
        };
        let said = tower::service_fn(move |_: Request<Vec<u8>>| {
            std::future::ready(Ok::<_, Status>(Response::new(answer.clone())))
        });
        Ok(tonic::server::Grpc::new(Bytes).unary(said, request).await)
    }
}

async fn serve(listener: TcpListener, tls: Arc<Tls>, answers: Answers) {
    while let Ok((stream, _)) = listener.accept().await {
        let (tls, answers) = (Arc::clone(&tls), answers.clone());
        tokio::spawn(async move {
            let Ok(start) = LazyConfigAcceptor::new(Acceptor::default(), stream).await else {
                return;
            };
            let Some(config) = tls.server_for(&start.client_hello()) else { return };
            let Ok(mut stream) = start.into_stream(config).await else { return };
            let (inner, mut outer) = tokio::io::duplex(64 << 10);
            let all = tower::layer::layer_fn(move |_| {
                let answers = answers.clone();
                tower::service_fn(move |request| answers.clone().answer(request))
            });
            let incoming = tokio_stream::once(Ok::<_, std::io::Error>(inner));
            let mut server = tonic::transport::Server::builder().layer(all);
            let serving = server.add_routes(Routes::default()).serve_with_incoming(incoming);
            let carrying = tokio::io::copy_bidirectional(&mut stream, &mut outer);
            let (served, carried) = tokio::join!(serving, carrying);
            served.and(carried.map(drop).or(Ok(()))).ok();
        });
    }
}

/// The certificate, key and roots of a node, as its files hold them now.
pub fn credentials(node: &Node) -> Credentials {
    let read = |name| fs::read(node.state_dir().join("cluster").join(name)).expect("it is there");
    let disk_key = DiskKey::parse(&read(diskkey::NAME)).expect("it is not locked");
    identity::parse(disk_key.expose(), &read(identity::NAME)).expect("it is whole")
}

/// Who a manager is: as its own record says.
pub fn membership(node: &Node) -> Membership {
    let read = |name| fs::read(node.state_dir().join("cluster").join(name)).expect("it is there");
    let disk_key = DiskKey::parse(&read(diskkey::NAME)).expect("it is not locked");
    Membership::parse(disk_key.expose(), &read(node::NAME)).expect("it is whole")
}

/// Reads a manager's peer keys. A worker has none.
pub fn peer_keys(node: &Node) -> Option<PeerKeys> {
    let read = |name| fs::read(node.state_dir().join("cluster").join(name)).ok();
    let disk_key = DiskKey::parse(&read(diskkey::NAME)?).expect("the node is not locked");
    PeerKeys::parse(disk_key.expose(), &membership(node).context(), &read(peer::NAME)?).ok()
}

impl Impostor {
    /// Takes the identity of a node, as its files hold it now.
    pub fn of(node: &Node) -> Self {
        let impostor = Self::with(node, &credentials(node));
        match peer_keys(node) {
            Some(keys) => impostor.with_peer_key(&keys.current),
            None => impostor,
        }
    }

    /// Claims to be a node with any certificate, and without its peer key.
    pub fn with(node: &Node, credentials: &Credentials) -> Self {
        let tls = Arc::new(Tls::new(credentials).expect("it can be used"));
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().expect("threads can be had");
        let channels = Mutex::default();
        Self { own: membership(node), tls, channels, shows_key_alone: false, runtime }
    }

    /// Makes calls between managers on the peer link, with this key.
    #[must_use]
    pub fn with_peer_key(self, key: &PeerKey) -> Self {
        self.tls.use_peer_key(key.expose()).expect("the peer key is valid");
        self
    }

    /// The same as a node that was away and whose certificate nobody believes any more.
    pub fn by_key_alone(self) -> Self {
        Self { shows_key_alone: true, ..self }
    }

    /// Serves at an address, with these answers by path. All other calls are not known there.
    pub fn serve(
        credentials: &Credentials,
        addr: &str,
        answers: &[(&str, Vec<u8>)],
    ) -> FalseManager {
        Self::serve_with(Arc::new(Tls::new(credentials).expect("it can be used")), addr, answers)
    }

    /// The same with its peer key, too.
    pub fn serve_as_peer(&self, addr: &str, answers: &[(&str, Vec<u8>)]) -> FalseManager {
        Self::serve_with(Arc::clone(&self.tls), addr, answers)
    }

    fn serve_with(tls: Arc<Tls>, addr: &str, answers: &[(&str, Vec<u8>)]) -> FalseManager {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().expect("threads can be had");
        let listener = runtime.block_on(TcpListener::bind(addr)).expect("nobody else is there");
        let heard = Arc::default();
        let by_path = answers.iter().map(|(path, answer)| ((*path).to_owned(), answer.clone()));
        let answers = Answers { by_path: Arc::new(by_path.collect()), heard: Arc::clone(&heard) };
        runtime.spawn(serve(listener, tls, answers));
        FalseManager { heard, _runtime: runtime }
    }

    /// Its Raft ID.
    pub fn raft_id(&self) -> u64 {
        self.own.raft_id
    }

    /// Its node ID.
    pub fn id(&self) -> String {
        self.own.node.to_string()
    }

    /// What its calls to a manager would say if it were honest.
    pub fn envelope(&self, to: &Node) -> Envelope {
        Envelope {
            cluster: self.own.cluster.to_string(),
            epoch: self.own.recovery_epoch.to_string(),
            from: self.own.raft_id.to_string(),
            to: membership(to).raft_id.to_string(),
        }
    }

    /// Calls between managers use the peer link if there is a peer key. All others use the certificate.
    async fn channel(&self, to: &Node, path: &str) -> Result<Channel, Status> {
        let addr = to.address().expect("it has one");
        if self.shows_key_alone {
            let dialled = dial_once(self.tls.returning_client(), addr, "swarm-ca").await;
            return dialled.map_err(|error| Status::unavailable(error.to_string()));
        }
        let is_for_peers = Call::from_path(path)
            .is_some_and(|call| call.who() == Who::Managers || call == Call::PeersProbe);
        let peer = self.tls.peer_client().filter(|_| is_for_peers);
        let mut channels = self.channels.lock().expect("nothing panics there");
        let channel =
            channels.entry((addr.to_owned(), peer.is_some())).or_insert_with(|| match peer {
                Some(client) => dial_lazily(client, addr, PEER_LINK),
                None => dial_lazily(self.tls.client(), addr, "swarm-manager"),
            });
        Ok(channel.clone())
    }

    /// Makes a call to a manager.
    pub fn call(&self, to: &Node, path: &str, message: &impl Message) -> Result<Vec<u8>, Status> {
        self.call_as(to, &self.envelope(to), path, message)
    }

    /// The same with any envelope.
    pub fn call_as(
        &self,
        to: &Node,
        envelope: &Envelope,
        path: &str,
        message: &impl Message,
    ) -> Result<Vec<u8>, Status> {
        let mut request = Request::new(message.encode_to_vec());
        put(&mut request, envelope);
        self.bounded(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            Ok(grpc.unary(request, way(path), Bytes).await?.into_inner())
        })
    }

    /// Sends several messages with one call that has one answer.
    pub fn send(&self, to: &Node, path: &str, messages: Vec<Vec<u8>>) -> Result<Vec<u8>, Status> {
        let mut request = Request::new(tokio_stream::iter(messages));
        put(&mut request, &self.envelope(to));
        self.bounded(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            Ok(grpc.client_streaming(request, way(path), Bytes).await?.into_inner())
        })
    }

    /// Sends one message, and gives the first answer of a call that may never end.
    pub fn first_answer(&self, to: &Node, path: &str, message: Vec<u8>) -> Result<Vec<u8>, Status> {
        let mut request = Request::new(message);
        put(&mut request, &self.envelope(to));
        self.bounded(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            let mut answers = grpc.server_streaming(request, way(path), Bytes).await?.into_inner();
            answers.message().await?.ok_or_else(|| Status::internal("it ended without an answer"))
        })
    }

    /// Sends several messages with a call that has an answer for each: gives those that came before the call ended.
    pub fn exchange(
        &self,
        to: &Node,
        path: &str,
        messages: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>, Status> {
        let mut request = Request::new(tokio_stream::iter(messages));
        put(&mut request, &self.envelope(to));
        self.bounded(async {
            let mut grpc = ready(self.channel(to, path).await?).await?;
            let mut answers = grpc.streaming(request, way(path), Bytes).await?.into_inner();
            let mut all = Vec::new();
            while let Some(answer) = answers.message().await? {
                all.push(answer);
            }
            Ok(all)
        })
    }

    fn bounded<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let late = |_| Status::deadline_exceeded("no answer in time");
        self.runtime
            .block_on(async { tokio::time::timeout(PATIENCE, call).await.map_err(late).flatten() })
    }
}

async fn ready(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    let mut grpc = grpc.max_encoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(grpc)
}

fn way(path: &str) -> PathAndQuery {
    PathAndQuery::try_from(path).expect("this is a path")
}

fn put<T>(request: &mut Request<T>, envelope: &Envelope) {
    let Envelope { cluster, epoch, from, to } = envelope;
    for (key, value) in [("cluster", cluster), ("epoch", epoch), ("from", from), ("to", to)] {
        let key = AsciiMetadataKey::from_bytes(format!("coffer-{key}").as_bytes());
        let value = AsciiMetadataValue::try_from(value.as_str()).expect("it is plain text");
        request.metadata_mut().insert(key.expect("it is a key"), value);
    }
}
