//! Raw gRPC calls on a node's socket, for sending malformed messages or an unusually large number
//! of calls.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use prost::bytes::{Buf, BufMut};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Status, Streaming};

use crate::node::Node;

/// One connection to a node's socket.
pub struct Wire {
    runtime: Runtime,
    channel: Channel,
}

/// A stream of responses.
pub struct Stream<'a> {
    wire: &'a Wire,
    responses: Streaming<Vec<u8>>,
}

impl Wire {
    /// Connects to a node's daemon.
    pub fn of(node: &Node) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.expect("the runtime should start");
        let channel =
            runtime.block_on(connect(node.socket())).expect("the daemon should accept connections");
        Self { runtime, channel }
    }

    /// Creates a client that connects on its first call and reconnects after failures.
    pub fn lazy(node: &Node) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the runtime should start");
        let socket = node.socket();
        let connector = tower::service_fn(move |_: Uri| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://cofferd");
        let channel = runtime.block_on(async { endpoint.connect_with_connector_lazy(connector) });
        Self { runtime, channel }
    }

    /// Creates a lazy client for `--api-addr`. The trusted root, certificate and key are all PEM.
    pub fn remote(addr: &str, root: &str, certificate: &str, key: &str) -> Self {
        let to_der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(to_der(root)).unwrap();
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();

        let config =
            ClientConfig::builder_with_provider(Arc::new(coffer_ciphers::classical_provider()));
        let config =
            config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let tls = TlsConnector::from(Arc::new(
            config.with_client_auth_cert(vec![to_der(certificate)], key).unwrap(),
        ));

        let addr = addr.to_owned();
        let connector = tower::service_fn(move |_: Uri| {
            let addr = addr.clone();
            let tls = tls.clone();
            async move {
                let stream = TcpStream::connect(addr).await?;
                stream.set_nodelay(true)?;
                tls.connect(coffer_pki::login::SERVER_NAME.try_into().unwrap(), stream)
                    .await
                    .map(TokioIo::new)
            }
        });

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let endpoint = Endpoint::from_static("http://cofferd");
        let channel = runtime.block_on(async { endpoint.connect_with_connector_lazy(connector) });
        Self { runtime, channel }
    }

    /// Makes a call with a timeout. Returns `None` if it times out.
    pub fn call_within(
        &self,
        time_limit: Duration,
        path: &str,
        message: Vec<u8>,
    ) -> Option<Result<Vec<u8>, Status>> {
        self.runtime.block_on(async {
            let call = async {
                let mut grpc = self.ready().await?;
                let path = PathAndQuery::try_from(path).expect("the path should be valid");
                let response = grpc.unary(Request::new(message), path, Bytes).await?;
                Ok(response.into_inner())
            };
            tokio::time::timeout(time_limit, call).await.ok()
        })
    }

    /// Makes a unary call and returns its response.
    pub fn call(&self, path: &str, message: Vec<u8>) -> Result<Vec<u8>, Status> {
        self.runtime.block_on(async {
            let mut grpc = self.ready().await?;
            let path = PathAndQuery::try_from(path).expect("the path should be valid");
            let response = grpc.unary(Request::new(message), path, Bytes).await?;
            Ok(response.into_inner())
        })
    }

    /// Makes a call and returns its status code.
    pub fn call_for_code(&self, path: &str, message: Vec<u8>) -> Code {
        self.call(path, message).map_or_else(|status| status.code(), |_| Code::Ok)
    }

    /// Makes a server-streaming call.
    pub fn stream(&self, path: &str, message: Vec<u8>) -> Result<Stream<'_>, Status> {
        let responses = self.runtime.block_on(async {
            let mut grpc = self.ready().await?;
            let path = PathAndQuery::try_from(path).expect("the path should be valid");
            grpc.server_streaming(Request::new(message), path, Bytes).await
        });
        Ok(Stream { wire: self, responses: responses?.into_inner() })
    }

    /// Reads a stream until it ends, fails, or `time_limit` has elapsed.
    pub fn drain(&self, path: &str, message: Vec<u8>, time_limit: Duration) {
        let Ok(Stream { mut responses, .. }) = self.stream(path, message) else { return };
        let read_all = async { while let Ok(Some(_)) = responses.message().await {} };
        self.runtime.block_on(async { tokio::time::timeout(time_limit, read_all).await.ok() });
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let mut grpc = grpc.max_encoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }
}

impl Stream<'_> {
    /// Returns the next response, or `None` at the end of the stream.
    pub fn message(&mut self) -> Result<Option<Vec<u8>>, Status> {
        self.wire.runtime.block_on(self.responses.message())
    }
}

async fn connect(socket: PathBuf) -> Result<Channel, tonic::transport::Error> {
    // The transport requires a URI, but the socket path determines the destination.
    let endpoint = Endpoint::from_static("http://cofferd");
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(connector).await
}

/// A codec that passes messages through as raw bytes.
#[derive(Clone, Copy)]
pub(crate) struct Bytes;

impl Codec for Bytes {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Bytes {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Bytes {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let mut message = vec![0; buffer.remaining()];
        buffer.copy_to_slice(&mut message);
        Ok(Some(message))
    }
}

/// Encodes a protobuf varint.
pub fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let low_bits = u8::try_from(number & 0x7f).expect("seven bits fit in a byte");
        number >>= 7;
        if number == 0 {
            bytes.push(low_bits);
            return bytes;
        }
        bytes.push(low_bits | 0x80);
    }
}

/// Encodes a length-delimited protobuf field.
pub fn field(number: u64, content: &[u8]) -> Vec<u8> {
    let length = u64::try_from(content.len()).expect("the length fits in u64");
    [varint(number << 3 | 2), varint(length), content.to_vec()].concat()
}

/// Encodes a varint field.
pub fn varint_field(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}
