//! Verifies JWTs (RFC 7519) from CI pipelines and users. Only RSA and ECDSA are implemented, so a
//! public key can never be mistaken for a shared secret. Keys and key URLs in a token's header are
//! ignored.

pub(crate) mod json;
mod keys;

use std::borrow::Cow;

use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};

use crate::oidc::{ResponseError, parse_response};
use crate::pem;
use crate::public::KeyDigest;
use keys::Algorithm;
pub use keys::{KEYS_MAX, KeySet, KeySetError};

/// The maximum token size. CI tokens are about 2 KiB, and a user's token with 200 groups is about
/// 11 KiB.
pub const JWT_BYTES_MAX: usize = 16 << 10;
/// The allowed clock skew between the issuer and this node.
const LEEWAY_SECS: u64 = 60;
/// The maximum token lifetime. A longer-lived token is effectively a password. Entra ID backdates
/// its 24-hour tokens by five minutes.
const LIFETIME_SECS_MAX: u64 = 24 * 3_600 + 300;
/// The accepted values of the `typ` header. Other types, such as logout tokens, grant nothing.
const TYPES: [&str; 3] = ["JWT", "JOSE", "at+jwt"];

/// A parsed but unverified JWT. It is a credential, so it does not implement `Debug`.
pub struct Jwt<'a> {
    signed: &'a str,
    signature: Vec<u8>,
    algorithm: Algorithm,
    key_id: Option<String>,
    claims: Map<String, Value>,
}

/// The claims that a JWT must match.
#[derive(Clone, Copy)]
pub struct ExpectedClaims<'a> {
    pub issuer: &'a str,
    pub audience: &'a str,
    /// Further audiences that an admin has accepted for this issuer.
    pub other_audiences: &'a [String],
    /// For a user login, the session key that the nonce must match.
    pub nonce: Option<&'a KeyDigest>,
}

/// The verified claims of a JWT.
pub struct Claims<'a>(&'a Map<String, Value>);

/// The claims of an ID token, with those that only UserInfo has.
pub struct MergedClaims(Map<String, Value>);

/// The reason that a JWT was rejected. The messages never quote the token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("the JWT is larger than {JWT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("invalid JWT: expected three base64url parts, with no duplicate keys in the JSON")]
    Malformed,
    #[error("the JWT has an unsupported 'crit' or 'zip' header")]
    Extension,
    #[error("the JWT is not signed with RS256, RS512 or ES256")]
    Algorithm,
    #[error("the JWT's 'typ' header is not valid for logins: use an ID token")]
    Type,
    #[error("the JWT's key ID does not match any of the issuer's keys")]
    UnknownKey,
    #[error("the JWT's signature is not valid")]
    Signature,
    #[error("the JWT is from another issuer")]
    Issuer,
    #[error(
        "the JWT is for another audience: request one with the audience {0}, or ask an admin to accept its audience with 'coffer access issuer add --audience'"
    )]
    Audience(String),
    #[error(
        "the JWT has several audiences: request one whose only audience is {0}, or ask an admin to accept all of them with 'coffer access issuer add --audience'"
    )]
    Party(String),
    #[error("the JWT has no 'exp' claim, or has a timestamp that is not a whole number")]
    Times,
    #[error("the JWT expired {secs} s ago: get a new one")]
    Expired { secs: u64 },
    #[error(
        "the JWT is not valid for another {secs} s: check the issuer's and the manager's clocks"
    )]
    Early { secs: u64 },
    #[error("the JWT is valid for more than 24 hours: request one with a shorter lifetime")]
    Lifetime,
    #[error("the ID token was issued for another login: run 'coffer login --oidc'")]
    Nonce,
}

