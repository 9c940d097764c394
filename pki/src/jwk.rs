//! Reads public keys in JSON (RFC 7517), for ACME accounts and for the issuers of JWTs. Each caller
//! decides which types and sizes it accepts.

use serde_json::{Map, Value};

use crate::pem::decode_url;

/// The numbers of a public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Jwk {
    /// The modulus and the exponent, without leading zeros.
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    P256 {
        x: [u8; 32],
        y: [u8; 32],
    },
    P384 {
        x: [u8; 48],
        y: [u8; 48],
    },
    Ed25519 {
        x: [u8; 32],
    },
}

/// Whether base64 padding is accepted. The RFC forbids it, but some issuers add it.
#[derive(Clone, Copy)]
pub(crate) enum Padding {
    Rejected,
    Ignored,
}

impl Jwk {
    /// Returns `None` for a malformed key, a private key, or an unsupported type of key.
    pub(crate) fn parse(members: &Map<String, Value>, padding: Padding) -> Option<Self> {
        let text = |name| members.get(name).and_then(Value::as_str);
        let bytes = |name| match padding {
            Padding::Rejected => decode_url(text(name)?),
            Padding::Ignored => decode_url(text(name)?.trim_end_matches('=')),
        };
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect());

        let key = match (text("kty")?, text("crv")) {
            ("RSA", _) => Self::Rsa { n: number("n")?, e: number("e")? },
            ("EC", Some("P-256")) => {
                Self::P256 { x: to_array(bytes("x"))?, y: to_array(bytes("y"))? }
            }
            ("EC", Some("P-384")) => {
                Self::P384 { x: to_array(bytes("x"))?, y: to_array(bytes("y"))? }
            }
            ("OKP", Some("Ed25519")) => Self::Ed25519 { x: to_array(bytes("x"))? },
            _ => return None,
        };
        (!members.contains_key("d")).then_some(key)
    }
}

/// Encodes a point on a curve in uncompressed form (SEC 1).
pub(crate) fn uncompressed_point(x: &[u8], y: &[u8]) -> Vec<u8> {
    [&[4], x, y].concat()
}

fn to_array<const LENGTH: usize>(bytes: Option<Vec<u8>>) -> Option<[u8; LENGTH]> {
    bytes?.try_into().ok()
}
