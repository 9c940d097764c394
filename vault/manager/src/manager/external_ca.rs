//! Requests certificates from an external CA, trying each of its HTTPS URLs until one returns a
//! valid response.
//!
//! The request format and response validation are in `coffer_pki::external`.

use std::error::Error;
use std::fmt;

use coffer_core::cluster::Signer;
use coffer_core::limits::EXTERNAL_CA_TIMEOUT;
use coffer_os::clock;
use coffer_os::error_chain::chain;
use coffer_pki::external::{self, CaResponseError, RESPONSE_BYTES_MAX, RequestedIdentity};
use coffer_pki::public::PublicKey;
use coffer_pki::url::HttpsUrl;
use coffer_tls::{Tls, TlsError, authority_client_config};
use tokio::time::timeout;

use super::https::{self, HttpsError};

/// An error listing each external CA URL that was tried and why it failed.
#[derive(Debug)]
pub struct ExternalError(Vec<(HttpsUrl, CaUrlError)>);

/// An error from one external CA URL.
#[derive(Debug, thiserror::Error)]
enum CaUrlError {
    #[error("no response within {} s", EXTERNAL_CA_TIMEOUT.as_secs())]
    Timeout,
    #[error("cannot parse the root certificate needed to verify the external CA")]
    Root(#[from] TlsError),
    #[error(transparent)]
    Https(#[from] HttpsError),
    #[error(transparent)]
    Answer(#[from] CaResponseError),
}

impl fmt::Display for ExternalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the external CA did not issue a certificate")?;
        for (url, error) in &self.0 {
            write!(f, "; {url}: {}", chain(error))?;
        }
        Ok(())
    }
}

impl Error for ExternalError {}

/// Asks the root's external CA to sign a node certificate. Returns the validated certificate as a
/// single PEM block.
pub(super) async fn sign(
    signer: &Signer<'_>,
    node_tls: Option<&Tls>,
    identity: &RequestedIdentity<'_>,
    request: &[u8],
    public_key: &PublicKey,
) -> Result<String, ExternalError> {
    let parse = |response: &[u8], now_secs| {
        external::parse_response(response, identity, public_key, signer.certificate, now_secs)
    };
    try_urls(signer, node_tls, &external::build_sign_request(identity, request), parse).await
}

/// Asks the external CA to cross-sign another root. `body` is the request body.
pub(super) async fn cross_sign(
    signer: &Signer<'_>,
    node_tls: &Tls,
    body: &str,
    subject: &str,
) -> Result<String, ExternalError> {
    let parse = |response: &[u8], now_secs| {
        external::parse_cross_response(response, subject, signer.certificate, now_secs)
    };
    try_urls(signer, Some(node_tls), body, parse).await
}

/// Tries each URL in order until one returns an acceptable response.
async fn try_urls(
    signer: &Signer<'_>,
    node_tls: Option<&Tls>,
    body: &str,
    parse: impl Fn(&[u8], u64) -> Result<String, CaResponseError>,
) -> Result<String, ExternalError> {
    let mut failures = Vec::new();
    for url in signer.external {
        let exchange = async {
            let response = post(url, signer, node_tls, body).await?;
            Ok(parse(&response, now_secs(node_tls))?)
        };
        match timeout(EXTERNAL_CA_TIMEOUT, exchange).await.unwrap_or(Err(CaUrlError::Timeout)) {
            Ok(certificate) => return Ok(certificate),
            Err(error) => failures.push((url.clone(), error)),
        }
    }

    let error = ExternalError(failures);
    tracing::warn!("{error}");
    Err(error)
}

/// Posts a request to one of an external CA's URLs, and returns the body of a successful response.
async fn post(
    url: &HttpsUrl,
    signer: &Signer<'_>,
    node_tls: Option<&Tls>,
    body: &str,
) -> Result<coffer_http::Body, CaUrlError> {
    let Signer { certificate, allows_tls12, .. } = *signer;
    let tls = authority_client_config(certificate, node_tls, now_secs(node_tls), allows_tls12)?;
    let route = https::route_to(url).await?;
    let response =
        https::send(url, route, Some(tls), https::post_json(url), body.to_owned()).await?;
    Ok(https::read(https::require_success(response)?, RESPONSE_BYTES_MAX).await?.into_body())
}

fn now_secs(node_tls: Option<&Tls>) -> u64 {
    let local_secs = clock::now().secs();
    node_tls.map_or(local_secs, |tls| tls.corrected_time(local_secs))
}
