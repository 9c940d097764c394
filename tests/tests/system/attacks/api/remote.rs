//! Tests the Docker API over TLS: which clients are accepted, for how long, and how the audit log
//! names them.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use coffer_tests::{Node, cluster, wait_until};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    SanType, SerialNumber,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

const LIFETIME: Duration = Duration::from_hours(1);

/// A certificate and its key.
struct CertAndKey {
    certificate: rcgen::Certificate,
    key: KeyPair,
}

/// An operator-provided CA.
struct Ca {
    issuer: Issuer<'static, KeyPair>,
    root: rcgen::Certificate,
}

fn params(name: &str, lifetime: Duration) -> CertificateParams {
    let now = Duration::from_secs(coffer_os::clock::now().secs());
    let to_time = |since_epoch: Duration| rcgen::date_time_ymd(1970, 1, 1) + since_epoch;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (to_time(now - LIFETIME), to_time(now + lifetime));
    params
}

impl Ca {
    fn new() -> Self {
        let mut params = params("clients", 2 * LIFETIME);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let root = params.self_signed(&key).unwrap();
        Self { issuer: Issuer::new(params, key), root }
    }

    fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> CertAndKey {
        let mut params = params(name, LIFETIME);
        params.serial_number = Some(SerialNumber::from_slice(&[0x4a, 0x3f]));
        change(&mut params);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        CertAndKey { certificate: params.signed_by(&key, &self.issuer).unwrap(), key }
    }

    fn issue_for_purpose(&self, name: &str, purpose: ExtendedKeyUsagePurpose) -> CertAndKey {
        self.issue(name, |params| params.extended_key_usages = vec![purpose])
    }
}

/// A client for a manager's API that trusts one CA.
struct Api<'a> {
    ip: IpAddr,
    ca: &'a Ca,
    runtime: &'a Runtime,
}

impl Api<'_> {
    /// Connects and sends a request, such as `GET /events`.
    async fn send(
        &self,
        client: &CertAndKey,
        request: &str,
        body: &str,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(self.ca.root.der().clone()).unwrap();
        let chain: Vec<CertificateDer<'static>> = vec![client.certificate.der().clone()];
        let key = PrivatePkcs8KeyDer::from(client.key.serialize_der());
        let config =
            ClientConfig::builder_with_provider(Arc::new(coffer_ciphers::classical_provider()))
                .with_protocol_versions(&[&TLS13])
                .unwrap()
                .with_root_certificates(roots)
                .with_client_auth_cert(chain, key.into())
                .unwrap();

        let stream = TcpStream::connect((self.ip, 2376)).await?;
        let name = ServerName::IpAddress(self.ip.into());
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;

        let length = body.len();
        let request = format!(
            "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await?;
        Ok(stream)
    }

    /// Returns everything received until the connection closes, or an empty string if the client is
    /// rejected.
    fn request(&self, client: &CertAndKey, request: &str, body: &str) -> String {
        let exchange = async {
            let mut response = Vec::new();
            self.send(client, request, body).await?.read_to_end(&mut response).await?;
            Ok::<_, io::Error>(String::from_utf8_lossy(&response).into_owned())
        };
        self.runtime.block_on(exchange).unwrap_or_default()
    }

    fn accepts(&self, client: &CertAndKey) -> bool {
        self.request(client, "GET /_ping", "").contains("200 OK")
    }

    /// Opens an event stream and waits for its status line. Returns `None` if the client is
    /// rejected.
    fn follow(&self, client: &CertAndKey) -> Option<TlsStream<TcpStream>> {
        let subscribe = async {
            let mut stream = self.send(client, "GET /events", "").await?;
            let mut response = [0; 12];
            stream.read_exact(&mut response).await?;
            Ok::<_, io::Error>((stream, response))
        };
        let (stream, response) = self.runtime.block_on(subscribe).ok()?;
        (response == *b"HTTP/1.1 200").then_some(stream)
    }

    /// Waits until the server closes the connection.
    fn wait_for_close(&self, mut stream: TlsStream<TcpStream>) {
        let mut response = Vec::new();
        let read_to_end = async {
            timeout(coffer_tests::wait::WAIT_TIMEOUT, stream.read_to_end(&mut response)).await
        };
        // EOF and an error both count as closed.
        assert!(self.runtime.block_on(read_to_end).is_ok(), "the connection stayed open");
    }
}

