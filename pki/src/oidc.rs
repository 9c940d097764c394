//! Parses an OpenID Connect provider's responses. A provider may echo the client secret or a code,
//! so no error quotes free text from a response.

use serde_json::{Map, Value};
use zeroize::Zeroizing;

use crate::jwt::{DiscoveryError, json, parse_discovery_url};
use crate::url::HttpsUrl;

const USER_CODE_BYTES_MAX: usize = 64;
const DEVICE_CODE_BYTES_MAX: usize = 4 << 10;

/// The error codes of RFC 6749 and RFC 8628, with what to do about each.
const ADVICE: [(&str, &str); 8] = [
    ("invalid_client", "an admin must check the issuer's --client-id and --client-secret-name"),
    ("unauthorized_client", "an admin must allow this flow for the client at the provider"),
    ("unsupported_grant_type", "an admin must allow this flow for the client at the provider"),
    ("invalid_request", "if the client has a secret, an admin must set --client-secret-name"),
    ("invalid_scope", "an admin must check the issuer's --scope"),
    ("invalid_grant", "the code has expired or was already used; log in again"),
    ("expired_token", "the code has expired; log in again"),
    ("access_denied", "the login was not approved"),
];

/// The parts of a discovery document that logins need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    pub authorization: HttpsUrl,
    pub token: HttpsUrl,
    pub user_info: Option<HttpsUrl>,
    pub device: Option<HttpsUrl>,
    /// Whether the provider's redirects include the `iss` parameter (RFC 9207).
    pub sends_issuer: bool,
    /// The ways to send the client secret, in the order in which to try them.
    pub secret_methods: &'static [SecretMethod],
}

/// The place of the client secret in a request (RFC 6749, section 2.3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretMethod {
    Header,
    Body,
}

/// The result of exchanging a code. It deliberately does not implement `Debug`.
pub struct Tokens {
    pub id_token: Zeroizing<String>,
    /// The token for UserInfo, or an empty string.
    pub access_token: Zeroizing<String>,
}

/// A device flow that has started (RFC 8628). It deliberately does not implement `Debug`.
pub struct DeviceCodes {
    pub device_code: String,
    pub user_code: String,
    pub url: HttpsUrl,
    pub interval_secs: u64,
    pub lifetime_secs: u64,
}

/// The reason that a provider's response cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    #[error("the login has not been approved yet")]
    Pending { slows_down: bool },
    #[error("it refused with '{code}': {advice}")]
    Refused { code: &'static str, advice: &'static str },
    #[error("it responded with status {0}")]
    Status(u16),
    #[error("its response is not JSON with a valid '{0}'")]
    Missing(&'static str),
    #[error("its UserInfo is about another person than its ID token")]
    OtherSubject,
}

impl Endpoints {
    /// Parses a discovery document, which must name the configured issuer.
    pub fn parse(document: &[u8], issuer: &str) -> Result<Self, DiscoveryError> {
        let fields = json::parse_object(document).ok_or(DiscoveryError::Malformed)?;
        let required_url = |field| {
            let text = parse_discovery_url(document, issuer, field)?;
            HttpsUrl::parse(&text).map_err(|_| DiscoveryError::Endpoint(field))
        };
        let optional_url = |field| match fields.get(field) {
            Some(Value::String(_)) => required_url(field).map(Some),
            _ => Ok(None),
        };

        let sends_issuer = fields.get("authorization_response_iss_parameter_supported");
        Ok(Self {
            authorization: required_url("authorization_endpoint")?,
            token: required_url("token_endpoint")?,
            user_info: optional_url("userinfo_endpoint")?,
            device: optional_url("device_authorization_endpoint")?,
            sends_issuer: sends_issuer.is_some_and(|flag| flag == true),
            secret_methods: secret_methods(&fields),
        })
    }
}

impl Tokens {
    /// Parses a response of the token endpoint.
    pub fn parse(status: u16, body: &[u8]) -> Result<Self, ResponseError> {
        let mut fields = parse_response(status, body)?;
        let access_token = take_text(&mut fields, "access_token").unwrap_or_default().into();
        Ok(Self { id_token: take_text(&mut fields, "id_token")?.into(), access_token })
    }
}

impl DeviceCodes {
    /// Parses a response of the device authorization endpoint.
    pub fn parse(status: u16, body: &[u8]) -> Result<Self, ResponseError> {
        let mut fields = parse_response(status, body)?;
        let device_code = take_code(&mut fields, "device_code", DEVICE_CODE_BYTES_MAX)?;
        let user_code = take_code(&mut fields, "user_code", USER_CODE_BYTES_MAX)?;

        // Google uses the second name.
        let url = ["verification_uri", "verification_url"]
            .into_iter()
            .find_map(|name| HttpsUrl::parse(fields.get(name)?.as_str()?).ok())
            .ok_or(ResponseError::Missing("verification_uri"))?;

        // The provider must not be able to make us poll without pause, or for long.
        let interval_secs =
            fields.get("interval").and_then(Value::as_u64).unwrap_or(5).clamp(1, 60);
        let lifetime_secs =
            fields.get("expires_in").and_then(Value::as_u64).unwrap_or(600).clamp(60, 900);
        Ok(Self { device_code, user_code, url, interval_secs, lifetime_secs })
    }
}

