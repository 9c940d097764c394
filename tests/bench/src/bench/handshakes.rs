//! Measures full mutual TLS handshakes against a manager's node port and against a plain rustls
//! server.

use std::io::{self, BufRead};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::leaf::{LeafPlan, Role, issue_leaf};
use coffer_pki::pem::pem_to_der;
use coffer_pki::root::{RootPlan, issue_root};
use ring::rand::SystemRandom;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::Failure;
use crate::nodes::Client;

const CLUSTER: &str = "0123456789abcdefghijklmno";
const NODES: [&str; 2] = ["n0de56789abcdefghijklmnop", "n1de56789abcdefghijklmnop"];
const DAY_SECS: u64 = 24 * 3_600;
/// The HTTP/2 client preface, which the server waits for.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The plain server's reply after a handshake. It is the same size as the HTTP/2 settings frame.
const GREETING: [u8; 27] = [0; 27];

/// A plain TLS server in a child process. It completes the handshake, sends a greeting, and waits
/// for the client to disconnect.
pub struct PlainTlsServer {
    child: Child,
    pub addr: String,
    pub client: Client,
}

impl PlainTlsServer {
    /// Starts the server with throwaway keys, which are passed in a temporary file.
    pub fn start(dir: &Path) -> Result<Self, Failure> {
        let random = SystemRandom::new();
        let root_key = KeyDocument::generate(&random)?;
        let root_key = SigningKey::parse(root_key.expose(), &random)?;
        let now_secs = std::time::UNIX_EPOCH.elapsed()?.as_secs();
        let plan = RootPlan { cluster: CLUSTER, generation: 1, now_secs, serial: [9; 20] };
        let root = issue_root(&plan, &root_key)?;
        let leaf = |node: &str, role| -> Result<(String, KeyDocument), Failure> {
            let key = KeyDocument::generate(&random)?;
            let public_key = SigningKey::parse(key.expose(), &random)?.public_key();
            let lifetime_secs = DAY_SECS;
            let serial = [5; 20];
            let plan = LeafPlan { cluster: CLUSTER, node, role, now_secs, lifetime_secs, serial };
            Ok((issue_leaf(&plan, &public_key, &root, &root_key)?, key))
        };
        let (server_cert, server_key) = leaf(NODES[0], Role::Manager)?;
        let (client_cert, client_key) = leaf(NODES[1], Role::Worker)?;
        let file = dir.join(format!("coffer-bench-{}-bare", std::process::id()));
        let key = server_key.expose();
        std::fs::write(&file, [root.as_bytes(), server_cert.as_bytes(), b"\0", key].concat())?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--bare").arg(&file).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let mut addr = String::new();
        let stdout = child.stdout.take().ok_or("cannot read the TLS server's output")?;
        io::BufReader::new(stdout).read_line(&mut addr)?;
        std::fs::remove_file(&file)?;
        let client = Client::new(der(&root)?, Some((der(&client_cert)?, client_key)))?;
        Ok(Self { child, addr: addr.trim().to_owned(), client })
    }
}

impl Drop for PlainTlsServer {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn der(pem: &str) -> Result<CertificateDer<'static>, Failure> {
    let der = pem_to_der(pem)?.into_iter().next();
    Ok(CertificateDer::from(der.ok_or("the PEM data contains no certificate")?))
}

/// Runs the plain TLS server and prints its address.
pub async fn serve(file: &Path) -> Result<(), Failure> {
    let bytes = std::fs::read(file)?;
    let split =
        bytes.iter().position(|byte| *byte == 0).ok_or("the key file contains no private key")?;
    let mut chain = pem_to_der(std::str::from_utf8(&bytes[..split])?)?.into_iter();
    let [root, certificate] = [chain.next(), chain.next()].map(Option::unwrap_or_default);
    let mut roots = RootCertStore::empty();
    roots.add(root.into())?;
    let provider = Arc::new(coffer_ciphers::classical_provider());
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build()?;
    let key = PrivatePkcs8KeyDer::from(bytes[split + 1..].to_vec());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![certificate.into()], key.into())?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    loop {
        let (stream, _) = listener.accept().await?;
        let acceptor = acceptor.clone();
        tokio::spawn(async move {
            stream.set_nodelay(true)?;
            let mut stream = acceptor.accept(stream).await?;
            stream.write_all(&GREETING).await?;
            while stream.read(&mut [0; 64]).await? > 0 {}
            io::Result::Ok(())
        });
    }
}

/// Runs `clients` handshake loops and returns the total number of handshakes. Each client waits for
/// the server's first bytes, which show that the server has verified the client certificate.
pub async fn count(
    client: &Client,
    addr: String,
    clients: usize,
    duration: Duration,
) -> Result<f64, Failure> {
    let end = Instant::now() + duration;
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        let client = client.clone();
        let addr = addr.clone();
        tasks.spawn(async move {
            let mut count = 0_u32;
            while Instant::now() < end {
                let mut stream = client.dial(&addr).await?;
                stream.write_all(PREFACE).await?;
                let bytes_read = stream.read(&mut [0; 64]).await?;
                if bytes_read == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
                }
                count += 1;
            }
            Ok(count)
        });
    }
    let mut total = 0.0;
    while let Some(count) = tasks.join_next().await {
        total += f64::from(count??);
    }
    Ok(total)
}
