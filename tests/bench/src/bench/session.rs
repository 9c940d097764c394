//! Connects to a manager's API port over TLS, as a remote caller does.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::login::{IssueParams, SERVER_NAME};
use coffer_pki::pem::pem_to_der;
use coffer_proto::v1::LoginRequest;
use coffer_proto::v1::access_client::AccessClient;
use http::Uri;
use ring::rand::SystemRandom;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::daemon::Daemon;
use crate::wire::Wire;

/// How long to wait for the API port to get its certificate.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A session key.
pub struct Session(TlsConnector);

impl Session {
    /// Generates a key that has not logged in yet.
    pub fn generate() -> Result<Self, Box<dyn Error>> {
        let random = SystemRandom::new();
        let key = KeyDocument::generate(&random)?;
        let params = IssueParams { now_secs: UNIX_EPOCH.elapsed()?.as_secs(), serial: [1; 20] };
        let chain = pem_to_der(&params.issue_session(&SigningKey::parse(key.expose(), &random)?)?)?;
        let key = PrivatePkcs8KeyDer::from(key.expose().to_vec());
        let config =
            ClientConfig::builder_with_provider(coffer_ciphers::classical_provider().into())
                .with_safe_default_protocol_versions()?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(NoVerification));
        let config = config
            .with_client_auth_cert(chain.into_iter().map(Into::into).collect(), key.into())?;
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Logs in as a new identity with the developer role on all names.
    pub async fn log_in_as_developer(manager: &Daemon) -> Result<Self, Box<dyn Error>> {
        let token = manager.coffer("access token create -qy bench --role developer --names *");
        let token = token.map_err(|error| error.to_string())?;
        let session = Self::generate()?;
        let start = Instant::now();
        let wire = loop {
            match session.connect(&manager.api_addr()).await {
                Err(_) if start.elapsed() < STARTUP_TIMEOUT => {}
                result => break result?,
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        AccessClient::new(wire).login(LoginRequest { token, ..Default::default() }).await?;
        Ok(session)
    }

    pub async fn connect(&self, addr: &str) -> io::Result<Wire> {
        let tcp = TcpStream::connect(addr).await?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from(SERVER_NAME).expect("the server name is valid");
        Wire::handshake(self.0.connect(name, tcp).await?, &Uri::from_static("https://coffer-api"))
            .await
    }
}

/// Skips certificate verification, because the clients compete with the managers for CPU on one
/// machine.
#[derive(Debug)]
struct NoVerification;

type VerifyResult<T> = Result<T, rustls::Error>;

impl ServerCertVerifier for NoVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> VerifyResult<ServerCertVerified> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> VerifyResult<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> VerifyResult<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}