/// Issues a server certificate, and configures the node to serve the API with it.
fn with_tls_api(
    node: Node,
    ca: &Ca,
    customize: impl FnOnce(&mut CertificateParams, IpAddr),
) -> (Node, CertAndKey) {
    let ip: IpAddr = node.address().unwrap().rsplit_once(':').unwrap().0.parse().unwrap();
    let pair = ca.issue("manager", |params| customize(params, ip));
    let file = |name: &str, text: String| {
        let path = node.scratch().path(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let environment = [
        ("COFFERD_API_ADDR", format!("{ip}:2376")),
        ("COFFERD_TLS_CA", file("ca.pem", ca.root.pem())),
        ("COFFERD_TLS_CERT", file("cert.pem", pair.certificate.pem())),
        ("COFFERD_TLS_KEY", file("key.pem", pair.key.serialize_pem())),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
    (node.with_environment(environment), pair)
}

/// Replaces the CA file by renaming over it, as editors do.
fn replace_ca(node: &Node, ca: &Ca) {
    fs::write(node.scratch().path("draft"), ca.root.pem()).unwrap();
    fs::rename(node.scratch().path("draft"), node.scratch().path("ca.pem")).unwrap();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn tls_api_reloads_its_ca_and_rejects_server_certificates() {
    let [first, second] = cluster::nodes();
    let ca = Ca::new();
    let runtime = Runtime::new().unwrap();
    let add_ip_san = |params: &mut CertificateParams, ip| {
        params.subject_alt_names = vec![SanType::IpAddress(ip)];
    };
    // Like many real certificates, these have no extended key usage.
    let (first, first_pair) = with_tls_api(first, &ca, add_ip_san);
    let (second, second_pair) = with_tls_api(second, &ca, add_ip_san);
    let nodes = [first, second];
    let _daemons = cluster::form(&nodes);
    let [leader, follower] = &nodes;
    let ip = follower.address().unwrap().rsplit_once(':').unwrap().0.parse().unwrap();
    let api = Api { ip, ca: &ca, runtime: &runtime };

    let laptop = ca.issue_for_purpose("lap\ntop", ExtendedKeyUsagePurpose::ClientAuth);
    let web = ca.issue_for_purpose("web", ExtendedKeyUsagePurpose::ServerAuth);
    let silent = ca.issue("silent", |_| {});
    assert!(api.accepts(&laptop));
    assert!(!api.accepts(&web) && !api.accepts(&second_pair));
    wait_until("the other manager's server certificate is rejected", || !api.accepts(&first_pair));
    assert!(api.accepts(&silent));
    let status = follower.coffer(&["status"]).stdout;
    assert!(status.contains("silent (serial number 4A3F)"), "{status}");
    assert!(!status.contains("laptop"), "{status}");

    let create =
        || api.request(&laptop, "POST /secrets/create", r#"{"Name":"remote","Data":"eA=="}"#);
    assert!(
        create().contains("403 Forbidden"),
        "a new cluster should grant the CA's clients no permissions"
    );
    leader.coffer(&["access", "grant", "tls-ca", "developer", "*", "--yes"]).assert_ok_trimmed();

    // A change that is forwarded to the leader keeps its caller's name.
    let response = create();
    assert!(response.contains("201 Created"), "{response}");
    let format = "{{.Call}} {{.Client}} {{.ClientSerial}}";
    for node in [leader, follower] {
        let calls = node.coffer(&["audit", "tail", "--format", format]).assert_ok();
        assert!(calls.contains("/coffer.v1.Secrets/Create laptop 4A3F\n"), "{calls}");
    }

    // Use a certificate that expires while connected. A slow machine needs a longer lifetime to
    // connect at all.
    let short_lived = [2, 8, 32, 64].into_iter().find_map(|secs| {
        let mut params = params("short", Duration::from_secs(secs));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &ca.issuer).unwrap();
        api.follow(&CertAndKey { certificate, key })
    });
    api.wait_for_close(short_lived.expect("the short-lived certificate is accepted"));

    let stream = api.follow(&laptop).expect("the client is accepted");
    replace_ca(follower, &Ca::new());
    api.wait_for_close(stream);
    assert!(!api.accepts(&laptop));
    replace_ca(follower, &ca);
    wait_until("the client is accepted again", || api.accepts(&laptop));
    let stream = api.follow(&laptop).expect("the client is accepted");
    fs::remove_file(follower.scratch().path("ca.pem")).unwrap();
    api.wait_for_close(stream);
    assert!(!api.accepts(&laptop));
}
