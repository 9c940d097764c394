//! The webhook's URL and signing key. Both are credentials: a Slack URL lets anyone post messages.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use coffer_pki::url::{HttpsUrl, UrlError};
use data_encoding::BASE64;
use ring::hmac;
use zeroize::Zeroizing;

use super::Message;
use crate::keys::seal::Plaintext;

/// The maximum size of the CA certificates, which is enough for a long chain.
pub const CA_BYTES_MAX: usize = 32 << 10;
/// The form of a signing key, according to the Standard Webhooks specification.
const KEY_PREFIX: &str = "whsec_";
const KEY_BYTES: RangeInclusive<usize> = 24..=64;

/// The receiver of the webhook. It deliberately does not implement `Debug`, `Clone` or `PartialEq`.
pub struct Endpoint {
    url: HttpsUrl,
    has_tls: bool,
    key: Zeroizing<Vec<u8>>,
    ca: String,
}

/// The reason that an endpoint was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(
        "http:// requires a loopback address and a port, as in http://127.0.0.1:8080/; use https:// for any other receiver"
    )]
    Unencrypted,
    #[error(
        "the signing key must be 24 to 64 bytes in Base64; create one with: openssl rand -base64 32"
    )]
    Key,
    #[error("--ca requires an https:// URL, and takes at most {CA_BYTES_MAX} bytes")]
    Ca,
}

impl Endpoint {
    /// Parses an endpoint. If `ca` is empty, the system's root certificates are trusted.
    pub fn parse(url: &str, key: &str, ca: &str) -> Result<Self, EndpointError> {
        let (url, has_tls) = match url.strip_prefix("http://") {
            Some(rest) => (HttpsUrl::parse(&["https://", rest].concat())?, false),
            None => (HttpsUrl::parse(url)?, true),
        };
        let is_local = url.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            && url.authority().ends_with(&format!(":{}", url.port()));
        if !has_tls && !is_local {
            return Err(EndpointError::Unencrypted);
        }
        if ca.len() > CA_BYTES_MAX || !has_tls && !ca.is_empty() {
            return Err(EndpointError::Ca);
        }
        let key = BASE64.decode(key.strip_prefix(KEY_PREFIX).unwrap_or(key).as_bytes());
        let key = key.ok().map(Zeroizing::new).filter(|key| KEY_BYTES.contains(&key.len()));
        Ok(Self { url, has_tls, key: key.ok_or(EndpointError::Key)?, ca: ca.to_owned() })
    }

    /// Returns the value to seal: a line with the URL, a line with the key, and the certificates.
    pub fn to_plaintext(&self) -> Plaintext {
        let origin = self.origin();
        let key = encode_key(&self.key);
        let parts = [origin.as_str(), self.url.target(), "\n", &key, "\n", &self.ca];
        Plaintext::new(parts.concat().into_bytes())
    }

    /// Parses the result of [`Self::to_plaintext`].
    pub fn from_plaintext(value: &Plaintext) -> Option<Self> {
        let mut parts = str::from_utf8(value.expose()).ok()?.splitn(3, '\n');
        Self::parse(parts.next()?, parts.next()?, parts.next()?).ok()
    }

    /// Returns the URL. Its scheme is `https` regardless of [`Self::has_tls`].
    pub fn expose(&self) -> &HttpsUrl {
        &self.url
    }

    pub fn has_tls(&self) -> bool {
        self.has_tls
    }

    /// Returns the certificates that replace the system's roots, in PEM.
    pub fn ca(&self) -> Option<&str> {
        Some(self.ca.as_str()).filter(|ca| !ca.is_empty())
    }

    /// Returns the scheme, host and port, which admins may see.
    pub fn origin(&self) -> String {
        format!("{}://{}", if self.has_tls { "https" } else { "http" }, self.url.authority())
    }

    /// Returns the headers that sign one delivery attempt, as Standard Webhooks specifies them.
    pub fn sign(&self, message: &Message, now_secs: u64) -> [(&'static str, String); 3] {
        let signed = format!("{}.{now_secs}.{}", message.id(), message.body());
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.key), signed.as_bytes());
        [
            ("webhook-id", message.id().to_owned()),
            ("webhook-timestamp", now_secs.to_string()),
            ("webhook-signature", format!("v1,{}", BASE64.encode(tag.as_ref()))),
        ]
    }
}

/// Formats a signing key as `whsec_...`.
pub fn encode_key(key: &[u8]) -> Zeroizing<String> {
    Zeroizing::new([KEY_PREFIX, &Zeroizing::new(BASE64.encode(key))].concat())
}
