//! Verifies the JWT of a pipeline or of a person (RFC 7519): RS256 and ES256, and nothing else. No other algorithm is in this
//! program, so no public key can be taken for a secret. Nothing that a header points at is followed.

mod json;
mod keys;

use std::borrow::Cow;

use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};

use crate::pem;
use crate::public::KeyDigest;
use keys::Algorithm;
pub use keys::{KEYS_MAX, KeySet, KeySetError};

/// Those of CI have 2 KiB; a person's with 200 groups has 11.
pub const JWT_BYTES_MAX: usize = 16 << 10;
/// How far the issuer's clock may be from ours.
const LEEWAY_SECS: u64 = 60;
/// A token that lives longer is a password.
const LIFETIME_SECS_MAX: u64 = 24 * 3_600;

/// A JWT that reads. Nothing in it is verified yet. It is a credential, and has no Debug.
pub struct Jwt<'a> {
    signed: &'a str,
    signature: Vec<u8>,
    algorithm: Algorithm,
    key_id: Option<String>,
    claims: Map<String, Value>,
}

/// What a JWT has to say.
#[derive(Clone, Copy)]
pub struct Expected<'a> {
    pub issuer: &'a str,
    pub audience: &'a str,
    /// Of a person's login: the session's key.
    pub nonce: Option<&'a KeyDigest>,
}

/// What an issuer vouches for.
pub struct Claims<'a>(&'a Map<String, Value>);

/// The check that a JWT fails. Nothing of the token is repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("the JWT has more than {JWT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("this is not a JWT: expected three parts of base64url, with JSON that repeats no key")]
    Malformed,
    #[error("the JWT has a 'crit' or 'zip' header, and no extension is supported")]
    Extension,
    #[error("the JWT is not signed with RS256 or ES256")]
    Algorithm,
    #[error("the JWT's 'typ' says that it is not for logins: use an ID token")]
    Type,
    #[error("the JWT names none of its issuer's keys")]
    UnknownKey,
    #[error("the JWT's signature is not valid")]
    Signature,
    #[error("the JWT is from another issuer")]
    Issuer,
    #[error("the JWT is for another audience: ask its issuer for one with the audience {0}")]
    Audience(String),
    #[error("the JWT has several audiences: ask its issuer for one with {0} alone")]
    Party(String),
    #[error("the JWT has no 'exp', or a time that is not a whole number")]
    Times,
    #[error("the JWT expired {secs} s ago: get a new one")]
    Expired { secs: u64 },
    #[error("the JWT is not valid for another {secs} s: check the clocks of issuer and manager")]
    Early { secs: u64 },
    #[error("the JWT lives for more than 24 hours: ask its issuer for a shorter one")]
    Lifetime,
    #[error("the ID token was issued for another login: run 'coffer login --oidc'")]
    Nonce,
}

impl<'a> Jwt<'a> {
    /// Takes the compact form.
    pub fn parse(text: &'a str) -> Result<Self, JwtError> {
        if text.len() > JWT_BYTES_MAX {
            return Err(JwtError::TooLarge);
        }
        let object = |part| json::object(&pem::decode_url(part)?);
        let parts = text.rsplit_once('.').and_then(|(signed, signature)| {
            let (header, claims) = signed.split_once('.')?;
            Some((signed, object(header)?, object(claims)?, pem::decode_url(signature)?))
        });
        let (signed, header, claims, signature) = parts.ok_or(JwtError::Malformed)?;
        if header.contains_key("crit") || header.contains_key("zip") {
            return Err(JwtError::Extension);
        }
        let algorithm = header.get("alg").and_then(Value::as_str).and_then(Algorithm::parse);
        let algorithm = algorithm.ok_or(JwtError::Algorithm)?;
        let is_jwt = |said: &Value| said.as_str().is_some_and(|it| it.eq_ignore_ascii_case("JWT"));
        if !header.get("typ").is_none_or(is_jwt) {
            return Err(JwtError::Type);
        }
        let key_id = header.get("kid").map(|id| id.as_str().ok_or(JwtError::Malformed));
        let key_id = key_id.transpose()?.map(str::to_owned);
        Ok(Self { signed, signature, algorithm, key_id, claims })
    }

    /// Who it says that it is from: good for choosing among the issuers that are configured, and for nothing else.
    pub fn claimed_issuer(&self) -> &str {
        self.claims.get("iss").and_then(Value::as_str).unwrap_or_default()
    }

    /// Tells tokens apart. The signature is left out: anybody can make a second one of an ECDSA signature.
    pub fn digest(&self) -> [u8; 32] {
        digest(&SHA256, self.signed.as_bytes()).as_ref().try_into().unwrap_or_default()
    }

    /// Returns whether it names this audience. That is not verified yet.
    pub fn claims_audience(&self, audience: &str) -> bool {
        Claims(&self.claims).texts("aud").any(|one| one == audience)
    }

