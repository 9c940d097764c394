//! A fake JWT issuer, modeled on a CI service. It serves its keys over HTTPS, issues job tokens as
//! GitHub does, and can be told to misbehave.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use coffer_pki::pem::encode_url;
use coffer_tests::Scratch;
use rcgen::CertifiedKey;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

/// The bearer token that a GitHub job uses to request its JWT.
pub(crate) const BEARER: &str = "the-runners-own";

/// The issuer's behavior.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Behavior {
    Honest,
    Slow,
    Down,
    Redirects,
    Huge,
    WrongIssuerName,
    /// The issuer advertises this URL as the location of its signing keys.
    PointsAt(&'static str),
}

pub(crate) struct Issuer {
    scratch: Scratch,
    state: Arc<Mutex<State>>,
    /// The runtime that runs the server. Dropping it stops the server.
    _runtime: Runtime,
}

pub(crate) struct State {
    url: String,
    key: EcdsaKeyPair,
    pub(crate) behavior: Behavior,
    /// How far the issuer's clock is ahead of real time, in seconds.
    pub(crate) ahead_secs: u64,
    /// The number of requests for the discovery document.
    pub(crate) discovery_requests: u64,
    /// The claims to put in a job's JWT.
    pub(crate) job: Value,
}

fn new_key() -> EcdsaKeyPair {
    let document = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).unwrap();
    EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref(), &SystemRandom::new()).unwrap()
}

/// Creates a self-signed certificate for an address, and also writes it to `ca.pem` and `key.pem`.
/// It expires in 90 days.
pub(crate) fn create_self_signed(address: &str, scratch: &Scratch) -> CertifiedKey<rcgen::KeyPair> {
    let mut params = rcgen::CertificateParams::new([address.to_owned()]).unwrap();
    let expiry_secs = coffer_os::clock::now().secs() + 90 * 86_400;
    params.not_after = (UNIX_EPOCH + Duration::from_secs(expiry_secs)).into();
    let signing_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let identity = CertifiedKey { cert: params.self_signed(&signing_key).unwrap(), signing_key };
    std::fs::write(scratch.path("ca.pem"), identity.cert.pem()).unwrap();
    std::fs::write(scratch.path("key.pem"), identity.signing_key.serialize_pem()).unwrap();
    identity
}

impl Issuer {
    /// Starts an issuer on a local address.
    pub(crate) fn start_at(address: &str) -> Self {
        let scratch = Scratch::new();
        let identity = create_self_signed(address, &scratch);
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());

        let config =
            ServerConfig::builder_with_provider(coffer_ciphers::classical_provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth();
        let config =
            config.with_single_cert(vec![identity.cert.der().clone()], key.into()).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime
            .block_on(TcpListener::bind(SocketAddr::new(address.parse().unwrap(), 0)))
            .unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());

        let key = new_key();
        let state = State {
            url,
            key,
            behavior: Behavior::Honest,
            ahead_secs: 0,
            discovery_requests: 0,
            job: json!({}),
        };
        let state = Arc::new(Mutex::new(state));

        let shared = Arc::clone(&state);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(acceptor.clone(), Arc::clone(&shared), stream));
            }
        });
        Self { scratch, state, _runtime: runtime }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(crate) fn url(&self) -> String {
        self.state().url.clone()
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.scratch.path("ca.pem")
    }

    /// Returns the flags for `access issuer add`.
    pub(crate) fn flags(&self) -> String {
        format!("--url {} --private --ca {}", self.url(), self.ca().display())
    }
}

impl State {
    /// Replaces the signing key and stops publishing the old one.
    pub(crate) fn change_key(&mut self) {
        self.key = new_key();
    }

    fn key_id(&self) -> String {
        encode_url(&self.key.public_key().as_ref()[..9])
    }

    pub(crate) fn keys(&self) -> String {
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        let kid = self.key_id();
        let x = encode_url(x);
        let y = encode_url(y);
        json!({"keys": [{"kid": kid, "kty": "EC", "crv": "P-256", "x": x, "y": y}]}).to_string()
    }

    /// Signs a JWT that is valid for an hour and includes the given claims.
    pub(crate) fn sign(&self, audience: &str, claims: &Value) -> String {
        let now = coffer_os::clock::now().secs() + self.ahead_secs;
        let mut payload = json!({"iss": self.url, "aud": audience, "iat": now, "exp": now + 3_600});
        payload.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let parts = [json!({"alg": "ES256", "typ": "JWT", "kid": self.key_id()}), payload];
        let signing_input = parts.map(|part| encode_url(part.to_string().as_bytes())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), signing_input.as_bytes()).unwrap();
        format!("{signing_input}.{}", encode_url(signature.as_ref()))
    }

    /// Returns the status with any extra headers, and the body. Returns `None` to never respond.
    fn respond(&mut self, head: &str) -> Option<(String, String)> {
        let url = &self.url;
        let path = head.split(' ').nth(1).unwrap_or_default();
        self.discovery_requests += u64::from(path == "/.well-known/openid-configuration");

        let discovery =
            |issuer: &str, keys: &str| json!({"issuer": issuer, "jwks_uri": keys}).to_string();

        let body = match (self.behavior, path.strip_prefix("/job?api-version=2.0&audience=")) {
            (_, Some(audience)) if head.contains(&format!("authorization: Bearer {BEARER}\r")) => {
                assert!(
                    audience.starts_with("coffer%3Aroot-"),
                    "the cluster should choose the audience: {audience}"
                );
                json!({"value": self.sign(&audience.replace("%3A", ":"), &self.job)}).to_string()
            }
            (_, Some(_)) => return Some(("401 Unauthorized".into(), String::new())),
            (Behavior::Slow, _) => return None,
            (Behavior::Down, _) => return Some(("503 Service Unavailable".into(), String::new())),
            (Behavior::Redirects, _) if path == "/keys" => {
                return Some((format!("302 Found\r\nLocation: {url}/keys?moved"), self.keys()));
            }
            (Behavior::Huge, _) if path == "/keys" => self.keys() + &" ".repeat(256 << 10),
            _ if path.starts_with("/keys") => self.keys(),
            (Behavior::WrongIssuerName, _) => discovery("https://other", &format!("{url}/keys")),
            (Behavior::PointsAt(keys), _) => discovery(url, keys),
            _ => discovery(url, &format!("{url}/keys")),
        };
        Some(("200 OK".into(), body))
    }
}

/// Serves one request.
async fn serve(
    acceptor: TlsAcceptor,
    state: Arc<Mutex<State>>,
    stream: TcpStream,
) -> io::Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    let response = state.lock().unwrap().respond(&String::from_utf8_lossy(&head));
    let Some((status, body)) = response else { return std::future::pending().await };
    let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
