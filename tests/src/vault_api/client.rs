//! A blocking HTTP/1.1 client that sends paths, headers and bodies exactly as given.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use coffer_pki::pem::pem_to_der;
use serde_json::Value;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::{api_addr, create_token_with_role};
use crate::node::clean_command;
use crate::scratch::random_name;
use crate::wait::WAIT_TIMEOUT;
use crate::{Node, wait_for};

const TOKEN_HEADER: &str = "X-Vault-Token";
const CONSUL_TOKEN_HEADER: &str = "X-Consul-Token";

/// A server's address and the headers to send to it. All paths are relative to `/v1/`.
#[derive(Clone)]
pub struct Client {
    transport: Transport,
    headers: Vec<(String, String)>,
    token_header: &'static str,
}

#[derive(Clone)]
enum Transport {
    Tls { addr: String, ca: PathBuf, config: Arc<ClientConfig> },
    Plain(String),
    Socket(PathBuf),
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

/// A connection that stays open between requests.
pub struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// The source of the headers. Replace it to send another token on the same connection.
    pub client: Client,
}

/// An HTTP response.
pub struct Reply {
    pub status: u16,
    pub body: Vec<u8>,
    /// The parsed body, or null if it is not JSON.
    pub json: Value,
    head: String,
}

impl Client {
    /// Waits for a manager's API port, and returns a client without a token.
    #[track_caller]
    pub fn for_node(node: &Node) -> Self {
        Self::tls(node, api_addr(node))
    }

    /// Returns a client for Consul's API over plain HTTP, served by Coffer or by Consul.
    pub fn consul(addr: impl Into<String>) -> Self {
        Self { token_header: CONSUL_TOKEN_HEADER, ..Self::plain(addr.into()) }
    }

    /// Returns a client for a manager with `--consul-addr 8500`.
    #[track_caller]
    pub fn consul_tls(node: &Node) -> Self {
        Self { token_header: CONSUL_TOKEN_HEADER, ..Self::tls(node, crate::consul_api::addr(node)) }
    }

    #[track_caller]
    fn tls(node: &Node, addr: String) -> Self {
        let pem = node.coffer(&["cluster", "api", "--ca"]).assert_ok();
        let mut roots = RootCertStore::empty();
        roots.add(pem_to_der(&pem).unwrap().remove(0).into()).unwrap();
        let config =
            ClientConfig::builder_with_provider(coffer_ciphers::classical_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth();
        let ca = node.scratch().file(&format!("api-{}.pem", random_name()), pem.as_bytes());
        let transport = Transport::Tls { addr, ca, config: Arc::new(config) };
        let client = Self { transport, headers: Vec::new(), token_header: TOKEN_HEADER };
        wait_for("the API port", || client.try_send("GET", "sys/health", b""));
        client
    }

    /// Like `for_node`, with a token for a new identity that is an admin over `*`.
    #[track_caller]
    pub fn admin(node: &Node) -> Self {
        Self::for_node(node).with_token(&create_token_with_role(
            node,
            &format!("admin-{}", random_name()),
            "admin",
            "*",
        ))
    }

    /// Returns a client for a node's Unix socket, without a token.
    pub fn socket(node: &Node) -> Self {
        Self {
            transport: Transport::Socket(node.socket()),
            headers: Vec::new(),
            token_header: TOKEN_HEADER,
        }
    }

    pub(super) fn plain(addr: String) -> Self {
        Self { transport: Transport::Plain(addr), headers: Vec::new(), token_header: TOKEN_HEADER }
    }

    pub fn with_token(&self, token: &str) -> Self {
        self.with_header(self.token_header, token)
    }

    pub fn without_token(&self) -> Self {
        self.without_header(self.token_header)
    }

    /// Returns a copy that sends this header, instead of any earlier one with the same name.
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        let mut client = self.without_header(name);
        client.headers.push((name.to_owned(), value.to_owned()));
        client
    }

    fn without_header(&self, name: &str) -> Self {
        let mut client = self.clone();
        client.headers.retain(|(key, _)| key != name);
        client
    }

    pub fn token(&self) -> Option<&str> {
        self.headers
            .iter()
            .find(|(name, _)| name == self.token_header)
            .map(|(_, token)| token.as_str())
    }

    /// Returns the value for `VAULT_ADDR`.
    pub fn url(&self) -> String {
        match &self.transport {
            Transport::Tls { addr, .. } => format!("https://{addr}"),
            Transport::Plain(addr) => format!("http://{addr}"),
            Transport::Socket(path) => format!("unix://{}", path.display()),
        }
    }