    /// Its claims, if one of these keys signed it, for this audience, and it holds now.
    pub fn verify(
        &self,
        keys: &KeySet,
        expected: Expected<'_>,
        now_secs: u64,
    ) -> Result<Claims<'_>, JwtError> {
        let signed = (self.signed.as_bytes(), self.signature.as_slice());
        keys.verify(self.key_id.as_deref(), self.algorithm, signed)?;
        if self.claimed_issuer() != expected.issuer {
            return Err(JwtError::Issuer);
        }
        let claims = Claims(&self.claims);
        claims.require_audience(expected.audience)?;
        claims.require_time(now_secs)?;
        if expected.nonce.is_some_and(|key| !claims.says("nonce", &nonce(key))) {
            return Err(JwtError::Nonce);
        }
        Ok(claims)
    }
}

impl<'a> Claims<'a> {
    /// A claim as text. A name that begins with `/` is a JSON pointer (RFC 6901). Lists and objects are no text.
    pub fn text(&self, name: &str) -> Option<Cow<'a, str>> {
        match self.find(name)? {
            Value::String(text) => Some(text.into()),
            plain @ (Value::Bool(_) | Value::Number(_)) => Some(plain.to_string().into()),
            Value::Null | Value::Array(_) | Value::Object(_) => None,
        }
    }

    /// The texts of a claim that is a list, or one text.
    pub fn texts(&self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.list(name).iter().filter_map(Value::as_str)
    }

    fn list(&self, name: &str) -> &'a [Value] {
        match self.find(name) {
            Some(Value::Array(all)) => all,
            one => one.map(std::slice::from_ref).unwrap_or_default(),
        }
    }

    fn find(&self, name: &str) -> Option<&'a Value> {
        let Some(path) = name.strip_prefix('/') else { return self.0.get(name) };
        let (first, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
        self.0.get(&first.replace("~1", "/").replace("~0", "~"))?.pointer(rest)
    }

    fn says(&self, name: &str, text: &str) -> bool {
        self.0.get(name).is_some_and(|said| said == text)
    }

    fn require_audience(&self, audience: &str) -> Result<(), JwtError> {
        if !self.texts("aud").any(|one| one == audience) {
            return Err(JwtError::Audience(audience.to_owned()));
        }
        // Each of the others could show it here.
        if self.list("aud").len() > 1 && !self.says("azp", audience) {
            return Err(JwtError::Party(audience.to_owned()));
        }
        Ok(())
    }

    fn require_time(&self, now_secs: u64) -> Result<(), JwtError> {
        let time = |name| self.0.get(name).map(|at| at.as_u64().ok_or(JwtError::Times)).transpose();
        let (end, issued, begin) =
            (time("exp")?.ok_or(JwtError::Times)?, time("iat")?, time("nbf")?);
        let late = now_secs.saturating_sub(end);
        if late >= LEEWAY_SECS {
            return Err(JwtError::Expired { secs: late });
        }
        let early = issued.max(begin).unwrap_or(0).saturating_sub(now_secs);
        if early > LEEWAY_SECS {
            return Err(JwtError::Early { secs: early });
        }
        if end.saturating_sub(issued.or(begin).unwrap_or(now_secs)) > LIFETIME_SECS_MAX {
            return Err(JwtError::Lifetime);
        }
        Ok(())
    }
}

/// The audience of the JWTs that programs show to a cluster.
pub fn audience(cluster: &str) -> String {
    format!("coffer:{cluster}")
}

/// The nonce of a person's login: a stolen ID token is worth nothing without this key.
pub fn nonce(session: &KeyDigest) -> String {
    pem::encode_url(session.bytes())
}

/// Where an issuer describes itself (OpenID Connect Discovery).
pub fn discovery_url(issuer: &str) -> String {
    format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
}

/// One address from what an issuer says of itself, unless it calls itself otherwise than it was configured.
pub fn discovered(document: &[u8], issuer: &str, field: &str) -> Result<String, DiscoveryError> {
    let document = json::object(document).ok_or(DiscoveryError::Malformed)?;
    let text = |name| document.get(name).and_then(Value::as_str).ok_or(DiscoveryError::Malformed);
    match text("issuer")? {
        said if said == issuer => Ok(text(field)?.to_owned()),
        said => Err(DiscoveryError::Issuer(quoted(said))),
    }
}

/// A description of an issuer that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    #[error("its answer is not an OpenID configuration")]
    Malformed,
    #[error("it calls itself {0}, and the issuer's URL must be exactly what it calls itself")]
    Issuer(String),
}

/// Somebody else's text, fit for a log and a terminal: in quotes, escaped, and cut at 255 bytes.
pub fn quoted(text: &str) -> String {
    let mut escaped = String::new();
    for letter in text.chars().map(char::escape_default) {
        if escaped.len().saturating_add(letter.len()) > 255 {
            break;
        }
        escaped.extend(letter);
    }
    format!("\"{escaped}\"")
}

#[cfg(test)]
mod tests;
