//! An external CA, asked by CFSSL's protocol as Docker Swarm speaks it: what is asked, and whether the answer is a
//! certificate that this cluster would have issued itself.
//!
//! The CA takes the key out of the request, and the names from beside it. It is trusted to sign, not to be right.

use rcgen::IsCa;
use serde_json::{Value, json};
use x509_parser::extensions::GeneralName;

use crate::certificate::Certificate;
use crate::cross;
use crate::identity::{self, IdentityError};
use crate::key::SigningKey;
use crate::pem::{self, PemError};
use crate::profile::Role;
use crate::public::PublicKey;
use crate::renewal;

/// The largest answer that is read. Swarm's number.
pub const ANSWER_BYTES_MAX: usize = 256 * 1_024;

/// What a certificate must be good for when it comes. A CA may backdate it by less than we do, and it is due from an
/// hour after its first moment on.
const LEFT_MIN_SECS: u64 = 2 * 3_600;
/// Longer ones would never be renewed: ten years, as a root of ours.
const LEFT_MAX_SECS: u64 = 3_650 * 24 * 3_600;

const COMMON_NAME: &str = "CN";
/// Parts of a subject, and what the protocol calls them.
const NAMES: [(&str, &str); 6] = [
    ("2.5.4.3", COMMON_NAME),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
];

/// Whose certificate is asked for.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    /// The cluster's ID: the organization.
    pub cluster: &'a str,
    /// The node's ID: the common name.
    pub node: &'a str,
    pub role: Role,
}

/// An answer that brings no certificate for this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnswerError {
    #[error("the answer is not what CFSSL's protocol has: JSON with success and result")]
    Form,
    #[error("the CA refuses{}: its own log says why", .code.map_or_else(String::new, |code| format!(", with code {code}")))]
    Refused { code: Option<i64> },
    #[error("the certificate in the answer is no PEM")]
    Pem(#[source] PemError),
    #[error("expected one certificate in the answer, found {count}")]
    Count { count: usize },
    #[error("the certificate in the answer is not believed")]
    Certificate(#[source] IdentityError),
    #[error("the certificate in the answer is for another key")]
    Key,
    #[error("the certificate in the answer is for another cluster, node or role")]
    Subject,
    #[error("the certificate in the answer lacks a name that was asked for as a host")]
    Names,
    #[error(
        "the certificate in the answer holds for another {left_secs} s: {LEFT_MIN_SECS} s to {LEFT_MAX_SECS} s are taken"
    )]
    Lifetime { left_secs: u64 },
    #[error("the certificate in the answer begins so long ago that it is due for renewal")]
    Due,
}

/// What a CA is sent: JSON, with the request of the node, in PEM or DER, as that made it.
pub fn ask(wanted: &Wanted<'_>, request: &[u8]) -> String {
    let request = match std::str::from_utf8(request) {
        Ok(text) if text.starts_with("-----") => text.to_owned(),
        Ok(_) | Err(_) => pem::format("CERTIFICATE REQUEST", request),
    };
    json!({
        "hosts": wanted.role.names(wanted.node),
        "certificate_request": request,
        "subject": {
            "CN": wanted.node,
            "names": [{ "OU": wanted.role.ou(), "O": wanted.cluster }],
        },
        "profile": "",
        "crl_override": "",
        "label": "",
    })
    .to_string()
}

/// What a CA is sent so that its root vouches for another one, as Swarm does it: the other root's own request, and the mark
/// of an authority beside it. `None` for a subject that the protocol has no words for.
pub fn ask_cross(subject_pem: &str, subject_key: &SigningKey<'_>) -> Option<String> {
    let der = only(subject_pem).ok()?;
    let root = Certificate::read_authority(&der).ok()?;
    let mut subject = serde_json::Map::new();
    let mut names = serde_json::Map::new();
    for attribute in root.parsed.subject().iter_attributes() {
        let oid = attribute.attr_type().to_id_string();
        let (_, word) = NAMES.into_iter().find(|(known, _)| *known == oid)?;
        let text = Value::from(attribute.as_str().ok()?);
        let place = if word == COMMON_NAME { &mut subject } else { &mut names };
        place.insert(word.to_owned(), text);
    }
    subject.insert("names".to_owned(), json!([names]));
    let mut params = cross::params_like(&root)?;
    params.is_ca = IsCa::NoCa;
    params.key_usages.clear();
    let request = params.serialize_request(subject_key).ok()?.pem().ok()?;
    let authority = json!({ "id": "2.5.29.19", "critical": true, "value": "30030101ff" });
    let asked = json!({
        "hosts": [],
        "certificate_request": request,
        "subject": subject,
        "profile": "CA",
        "crl_override": "",
        "label": "",
        "extensions": [authority],
    });
    Some(asked.to_string())
}