    /// Builds a command with this client's `VAULT_ADDR`, `VAULT_CACERT` and `VAULT_TOKEN`, and none
    /// of the user's own settings for Vault.
    pub fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = clean_command(program.as_ref());
        for (name, _) in std::env::vars_os() {
            if ["VAULT_", "BAO_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        command.env("VAULT_ADDR", self.url()).env("no_proxy", "*").env("NO_PROXY", "*");
        command.envs(self.token().map(|token| ("VAULT_TOKEN", token)));
        if let Transport::Tls { ca, .. } = &self.transport {
            command.env("VAULT_CACERT", ca);
        }
        command
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Reply {
        self.send("GET", path, b"")
    }

    #[track_caller]
    pub fn list(&self, path: &str) -> Reply {
        self.send("LIST", path, b"")
    }

    #[track_caller]
    pub fn delete(&self, path: &str) -> Reply {
        self.send("DELETE", path, b"")
    }

    #[track_caller]
    pub fn post(&self, path: &str, body: &Value) -> Reply {
        self.send("POST", path, body.to_string().as_bytes())
    }

    #[track_caller]
    pub fn patch(&self, path: &str, body: &Value) -> Reply {
        let client = self.with_header("Content-Type", "application/merge-patch+json");
        client.send("PATCH", path, body.to_string().as_bytes())
    }

    /// Sends one request on a new connection.
    #[track_caller]
    pub fn send(&self, method: &str, path: &str, body: &[u8]) -> Reply {
        let Some(reply) = self.try_send(method, path, body) else {
            panic!("no response to {method} {path}");
        };
        reply
    }

    /// Like `send`, but returns `None` if there is no response.
    pub fn try_send(&self, method: &str, path: &str, body: &[u8]) -> Option<Reply> {
        self.connect()?.send(method, path, body)
    }

    pub fn connect(&self) -> Option<Connection> {
        let stream: Box<dyn Stream> = match &self.transport {
            Transport::Tls { addr, config, .. } => {
                let name = addr.split(':').next()?.to_owned().try_into().unwrap();
                let tls = ClientConnection::new(Arc::clone(config), name).unwrap();
                Box::new(StreamOwned::new(tls, connect_tcp(addr)?))
            }
            Transport::Plain(addr) => Box::new(connect_tcp(addr)?),
            Transport::Socket(path) => {
                let socket = UnixStream::connect(path).ok()?;
                socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
                Box::new(socket)
            }
        };
        Some(Connection { stream: BufReader::new(stream), client: self.clone() })
    }
}

impl Connection {
    /// Sends a request. Returns `None` if the server closes the connection without a response.
    pub fn send(&mut self, method: &str, path: &str, body: &[u8]) -> Option<Reply> {
        self.start(method, path, body);
        self.receive(method != "HEAD")
    }

    /// Waits for the response to the request that `start` sent.
    pub fn finish(&mut self) -> Option<Reply> {
        self.receive(true)
    }

    /// Sends a request without waiting for its response.
    pub fn start(&mut self, method: &str, path: &str, body: &[u8]) {
        let host = match &self.client.transport {
            Transport::Tls { addr, .. } | Transport::Plain(addr) => addr,
            Transport::Socket(_) => "localhost",
        };
        let mut head = format!("{method} /v1/{path} HTTP/1.1\r\nHost: {host}\r\n");
        for (name, value) in &self.client.headers {
            head += &format!("{name}: {value}\r\n");
        }
        head += &format!("Content-Length: {}\r\n\r\n", body.len());
        // The server may refuse the request before it has read the whole body.
        self.stream.get_mut().write_all(&[head.as_bytes(), body].concat()).ok();
    }

    fn receive(&mut self, has_body: bool) -> Option<Reply> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &self.read_line()?;
        }
        let status = head.split(' ').nth(1)?.parse().ok()?;
        let mut reply = Reply { status, body: Vec::new(), json: Value::Null, head };
        if has_body {
            reply.body = match reply.header("transfer-encoding") {
                Some(_) => self.read_chunked_body()?,
                None => {
                    self.read_bytes(reply.header("content-length").unwrap_or("0").parse().ok()?)?
                }
            };
            reply.json = serde_json::from_slice(&reply.body).unwrap_or_default();
        }
        Some(reply)
    }

    fn read_chunked_body(&mut self) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let length = usize::from_str_radix(self.read_line()?.trim(), 16).ok()?;
            body.extend(self.read_bytes(length)?);
            self.read_line()?;
            if length == 0 {
                return Some(body);
            }
        }
    }

    fn read_line(&mut self) -> Option<String> {
        let mut line = String::new();
        (self.stream.read_line(&mut line).ok()? > 0).then_some(line)
    }

    fn read_bytes(&mut self, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes).ok().map(|()| bytes)
    }
}

impl Reply {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Asserts the status, and returns the parsed body.
    #[track_caller]
    pub fn expect(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{self:?}");
        self.json.clone()
    }

    /// Asserts status 200, and returns the envelope's `data`.
    #[track_caller]
    pub fn data(&self) -> Value {
        self.expect(200)["data"].take()
    }

    /// Asserts the status, and that the first error contains `text`.
    #[track_caller]
    pub fn assert_refused(&self, status: u16, text: &str) {
        let body = self.expect(status);
        let error = body["errors"][0].as_str().unwrap_or_default();
        assert!(error.contains(text), "expected {text:?}: {self:?}");
    }
}

impl std::fmt::Debug for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.status, self.text())
    }
}

fn connect_tcp(addr: &str) -> Option<TcpStream> {
    let socket = TcpStream::connect(addr).ok()?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).and(socket.set_nodelay(true)).ok()?;
    Some(socket)
}
