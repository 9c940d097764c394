//! An external CA: a small server that signs by CFSSL's protocol, and does one thing wrong at each of its other paths.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateSigningRequestParams,
    DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType,
};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::version::TLS13;

use crate::scratch::Scratch;

const DAY: Duration = Duration::from_hours(24);
/// More than anybody reads.
const HUGE: usize = 4 << 20;

/// A root that nobody here has the key of.
pub struct Authority {
    scratch: Scratch,
    addr: SocketAddr,
    signed: Arc<AtomicUsize>,
    /// Ends the server with it.
    _runtime: Runtime,
}

/// What signs.
struct Signer {
    root: Issuer<'static, KeyPair>,
    /// Somebody else with the same name.
    impostor: Issuer<'static, KeyPair>,
    signed: Arc<AtomicUsize>,
}

fn params(name: &str, lifetime: Duration) -> CertificateParams {
    let now = Duration::from_secs(coffer_os::clock::now().secs());
    let moment = |after: Duration| rcgen::date_time_ymd(1970, 1, 1) + after;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (moment(now - DAY / 24), moment(now + lifetime));
    params.use_authority_key_identifier_extension = true;
    params
}

fn root() -> (Issuer<'static, KeyPair>, Certificate) {
    let mut params = params("an external root", 3_000 * DAY);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().expect("there is chance");
    let certificate = params.self_signed(&key).expect("it is a root");
    (Issuer::new(params, key), certificate)
}

impl Authority {
    /// Makes a root and serves.
    pub fn start() -> Self {
        let ((root, certificate), (impostor, _)) = (root(), root());
        let scratch = Scratch::new();
        std::fs::write(scratch.path("root.pem"), certificate.pem()).expect("there is room");
        let mut own = params("an external CA", DAY);
        own.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
        let key = KeyPair::generate().expect("there is chance");
        let chain = vec![own.signed_by(&key, &root).expect("it is signed").der().clone()];
        let acceptor = TlsAcceptor::from(Arc::new(config(chain, &key)));
        let signed = Arc::new(AtomicUsize::new(0));
        let signer = Arc::new(Signer { root, impostor, signed: Arc::clone(&signed) });
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().expect("threads can be had");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free");
        let addr = listener.local_addr().expect("it has one");
        runtime.spawn(take(listener, acceptor, signer));
        Self { scratch, addr, signed, _runtime: runtime }
    }

    /// Where its root's certificate stands.
    pub fn root(&self) -> PathBuf {
        self.scratch.path("root.pem")
    }

    /// How it is named on the command line; at `sign` it does as it is asked.
    pub fn spec(&self, path: &str) -> String {
        format!("protocol=cfssl,url=https://{}/{path}", self.addr)
    }

    /// How many certificates it gave out at `sign`.
    pub fn signed(&self) -> usize {
        self.signed.load(Ordering::Relaxed)
    }
}

fn config(chain: Vec<CertificateDer<'static>>, key: &KeyPair) -> ServerConfig {
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(&[&TLS13])
        .expect("it is known")
        .with_no_client_auth()
        .with_single_cert(chain, key.into())
        .expect("they fit")
}

/// All who come.
async fn take(listener: TcpListener, acceptor: TlsAcceptor, signer: Arc<Signer>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve(acceptor.clone(), Arc::clone(&signer), stream));
    }
}

/// One question.
async fn serve(acceptor: TlsAcceptor, signer: Arc<Signer>, stream: TcpStream) -> io::Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    let mut asked = Vec::new();
    let (head, body) = loop {
        stream.read_buf(&mut asked).await?;
        let text = String::from_utf8_lossy(&asked).into_owned();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        if length.and_then(|length| length.parse().ok()) == Some(body.len()) {
            break (head.to_owned(), body.to_owned());
        }
    };
    let path = head.split(' ').nth(1).unwrap_or_default();
    if path == "/slow" {
        return std::future::pending().await;
    }
    let status = if path == "/broken" { "500 Internal Server Error" } else { "200 OK" };
    let answer = signer.answer(path, &serde_json::from_str(&body)?);
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", answer.len());
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}

impl Signer {
    fn answer(&self, path: &str, asked: &Value) -> String {
        match path {
            "/huge" => return " ".repeat(HUGE),
            "/refuses" => {
                return json!({ "success": false, "result": null, "errors": [{ "code": 5100 }] })
                    .to_string();
            }
            _ => {}
        }
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let request =
            CertificateSigningRequestParams::from_pem(&text(&asked["certificate_request"]));
        let request = request.expect("it is a request");
        let mut params = params("", 90 * DAY);
        params.distinguished_name = DistinguishedName::new();
        let subject = &asked["subject"];
        for (kind, value) in [
            (DnType::OrganizationName, &subject["names"][0]["O"]),
            (DnType::OrganizationalUnitName, &subject["names"][0]["OU"]),
            (DnType::CommonName, &subject["CN"]),
        ] {
            params.distinguished_name.push(kind, text(value));
        }
        let hosts = asked["hosts"].as_array().into_iter().flatten();
        let named = |host: &Value| {
            let is_node = *host == subject["CN"] && path == "/other-node";
            if is_node { "another".to_owned() } else { text(host) }
        };
        let hosts =
            hosts.map(|host| SanType::DnsName(named(host).try_into().expect("it is a name")));
        params.subject_alt_names = hosts.collect();
        if asked["profile"] == "CA" {
            return self.vouch(params, subject, &request.public_key);
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let own = KeyPair::generate().expect("there is chance");
        let (mut key, mut issuer): (&dyn PublicKeyData, _) = (&request.public_key, &self.root);
        match path {
            "/other-key" => key = &own,
            "/other-node" => params.distinguished_name.push(DnType::CommonName, "another"),
            "/other-names" => params.subject_alt_names.truncate(1),
            "/other-root" => issuer = &self.impostor,
            _ => {}
        }
        if path == "/sign" {
            self.signed.fetch_add(1, Ordering::Relaxed);
        }
        answer_with(&params.signed_by(&key, issuer).expect("it is signed"))
    }

    /// Signs another root, whose name it writes as Go does.
    fn vouch(
        &self,
        mut params: CertificateParams,
        subject: &Value,
        key: &impl PublicKeyData,
    ) -> String {
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in [
            (DnType::OrganizationName, &subject["names"][0]["O"]),
            (DnType::CommonName, &subject["CN"]),
        ] {
            let text = value.as_str().expect("it is a text").try_into();
            let text = DnValue::PrintableString(text.expect("it is plain"));
            params.distinguished_name.push(kind, text);
        }
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        answer_with(&params.signed_by(key, &self.root).expect("it is signed"))
    }
}

fn answer_with(certificate: &Certificate) -> String {
    let result = json!({ "certificate": certificate.pem() });
    json!({ "success": true, "result": result, "errors": [], "messages": [] }).to_string()
}