impl<'a> Jwt<'a> {
    /// Parses a JWT in compact serialization.
    pub fn parse(text: &'a str) -> Result<Self, JwtError> {
        if text.len() > JWT_BYTES_MAX {
            return Err(JwtError::TooLarge);
        }

        let (signed, signature) = text.rsplit_once('.').ok_or(JwtError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(JwtError::Malformed)?;
        let header = decode_object(header)?;
        let claims = decode_object(claims)?;
        let signature = pem::decode_url(signature).ok_or(JwtError::Malformed)?;

        if header.contains_key("crit") || header.contains_key("zip") {
            return Err(JwtError::Extension);
        }
        let algorithm = header.get("alg").and_then(Value::as_str).and_then(Algorithm::parse);
        let algorithm = algorithm.ok_or(JwtError::Algorithm)?;
        if !header.get("typ").is_none_or(is_login_type) {
            return Err(JwtError::Type);
        }

        let key_id = header.get("kid").map(|id| id.as_str().ok_or(JwtError::Malformed));
        let key_id = key_id.transpose()?.map(str::to_owned);
        Ok(Self { signed, signature, algorithm, key_id, claims })
    }

    /// Returns the unverified issuer. Use it only to select one of the configured issuers.
    pub fn claimed_issuer(&self) -> &str {
        self.claims.get("iss").and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns a digest that identifies the token. It excludes the signature, because ECDSA
    /// signatures are malleable.
    pub fn digest(&self) -> [u8; 32] {
        digest(&SHA256, self.signed.as_bytes()).as_ref().try_into().unwrap_or_default()
    }

    /// Returns whether the unverified `aud` claim includes `audience`.
    pub fn claims_audience(&self, audience: &str) -> bool {
        Claims(&self.claims).texts("aud").any(|aud| aud == audience)
    }

    /// Verifies the signature, issuer, audience, validity period and nonce, and returns the claims.
    pub fn verify(
        &self,
        keys: &KeySet,
        expected: ExpectedClaims<'_>,
        now_secs: u64,
    ) -> Result<Claims<'_>, JwtError> {
        keys.verify(
            self.key_id.as_deref(),
            self.algorithm,
            self.signed.as_bytes(),
            self.signature.as_slice(),
        )?;
        if self.claimed_issuer() != expected.issuer {
            return Err(JwtError::Issuer);
        }
        let claims = Claims(&self.claims);
        claims.require_audience(expected.audience, expected.other_audiences)?;
        claims.require_time(now_secs)?;
        if expected.nonce.is_some_and(|key| !claims.has_value("nonce", &nonce(key))) {
            return Err(JwtError::Nonce);
        }
        Ok(claims)
    }
}

impl<'a> Claims<'a> {
    /// Returns a scalar claim as text, or `None` for arrays and objects. A name that starts with
    /// `/` is a JSON pointer (RFC 6901).
    pub fn text(&self, name: &str) -> Option<Cow<'a, str>> {
        match self.find(name)? {
            Value::String(text) => Some(text.into()),
            scalar @ (Value::Bool(_) | Value::Number(_)) => Some(scalar.to_string().into()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        }
    }

    /// Returns the strings in a claim that is either an array or a single string.
    pub fn texts(&self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.list(name).iter().filter_map(Value::as_str)
    }

    /// Returns a scalar claim as text, or the strings in an array.
    pub fn values(&self, name: &str) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
        let scalar = self.text(name);
        let is_array = scalar.is_none();
        scalar.into_iter().chain(self.texts(name).filter(move |_| is_array).map(Cow::from))
    }

