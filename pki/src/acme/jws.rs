//! Signed requests in the flattened JSON serialization of RFC 7515.

use ring::hmac::{self, HMAC_SHA256};
use serde_json::{Map, Value};

use super::{
    AccountKey, Algorithm, Object, Problem, ProblemKind, as_bytes, as_object, malformed,
    parse_object, payload,
};
use crate::pem::encode_url;

/// The maximum size of a request. It fits an order for 100 names of the maximum length.
pub const REQUEST_BYTES_MAX: usize = 64 << 10;

/// A request whose signature has not been verified yet. Only `verify` reveals its payload.
pub struct Jws {
    pub sender: Sender,
    pub url: String,
    pub nonce: Option<String>,
    algorithm: Algorithm,
    parts: Parts,
}

/// The signer named in a request, which has not been verified yet.
pub enum Sender {
    Key(AccountKey),
    /// An account ID. The host in the account's URL is ignored, because an account is valid at
    /// the address of every manager.
    Account(String),
}

/// An unverified external account binding.
pub struct Binding {
    pub key_id: String,
    parts: Parts,
}

struct Parts {
    header: Map<String, Value>,
    payload: Vec<u8>,
    signed: String,
    signature: Vec<u8>,
}

impl Parts {
    fn parse(jws: Object<'_>) -> Result<Self, Problem> {
        let protected = jws.required("protected", as_bytes)?;
        let header = parse_object("the protected header", &protected)?;
        let is_plain = jws.0.get("payload").is_some_and(Value::is_string)
            && !["signatures", "header"].iter().any(|name| jws.0.contains_key(*name))
            && !["b64", "crit"].iter().any(|name| header.contains_key(*name));
        if !is_plain {
            return Err(malformed(
                "expected a flattened JWS with 'payload', and without 'header', 'b64' or 'crit'",
            ));
        }
        let payload = jws.member("payload", as_bytes)?.unwrap_or_default();
        let signature = jws.member("signature", as_bytes)?.unwrap_or_default();
        let signed = format!("{}.{}", encode_url(&protected), encode_url(&payload));
        Ok(Self { header, payload, signed, signature })
    }

    fn text(&self, name: &str) -> Result<Option<&str>, Problem> {
        Object(&self.header).member(name, Value::as_str)
    }
}

impl Jws {
    pub fn parse(bytes: &[u8]) -> Result<Self, Problem> {
        if bytes.len() > REQUEST_BYTES_MAX {
            return Err(malformed(format!("the request exceeds {REQUEST_BYTES_MAX} bytes")));
        }
        let parts = Parts::parse(Object(&parse_object("the JWS", bytes)?))?;
        let algorithm = parts.text("alg")?.and_then(Algorithm::parse).ok_or_else(|| {
            ProblemKind::BadSignatureAlgorithm.with_detail("sign with ES256, ES384, EdDSA or RS256")
        })?;
        let header = Object(&parts.header);
        let sender = match (header.member("jwk", as_object)?, parts.text("kid")?) {
            (Some(jwk), None) => Sender::Key(AccountKey::parse(jwk)?),
            (None, Some(url)) => Sender::Account(payload::account_id(url)?),
            _ => return Err(malformed("the header must have exactly one of 'jwk' and 'kid'")),
        };
        let url = header.required("url", Value::as_str)?.to_owned();
        Ok(Self { sender, url, nonce: parts.text("nonce")?.map(str::to_owned), algorithm, parts })
    }

    /// Returns the payload if `key` signed it for `url`.
    pub fn verify(&self, key: &AccountKey, url: &str) -> Result<&[u8], Problem> {
        if key.algorithm != self.algorithm {
            let detail = format!("this key must sign with {}", key.algorithm.as_str());
            return Err(ProblemKind::BadSignatureAlgorithm.with_detail(detail));
        }
        if !key.has_signed(self.parts.signed.as_bytes(), &self.parts.signature) {
            return Err(malformed("the JWS signature is not valid"));
        }
        if self.url != url {
            return Err(ProblemKind::Unauthorized.with_detail(
                "the JWS was signed for another URL. A proxy must preserve the Host header",
            ));
        }
        Ok(&self.parts.payload)
    }
}

impl Binding {
    pub(super) fn parse(jws: Object<'_>) -> Option<Self> {
        let parts = Parts::parse(jws).ok()?;
        Some(Self { key_id: parts.text("kid").ok()??.to_owned(), parts })
    }

    /// Returns whether the holder of `secret` allowed `key` to register at `url`.
    pub fn binds(&self, secret: &[u8], key: &AccountKey, url: &str) -> bool {
        let Parts { payload, signed, signature, .. } = &self.parts;
        let header = ["alg", "url", "nonce"].map(|name| self.parts.text(name));
        let bound_key = || AccountKey::parse(Object(&parse_object("the key", payload)?));
        hmac::verify(&hmac::Key::new(HMAC_SHA256, secret), signed.as_bytes(), signature).is_ok()
            && header == [Ok(Some("HS256")), Ok(Some(url)), Ok(None)]
            && bound_key().as_ref() == Ok(key)
    }

    /// Returns the binding in compact serialization.
    pub fn to_compact(&self) -> String {
        format!("{}.{}", self.parts.signed, encode_url(&self.parts.signature))
    }
}
