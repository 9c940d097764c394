//! Parses and verifies the requests of ACME clients (RFC 8555). `coffer_core::acme` decides what
//! they may do.

mod account_key;
mod jws;
mod nonce;
mod payload;
mod problem;

use serde_json::{Map, Value};

pub use account_key::{AccountKey, Algorithm};
pub use jws::{Binding, Jws, REQUEST_BYTES_MAX, Sender};
pub use nonce::Nonce;
pub use payload::{Identifier, NewOrder, Operation, parse_certificate_id};
pub use problem::{Problem, ProblemKind};

use crate::jwt::json;
use crate::pem::decode_url;

/// A JSON object. Unknown members are ignored.
#[derive(Clone, Copy)]
struct Object<'a>(&'a Map<String, Value>);

impl<'a> Object<'a> {
    /// Returns a member. `null` and `""` count as absent, because Go clients send them for unset
    /// fields.
    fn member<T>(
        self,
        name: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let value = self.0.get(name).filter(|value| !value.is_null() && *value != "");
        let invalid = || malformed(format!("'{name}' has the wrong type or encoding"));
        value.map(|value| convert(value).ok_or_else(invalid)).transpose()
    }

    fn required<T>(
        self,
        name: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<T, Problem> {
        self.member(name, convert)?.ok_or_else(|| malformed(format!("'{name}' is missing")))
    }
}

fn as_object(value: &Value) -> Option<Object<'_>> {
    value.as_object().map(Object)
}

fn as_bytes(value: &Value) -> Option<Vec<u8>> {
    decode_url(value.as_str()?)
}

fn parse_object(description: &str, bytes: &[u8]) -> Result<Map<String, Value>, Problem> {
    json::parse_object(bytes).ok_or_else(|| {
        malformed(format!("{description} must be a JSON object without duplicate keys"))
    })
}

fn malformed(detail: impl Into<String>) -> Problem {
    ProblemKind::Malformed.with_detail(detail)
}

#[cfg(test)]
mod tests;