    /// Returns whether a claim is present, even as an empty array.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some_and(|value| !value.is_null())
    }

    /// Returns the names of the claims at the top level.
    pub fn names(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.0.keys().map(String::as_str)
    }

    /// Adds the claims from a response of the UserInfo endpoint. That response is not signed, so it
    /// must have the same `sub`, and never overrides the token.
    pub fn with_user_info(&self, status: u16, body: &[u8]) -> Result<MergedClaims, ResponseError> {
        let mut merged = parse_response(status, body)?;
        let subject = merged.get("sub").ok_or(ResponseError::Missing("sub"))?;
        if self.0.get("sub") != Some(subject) {
            return Err(ResponseError::OtherSubject);
        }
        merged.extend(self.0.clone().into_iter().filter(|(_, value)| !value.is_null()));
        Ok(MergedClaims(merged))
    }

    fn list(&self, name: &str) -> &'a [Value] {
        match self.find(name) {
            Some(Value::Array(values)) => values,
            value => value.map_or_default(std::slice::from_ref),
        }
    }

    fn find(&self, name: &str) -> Option<&'a Value> {
        let Some(path) = name.strip_prefix('/') else { return self.0.get(name) };
        let (first, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
        self.0.get(&first.replace("~1", "/").replace("~0", "~"))?.pointer(rest)
    }

    fn has_value(&self, name: &str, text: &str) -> bool {
        self.0.get(name).is_some_and(|value| value == text)
    }

    fn require_audience(&self, audience: &str, others: &[String]) -> Result<(), JwtError> {
        let is_accepted = |aud: &&str| *aud == audience || others.iter().any(|other| other == aud);
        let accepted = || self.texts("aud").filter(is_accepted);
        if accepted().next().is_none() {
            return Err(JwtError::Audience(audience.to_owned()));
        }
        // A token with a foreign audience must name us as its authorized party (`azp`). Otherwise,
        // that audience could replay it here.
        if self.list("aud").len() > accepted().count()
            && !accepted().any(|aud| self.has_value("azp", aud))
        {
            return Err(JwtError::Party(audience.to_owned()));
        }
        Ok(())
    }

    fn require_time(&self, now_secs: u64) -> Result<(), JwtError> {
        let time =
            |name| self.0.get(name).map(|value| value.as_u64().ok_or(JwtError::Times)).transpose();
        let expires_at = time("exp")?.ok_or(JwtError::Times)?;
        let issued_at = time("iat")?;
        let not_before = time("nbf")?;

        let expired_secs = now_secs.saturating_sub(expires_at);
        if expired_secs >= LEEWAY_SECS {
            return Err(JwtError::Expired { secs: expired_secs });
        }

        let early_secs = issued_at.max(not_before).unwrap_or(0).saturating_sub(now_secs);
        if early_secs > LEEWAY_SECS {
            return Err(JwtError::Early { secs: early_secs });
        }

        let start_secs = issued_at.or(not_before).unwrap_or(now_secs);
        if expires_at.saturating_sub(start_secs) > LIFETIME_SECS_MAX {
            return Err(JwtError::Lifetime);
        }
        Ok(())
    }
}

impl MergedClaims {
    pub fn claims(&self) -> Claims<'_> {
        Claims(&self.0)
    }
}

/// Returns the audience that programs must use in JWTs for this cluster.
pub fn audience(cluster: &str) -> String {
    format!("coffer:{cluster}")
}

/// Returns the nonce for a user login. It makes a stolen ID token useless without the session key.
pub fn nonce(session: &KeyDigest) -> String {
    pem::encode_url(session.bytes())
}

/// Returns an issuer's OpenID Connect Discovery URL.
pub fn discovery_url(issuer: &str) -> String {
    format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
}

/// Extracts a URL from a discovery document, after checking that the document names the configured
/// issuer.
pub fn parse_discovery_url(
    document: &[u8],
    issuer: &str,
    field: &'static str,
) -> Result<String, DiscoveryError> {
    let document = json::parse_object(document).ok_or(DiscoveryError::Malformed)?;
    let text = |name| document.get(name).and_then(Value::as_str);
    match text("issuer").ok_or(DiscoveryError::Malformed)? {
        reported if reported == issuer => {
            text(field).map(str::to_owned).ok_or(DiscoveryError::Endpoint(field))
        }
        reported => Err(DiscoveryError::Issuer(quoted(reported))),
    }
}

/// The reason that an OpenID Connect discovery document was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    #[error("the response is not an OpenID configuration")]
    Malformed,
    #[error("the issuer identifies itself as {0}, and the configured URL must match that exactly")]
    Issuer(String),
    #[error("the OpenID configuration has no HTTPS URL in '{0}'")]
    Endpoint(&'static str),
}

/// Quotes and escapes untrusted text for logs and terminals, truncating it to 255 bytes.
pub fn quoted(text: &str) -> String {
    let mut escaped = String::new();
    for sequence in text.chars().map(char::escape_default) {
        if escaped.len().saturating_add(sequence.len()) > 255 {
            break;
        }
        escaped.extend(sequence);
    }
    format!("\"{escaped}\"")
}

fn decode_object(part: &str) -> Result<Map<String, Value>, JwtError> {
    pem::decode_url(part).and_then(|bytes| json::parse_object(&bytes)).ok_or(JwtError::Malformed)
}

fn is_login_type(typ: &Value) -> bool {
    typ.as_str().is_some_and(|typ| TYPES.iter().any(|name| typ.eq_ignore_ascii_case(name)))
}

#[cfg(test)]
mod tests;
