//! A fake external CA that speaks the CFSSL protocol. It signs correctly at `/sign`. Every other
//! path simulates a different kind of misbehavior.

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
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::version::TLS13;

use crate::scratch::Scratch;

const DAY: Duration = Duration::from_hours(24);
/// A response size that exceeds the managers' limit.
const HUGE: usize = 4 << 20;

/// An external CA, whose root key the cluster never sees.
pub struct Authority {
    scratch: Scratch,
    addr: SocketAddr,
    signed: Arc<AtomicUsize>,
    /// Dropping the runtime stops the server.
    _runtime: Runtime,
}

/// The CA's signing keys.
struct Signer {
    root: Issuer<'static, KeyPair>,
    /// A different key with the same name as the root.
    impostor: Issuer<'static, KeyPair>,
    signed: Arc<AtomicUsize>,
}

fn params(name: &str, lifetime: Duration) -> CertificateParams {
    let now = Duration::from_secs(coffer_os::clock::now().secs());
    let to_datetime = |since_epoch: Duration| rcgen::date_time_ymd(1970, 1, 1) + since_epoch;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) =
        (to_datetime(now - DAY / 24), to_datetime(now + lifetime));
    params.use_authority_key_identifier_extension = true;
    params
}

fn root() -> (Issuer<'static, KeyPair>, Certificate) {
    let mut params = params("an external root", 3_000 * DAY);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .expect("key generation should succeed");
    let certificate = params.self_signed(&key).expect("signing should succeed");
    (Issuer::new(params, key), certificate)
}

impl Authority {
    /// Generates a root and starts the server.
    pub fn start() -> Self {
        let ((root, certificate), (impostor, _)) = (root(), root());
        let scratch = Scratch::new();
        std::fs::write(scratch.path("root.pem"), certificate.pem())
            .expect("the scratch directory should be writable");

        let mut server_params = params("an external CA", DAY);
        server_params.subject_alt_names = vec![SanType::IpAddress([127, 0, 0, 1].into())];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .expect("key generation should succeed");
        let chain = vec![
            server_params.signed_by(&key, &root).expect("signing should succeed").der().clone(),
        ];
        let acceptor = TlsAcceptor::from(Arc::new(config(chain, &key)));

        let signed = Arc::new(AtomicUsize::new(0));
        let signer = Arc::new(Signer { root, impostor, signed: Arc::clone(&signed) });

        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            runtime.worker_threads(1).enable_all().build().expect("the runtime should start");
        let listener =
            runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port should be free");
        let addr = listener.local_addr().expect("the listener should have an address");
        runtime.spawn(accept_loop(listener, acceptor, signer));
        Self { scratch, addr, signed, _runtime: runtime }
    }

    /// Returns the path of the root certificate.
    pub fn root(&self) -> PathBuf {
        self.scratch.path("root.pem")
    }

    /// Returns the command-line spec for this CA. The path `sign` selects correct behavior.
    pub fn spec(&self, path: &str) -> String {
        format!("protocol=cfssl,url=https://{}/{path}", self.addr)
    }

    /// Returns the number of certificates issued through the `/sign` path.
    pub fn signed_count(&self) -> usize {
        self.signed.load(Ordering::Relaxed)
    }
}

pub(crate) fn config(chain: Vec<CertificateDer<'static>>, key: &KeyPair) -> ServerConfig {
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    ServerConfig::builder_with_provider(Arc::new(coffer_ciphers::classical_provider()))
        .with_protocol_versions(&[&TLS13])
        .expect("TLS 1.3 should be supported")
        .with_no_client_auth()
        .with_single_cert(chain, key.into())
        .expect("the key should match the certificate")
}

async fn accept_loop(listener: TcpListener, acceptor: TlsAcceptor, signer: Arc<Signer>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(serve(acceptor.clone(), Arc::clone(&signer), stream));
    }
}

/// Handles one request.
async fn serve(acceptor: TlsAcceptor, signer: Arc<Signer>, stream: TcpStream) -> io::Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    let mut request = Vec::new();
    let (head, body) = loop {
        stream.read_buf(&mut request).await?;
        let text = String::from_utf8_lossy(&request).into_owned();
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
    let response = signer.respond(path, &serde_json::from_str(&body)?);
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", response.len());
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

impl Signer {
    fn respond(&self, path: &str, body: &Value) -> String {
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
            CertificateSigningRequestParams::from_pem(&text(&body["certificate_request"]));
        let request = request.expect("the CSR should be valid");

        let mut params = params("", 90 * DAY);
        params.distinguished_name = DistinguishedName::new();
        let subject = &body["subject"];
        for (kind, value) in [
            (DnType::OrganizationName, &subject["names"][0]["O"]),
            (DnType::OrganizationalUnitName, &subject["names"][0]["OU"]),
            (DnType::CommonName, &subject["CN"]),
        ] {
            params.distinguished_name.push(kind, text(value));
        }

        let hosts = body["hosts"].as_array().into_iter().flatten();
        let host_name = |host: &Value| {
            let is_node = *host == subject["CN"] && path == "/other-node";
            if is_node { "another".to_owned() } else { text(host) }
        };
        let hosts = hosts.map(|host| {
            SanType::DnsName(
                host_name(host).try_into().expect("the host should be a valid DNS name"),
            )
        });
        params.subject_alt_names = hosts.collect();

        if body["profile"] == "CA" {
            return self.cross_sign(params, subject, &request.public_key);
        }

        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages =
            vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

        let other_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .expect("key generation should succeed");
        let (mut key, mut issuer): (&dyn PublicKeyData, _) = (&request.public_key, &self.root);
        match path {
            "/other-key" => key = &other_key,
            "/other-node" => params.distinguished_name.push(DnType::CommonName, "another"),
            "/other-names" => params.subject_alt_names.truncate(1),
            "/other-root" => issuer = &self.impostor,
            _ => {}
        }

        if path == "/sign" {
            self.signed.fetch_add(1, Ordering::Relaxed);
        }
        success_response(&params.signed_by(&key, issuer).expect("signing should succeed"))
    }

    /// Cross-signs another root certificate. Its name is encoded as a `PrintableString`, as Go
    /// does.
    fn cross_sign(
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
            let text = value.as_str().expect("the attribute should be a string").try_into();
            let text = DnValue::PrintableString(
                text.expect("the attribute should be a valid PrintableString"),
            );
            params.distinguished_name.push(kind, text);
        }
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        success_response(&params.signed_by(key, &self.root).expect("signing should succeed"))
    }
}

fn success_response(certificate: &Certificate) -> String {
    let result = json!({ "certificate": certificate.pem() });
    json!({ "success": true, "result": result, "errors": [], "messages": [] }).to_string()
}
