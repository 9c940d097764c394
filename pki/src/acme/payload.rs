//! Turns a signed URL and payload into the operation that the client requests.

use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{
    AccountKey, Binding, Jws, Object, Problem, ProblemKind, Sender, as_bytes, as_object, malformed,
    parse_object,
};
use crate::pem::decode_url;
use crate::workload::{NAMES_MAX, Name, Reason, Serial};

const CONTACTS_MAX: usize = 4;
/// The maximum length of a contact or an identifier.
const TEXT_BYTES_MAX: usize = 255;

/// A client's request. The IDs are taken from its URL and may not exist.
pub enum Operation<'a> {
    NewAccount {
        contacts: Vec<String>,
        is_lookup: bool,
        binding: Option<Binding>,
    },
    Account {
        id: &'a str,
        contacts: Option<Vec<String>>,
        deactivates: bool,
    },
    /// A key change, whose signature by the new key has been verified.
    ChangeKey {
        account: String,
        old: AccountKey,
        new: AccountKey,
    },
    Orders {
        account: &'a str,
    },
    NewOrder(NewOrder),
    Order(&'a str),
    Authorization {
        order: &'a str,
        position: u8,
        deactivates: bool,
    },
    Finalize {
        order: &'a str,
        csr: Vec<u8>,
    },
    Certificate {
        order: &'a str,
    },
    Revoke {
        certificate: Vec<u8>,
        reason: Reason,
    },
}

/// The contents of an order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewOrder {
    pub identifiers: Vec<Identifier>,
    pub not_after_secs: Option<u64>,
    pub profile: Option<String>,
    /// The certificate that this order renews; see [`parse_certificate_id`].
    pub replaces: Option<String>,
}

/// A name as the client spelled it. Clients compare the response with what they sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identifier {
    pub kind: String,
    pub value: String,
}

impl Identifier {
    /// Returns the name in normal form.
    pub fn name(&self) -> Result<Name, Problem> {
        let reject = |detail: String| Err(ProblemKind::RejectedIdentifier.with_detail(detail));
        match (self.kind.as_str(), Name::parse(&self.value)) {
            ("dns", Ok(name @ Name::Dns(_))) | ("ip", Ok(name @ Name::Ip(_))) => Ok(name),
            ("dns" | "ip", Ok(name)) => reject(format!("{name} is not of type {}", self.kind)),
            ("dns" | "ip", Err(error)) => reject(error.to_string()),
            _ => Err(ProblemKind::UnsupportedIdentifier.with_detail("expected the type dns or ip")),
        }
    }
}

impl<'a> Operation<'a> {
    /// Parses the verified payload of a request that was sent to `url`.
    pub fn parse(url: &'a str, payload: &[u8]) -> Result<Self, Problem> {
        // An empty payload is a "POST-as-GET" request (RFC 8555, section 6.3).
        let is_read = payload.is_empty();
        let body = parse_object("the payload", if is_read { b"{}" } else { payload })?;
        let body = Object(&body);
        let deactivates = body.member("status", Value::as_str)? == Some("deactivated");

        // No route has more than three segments, so any remainder can stay in a fourth.
        let segments: Vec<_> = path(url).unwrap_or_default().splitn(4, '/').collect();
        Ok(match segments[..] {
            ["new-account"] => parse_new_account(body)?,
            ["account", id] => Self::Account { id, contacts: parse_contacts(body)?, deactivates },
            ["key-change"] => parse_key_change(url, payload)?,
            ["new-order"] => Self::NewOrder(parse_order(body)?),
            ["orders" | "order" | "cert", _] if !is_read => {
                return Err(malformed("this resource is read-only: send an empty payload"));
            }
            ["orders", account] => Self::Orders { account },
            ["order", id] => Self::Order(id),
            ["cert", order] => Self::Certificate { order },
            ["authz", order, position] => {
                let position = position.parse().map_err(|_| Problem::not_found())?;
                Self::Authorization { order, position, deactivates }
            }
            ["finalize", order] => Self::Finalize { order, csr: body.required("csr", as_bytes)? },
            ["revoke-cert"] => parse_revocation(body)?,
            _ => return Err(Problem::not_found()),
        })
    }
}

/// Parses a certificate ID of RFC 9773 into its authority key identifier and serial number.
pub fn parse_certificate_id(text: &str) -> Option<(Vec<u8>, Serial)> {
    let (authority, serial) = text.split_once('.').filter(|_| text.len() <= TEXT_BYTES_MAX)?;
    Some((decode_url(authority)?, Serial::from_bytes(&decode_url(serial)?)?))
}

