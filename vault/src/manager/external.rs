//! Asking an external CA for a certificate: one request over HTTPS to each of its addresses, until one answers rightly.
//!
//! What is asked and what counts as an answer are `pki::external`'s.

use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use hyper::Request;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use pki::external::{self, ANSWER_BYTES_MAX, AnswerError, Wanted};
use pki::public::PublicKey;
use pki::url::HttpsUrl;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use vault_core::cluster::Signer;
use vault_core::limits::EXTERNAL_CA_PATIENCE;

use crate::os::clock;
use crate::os::simulation::Wire;
use crate::tls::{Tls, TlsError, to_authority};

/// Nobody of an external CA signed. Each address that was asked, with what came of it.
#[derive(Debug)]
pub struct ExternalError(Vec<(HttpsUrl, TryError)>);

/// Why one address gave no certificate.
#[derive(Debug, thiserror::Error)]
enum TryError {
    #[error("no answer within {} s", EXTERNAL_CA_PATIENCE.as_secs())]
    Late,
    #[error("the root that it should be known by does not read")]
    Root(#[from] TlsError),
    #[error("it cannot be reached")]
    Reach(#[source] io::Error),
    #[error("no TLS with it")]
    Tls(#[source] io::Error),
    #[error("it does not speak HTTP as it should")]
    Http(#[from] hyper::Error),
    #[error("the request cannot be written")]
    Request(#[from] hyper::http::Error),
    #[error("it answers with status {0}")]
    Status(u16),
    #[error("its answer has more than {ANSWER_BYTES_MAX} bytes")]
    TooLarge,
    #[error(transparent)]
    Answer(#[from] AnswerError),
}

impl fmt::Display for ExternalError {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("the external CA gave no certificate")?;
        for (url, error) in &self.0 {
            write!(to, "; {url}: {error}")?;
            let mut cause = error.source();
            while let Some(next) = cause {
                write!(to, ": {next}")?;
                cause = next.source();
            }
        }
        Ok(())
    }
}

impl Error for ExternalError {}

/// Has a node's certificate signed by the root's external CA. Gives one PEM block that was checked in full.
pub(super) async fn sign(
    signer: &Signer<'_>,
    own: Option<&Tls>,
    wanted: &Wanted<'_>,
    (request, public): (&[u8], &PublicKey),
) -> Result<String, ExternalError> {
    let take = |answer: &[u8], now_secs| {
        external::take(answer, wanted, public, signer.certificate, now_secs)
    };
    ask(signer, own, &external::ask(wanted, request), take).await
}

/// Has another root vouched for by the external CA's. `body` is what that is asked.
pub(super) async fn vouch(
    signer: &Signer<'_>,
    own: &Tls,
    body: &str,
    subject: &str,
) -> Result<String, ExternalError> {
    let take = |answer: &[u8], now_secs| {
        external::take_cross(answer, subject, signer.certificate, now_secs)
    };
    ask(signer, Some(own), body, take).await
}

/// Asks each address in order, until the answer of one can be taken.
async fn ask(
    signer: &Signer<'_>,
    own: Option<&Tls>,
    body: &str,
    take: impl Fn(&[u8], u64) -> Result<String, AnswerError>,
) -> Result<String, ExternalError> {
    let mut failed = Vec::new();
    for url in signer.external {
        let asking = async {
            let tls = to_authority(signer.certificate, own)?;
            let answer = post(url, tls, body.to_owned()).await?;
            Ok(take(&answer, clock::now().secs())?)
        };
        match timeout(EXTERNAL_CA_PATIENCE, asking).await.unwrap_or(Err(TryError::Late)) {
            Ok(certificate) => return Ok(certificate),
            Err(error) => failed.push((url.clone(), error)),
        }
    }
    let error = ExternalError(failed);
    tracing::warn!("{error}");
    Err(error)
}

/// One question, on a connection of its own.
async fn post(url: &HttpsUrl, tls: Arc<ClientConfig>, body: String) -> Result<Vec<u8>, TryError> {
    let stream = dial(url).await.map_err(TryError::Reach)?;
    let name = ServerName::try_from(url.host().to_owned()).map_err(io::Error::other);
    let shaking = TlsConnector::from(tls).connect(name.map_err(TryError::Tls)?, stream);
    let stream = TokioIo::new(shaking.await.map_err(TryError::Tls)?);
    let (mut sender, connection) = http1::handshake(stream).await?;
    // Ends with the sender and the answer.
    drop(tokio::spawn(connection));
    let request = Request::post(url.target())
        .header(HOST, url.authority())
        .header(USER_AGENT, concat!("cofferd/", env!("CARGO_PKG_VERSION")))
        .header(CONTENT_TYPE, "application/json")
        .body(body)?;
    let answer = sender.send_request(request).await?;
    if !answer.status().is_success() {
        return Err(TryError::Status(answer.status().as_u16()));
    }
    read(answer.into_body()).await
}

/// Tries all that the name stands for.
async fn dial(url: &HttpsUrl) -> io::Result<Wire> {
    let mut dialled = Err(io::ErrorKind::NotFound.into());
    for addr in lookup_host((url.host(), url.port())).await? {
        dialled = Wire::connect(addr).await;
        if dialled.is_ok() {
            break;
        }
    }
    dialled
}

async fn read(mut body: Incoming) -> Result<Vec<u8>, TryError> {
    let mut answer = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let Ok(data) = frame?.into_data() else { continue };
        if answer.len() + data.len() > ANSWER_BYTES_MAX {
            return Err(TryError::TooLarge);
        }
        answer.extend_from_slice(&data);
    }
    Ok(answer)
}