/// Returns whether a response rejects the client's credentials.
pub fn is_invalid_client(status: u16, body: &[u8]) -> bool {
    matches!(
        parse_response(status, body),
        Err(ResponseError::Refused { code: "invalid_client", .. })
    )
}

/// Returns the fields of a successful response. Providers differ in the status of their errors.
pub(crate) fn parse_response(
    status: u16,
    body: &[u8],
) -> Result<Map<String, Value>, ResponseError> {
    let fields = json::parse_object(body).unwrap_or_default();
    let error = fields.get("error").and_then(Value::as_str);
    if let Some((code, advice)) = ADVICE.into_iter().find(|(code, _)| Some(*code) == error) {
        return Err(ResponseError::Refused { code, advice });
    }
    match (error, status) {
        (Some("authorization_pending"), _) => Err(ResponseError::Pending { slows_down: false }),
        (Some("slow_down"), _) => Err(ResponseError::Pending { slows_down: true }),
        (_, 200) => Ok(fields),
        _ => Err(ResponseError::Status(status)),
    }
}

/// Returns the ways to send the client secret that a discovery document allows. The header is the
/// default, but some providers forget to decode it, and so reject a secret with punctuation.
fn secret_methods(fields: &Map<String, Value>) -> &'static [SecretMethod] {
    let methods = fields.get("token_endpoint_auth_methods_supported").and_then(Value::as_array);
    let supports = |name| methods.into_iter().flatten().any(|method| method == name);
    if !supports("client_secret_post") {
        &[SecretMethod::Header]
    } else if supports("client_secret_basic") {
        &[SecretMethod::Header, SecretMethod::Body]
    } else {
        &[SecretMethod::Body]
    }
}

/// Removes a field that must hold 1 to `bytes_max` printable ASCII characters.
fn take_code(
    fields: &mut Map<String, Value>,
    name: &'static str,
    bytes_max: usize,
) -> Result<String, ResponseError> {
    let code = take_text(fields, name)?;
    let is_printable = code.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
    let is_valid = (1..=bytes_max).contains(&code.len()) && is_printable;
    if is_valid { Ok(code) } else { Err(ResponseError::Missing(name)) }
}

fn take_text(fields: &mut Map<String, Value>, name: &'static str) -> Result<String, ResponseError> {
    let Some(Value::String(text)) = fields.remove(name) else {
        return Err(ResponseError::Missing(name));
    };
    Ok(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn token_errors_never_quote_the_response() {
        for (status, body, expected) in [
            (401, r#"{"error":"invalid_client","error_description":"hunter2"}"#, "invalid_client"),
            (400, r#"{"error":"hunter2"}"#, "status 400"),
            (428, r#"{"error":"authorization_pending"}"#, "not been approved yet"),
            (302, r#"{"id_token":"hunter2"}"#, "status 302"),
            (200, "<html>hunter2", "valid 'id_token'"),
        ] {
            let error = Tokens::parse(status, body.as_bytes()).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn endpoints_must_use_tls() {
        let parse = |field: &str, value: Value| {
            let mut document = json!({
                "issuer": "https://id",
                "authorization_endpoint": "https://id/a",
                "token_endpoint": "https://id/t",
            });
            document[field] = value;
            Endpoints::parse(document.to_string().as_bytes(), "https://id")
        };
        for field in ["authorization_endpoint", "token_endpoint", "userinfo_endpoint"] {
            assert_eq!(parse(field, json!("http://id")), Err(DiscoveryError::Endpoint(field)));
        }
    }

    #[test]
    fn secret_goes_into_the_body_only_if_offered() {
        use SecretMethod::{Body, Header};

        for (offered, expected) in [
            (json!(null), &[Header][..]),
            (json!(["client_secret_basic"]), &[Header]),
            (json!(["client_secret_post"]), &[Body]),
            (json!(["client_secret_post", "client_secret_basic"]), &[Header, Body]),
        ] {
            let document = json!({
                "issuer": "https://id",
                "authorization_endpoint": "https://id/a",
                "token_endpoint": "https://id/t",
                "token_endpoint_auth_methods_supported": offered,
            });

            let endpoints = Endpoints::parse(document.to_string().as_bytes(), "https://id");
            assert_eq!(endpoints.unwrap().secret_methods, expected, "{offered}");
        }
    }

    #[test]
    fn device_codes_are_safe_to_print_and_to_wait_for() {
        let parse = |user_code: &str, url: &str| {
            let body = json!({
                "device_code": "d", "user_code": user_code, "verification_url": url, "interval": 0,
            });
            DeviceCodes::parse(200, body.to_string().as_bytes()).map(|codes| codes.interval_secs)
        };
        assert_eq!(parse("AB-CD", "https://id/device"), Ok(1));
        assert_eq!(parse("\u{1b}[2J", "https://id"), Err(ResponseError::Missing("user_code")));
        assert_eq!(parse("AB", "file:///x"), Err(ResponseError::Missing("verification_uri")));
    }
}