pub(super) fn account_id(url: &str) -> Result<String, Problem> {
    let id = path(url).and_then(|path| path.strip_prefix("account/"));
    id.map(str::to_owned).ok_or_else(|| malformed("expected the full URL of an account"))
}

fn path(url: &str) -> Option<&str> {
    url.strip_prefix("https://")?.split_once('/')?.1.strip_prefix("acme/")
}

/// Returns a string that is short and safe to print.
fn as_printable_string(value: &Value) -> Option<String> {
    let text = value.as_str().filter(|text| text.len() <= TEXT_BYTES_MAX)?;
    text.bytes().all(|byte| byte.is_ascii_graphic()).then(|| text.to_owned())
}

fn parse_new_account(body: Object<'_>) -> Result<Operation<'static>, Problem> {
    let binding = body.member("externalAccountBinding", |jws| Binding::parse(as_object(jws)?));
    Ok(Operation::NewAccount {
        contacts: parse_contacts(body)?.unwrap_or_default(),
        is_lookup: body.member("onlyReturnExisting", Value::as_bool)? == Some(true),
        binding: binding.map_err(|_| Problem::bad_binding())?,
    })
}

fn parse_contacts(body: Object<'_>) -> Result<Option<Vec<String>>, Problem> {
    let Some(contacts) = body.member("contact", Value::as_array)? else { return Ok(None) };
    let detail = format!("expected at most {CONTACTS_MAX} contacts like mailto:ops@example.com");
    let parse = |contact| match as_printable_string(contact) {
        Some(url) if !url.starts_with("mailto:") => {
            Err(ProblemKind::UnsupportedContact.with_detail(&detail))
        }
        Some(url) if url.contains('@') && contacts.len() <= CONTACTS_MAX => Ok(url),
        _ => Err(ProblemKind::InvalidContact.with_detail(&detail)),
    };
    contacts.iter().map(parse).collect::<Result<_, _>>().map(Some)
}

fn parse_key_change(url: &str, payload: &[u8]) -> Result<Operation<'static>, Problem> {
    let inner = Jws::parse(payload)?;
    let (Sender::Key(new), None) = (&inner.sender, &inner.nonce) else {
        return Err(malformed("the inner JWS must have the new key in 'jwk', and no nonce"));
    };
    let body = parse_object("the inner payload", inner.verify(new, url)?)?;
    Ok(Operation::ChangeKey {
        account: account_id(Object(&body).required("account", Value::as_str)?)?,
        old: AccountKey::parse(Object(&body).required("oldKey", as_object)?)?,
        new: new.clone(),
    })
}

fn parse_order(body: Object<'_>) -> Result<NewOrder, Problem> {
    let entries = body.required("identifiers", Value::as_array)?;
    if !(1..=NAMES_MAX).contains(&entries.len()) {
        return Err(malformed(format!("an order must have 1 to {NAMES_MAX} identifiers")));
    }
    if body.member("notBefore", Some)?.is_some() {
        return Err(malformed("'notBefore' is not supported: certificates are valid immediately"));
    }

    let identifiers = entries.iter().map(parse_identifier).collect::<Option<_>>().ok_or_else(|| {
        malformed(format!(
            "an identifier needs a 'type' and a 'value' of at most {TEXT_BYTES_MAX} ASCII characters"
        ))
    })?;

    Ok(NewOrder {
        identifiers,
        not_after_secs: body.member("notAfter", as_secs)?,
        profile: body.member("profile", as_printable_string)?,
        replaces: body.member("replaces", as_printable_string)?,
    })
}

fn parse_identifier(entry: &Value) -> Option<Identifier> {
    Some(Identifier {
        kind: as_printable_string(entry.get("type")?)?,
        value: as_printable_string(entry.get("value")?)?,
    })
}

/// Parses an RFC 3339 time into Unix seconds.
fn as_secs(time: &Value) -> Option<u64> {
    OffsetDateTime::parse(time.as_str()?, &Rfc3339).ok()?.unix_timestamp().try_into().ok()
}

fn parse_revocation(body: Object<'_>) -> Result<Operation<'static>, Problem> {
    let code = body.member("reason", Value::as_i64)?.unwrap_or(0);
    let reason = u8::try_from(code).ok().and_then(Reason::from_code).ok_or_else(|| {
        ProblemKind::BadRevocationReason.with_detail("the reason must be 0, 1, 3, 4 or 5")
    })?;
    Ok(Operation::Revoke { certificate: body.required("certificate", as_bytes)?, reason })
}
