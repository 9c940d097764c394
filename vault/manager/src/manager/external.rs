//! Asking an external CA for a certificate: one request over HTTPS to each of its addresses, until one answers rightly.
//!
//! What is asked and what counts as an answer are `coffer_pki::external`'s.

use std::error::Error;
use std::fmt;

use coffer_core::cluster::Signer;
use coffer_core::limits::EXTERNAL_CA_PATIENCE;
use coffer_os::clock;
use coffer_pki::external::{self, ANSWER_BYTES_MAX, AnswerError, Wanted};
use coffer_pki::public::PublicKey;
use coffer_pki::url::HttpsUrl;
use coffer_tls::{Tls, TlsError, to_authority};
use tokio::time::timeout;

use super::https::{self, HttpsError};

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
    #[error(transparent)]
    Https(#[from] HttpsError),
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
            let (addrs, body) = (https::addrs_of(url).await?, Some(body.to_owned()));
            let answer = https::ask((url, &addrs), tls, body, ANSWER_BYTES_MAX).await?;
            Ok(take(answer.body(), clock::now().secs())?)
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