/// Takes a cross certificate out of an answer if it is that root, signed by this one. Gives it as one PEM block.
pub fn take_cross(
    answer: &[u8],
    subject_pem: &str,
    issuer_pem: &str,
    now_secs: u64,
) -> Result<String, AnswerError> {
    let of_root = |error| AnswerError::Certificate(IdentityError::Root(error));
    let (cross_der, subject_der, issuer_der) =
        (certificate_in(answer)?, only(subject_pem)?, only(issuer_pem)?);
    let cross = Certificate::read_authority(&cross_der).map_err(of_root)?;
    let subject = Certificate::read_authority(&subject_der).map_err(of_root)?;
    let issuer = Certificate::read_authority(&issuer_der).map_err(of_root)?;
    if cross.key != subject.key {
        return Err(AnswerError::Key);
    }
    // Byte for byte, or nobody finds the way from one to the other.
    if cross.parsed.subject().as_raw() != subject.parsed.subject().as_raw() {
        return Err(AnswerError::Subject);
    }
    if !cross.names_issuer(&issuer) || !cross.is_signed_by(&issuer) {
        return Err(AnswerError::Certificate(IdentityError::Signature));
    }
    if cross.holds_at(now_secs).is_err() {
        return Err(AnswerError::Due);
    }
    Ok(pem::format(pem::CERTIFICATE, &cross_der))
}

fn only(pem: &str) -> Result<Vec<u8>, AnswerError> {
    let mut all = pem::pem_to_der(pem).map_err(AnswerError::Pem)?;
    match (all.pop(), all.len()) {
        (Some(only), 0) => Ok(only),
        (_, others) => Err(AnswerError::Count { count: others.saturating_add(1) }),
    }
}

/// Takes a certificate out of an answer if it is what was asked for, signed by this root, and would be believed by every
/// node. Gives it as one PEM block.
pub fn take(
    answer: &[u8],
    wanted: &Wanted<'_>,
    public: &PublicKey,
    root_pem: &str,
    now_secs: u64,
) -> Result<String, AnswerError> {
    let der = certificate_in(answer)?;
    let claim =
        identity::verify_chain(&[&der], root_pem, now_secs).map_err(AnswerError::Certificate)?;
    if claim.key != public.digest() {
        return Err(AnswerError::Key);
    }
    if (claim.cluster.as_str(), claim.node.as_str()) != (wanted.cluster, wanted.node)
        || claim.role != wanted.role
    {
        return Err(AnswerError::Subject);
    }
    if !has_names(&der, &wanted.role.names(wanted.node)) {
        return Err(AnswerError::Names);
    }
    let left_secs = claim.not_after_secs.saturating_sub(now_secs);
    if !(LEFT_MIN_SECS..=LEFT_MAX_SECS).contains(&left_secs) {
        return Err(AnswerError::Lifetime { left_secs });
    }
    if renewal::due(&claim, 0) <= now_secs {
        return Err(AnswerError::Due);
    }
    Ok(pem::format(pem::CERTIFICATE, &der))
}

/// The one certificate of an answer, in DER.
fn certificate_in(answer: &[u8]) -> Result<Vec<u8>, AnswerError> {
    let answer: Value = serde_json::from_slice(answer).map_err(|_| AnswerError::Form)?;
    match answer.get("success").and_then(Value::as_bool) {
        Some(true) => {}
        Some(false) => {
            let code = answer.pointer("/errors/0/code").and_then(Value::as_i64);
            return Err(AnswerError::Refused { code });
        }
        None => return Err(AnswerError::Form),
    }
    let certificate = answer.pointer("/result/certificate").and_then(Value::as_str);
    only(certificate.ok_or(AnswerError::Form)?)
}

/// Whether others can reach the node by all of these: a certificate may have fewer names and still be believed.
fn has_names(der: &[u8], expected: &[&str]) -> bool {
    let Ok(leaf) = Certificate::read(der) else { return false };
    let Ok(Some(names)) = leaf.parsed.subject_alternative_name() else { return false };
    let names = &names.value.general_names;
    expected.iter().all(|name| names.contains(&GeneralName::DNSName(name)))
}

#[cfg(test)]
mod tests;
