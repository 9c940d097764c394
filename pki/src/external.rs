//! The CFSSL protocol for external CAs, as used by Docker Swarm. This module builds signing
//! requests, and checks that each response holds a certificate that the cluster would have issued
//! itself.
//!
//! The CA takes the key from the CSR and the names from the surrounding JSON. We trust it to sign,
//! but still validate everything it returns.

use rcgen::IsCa;
use serde_json::{Value, json};
use x509_parser::extensions::GeneralName;

use crate::certificate::{Certificate, ValidityError};
use crate::cross;
use crate::identity::{self, IdentityError};
use crate::key::SigningKey;
use crate::pem::{self, PemError};
use crate::profile::Role;
use crate::public::PublicKey;
use crate::renewal;

/// The maximum response size, which matches Swarm's limit.
pub const RESPONSE_BYTES_MAX: usize = 256 * 1_024;

/// The minimum remaining validity of a new certificate. We assume that certificates are backdated
/// by an hour. An external CA may backdate less, so the certificate needs this margin to be renewed
/// in time.
const LEFT_MIN_SECS: u64 = 2 * 3_600;
/// The maximum remaining validity, ten years like our own roots. A longer-lived certificate would
/// never be renewed.
const LEFT_MAX_SECS: u64 = 3_650 * 24 * 3_600;

const COMMON_NAME: &str = "CN";
/// Subject attribute OIDs and their names in the CFSSL protocol.
const NAMES: [(&str, &str); 6] = [
    ("2.5.4.3", COMMON_NAME),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
];

/// The identity to request a certificate for.
#[derive(Clone, Copy)]
pub struct RequestedIdentity<'a> {
    /// The cluster ID, used as the organization.
    pub cluster: &'a str,
    /// The node ID, used as the common name.
    pub node: &'a str,
    pub role: Role,
}

/// The reason that an external CA's response was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaResponseError {
    #[error("invalid CFSSL response: expected JSON with 'success' and 'result' fields")]
    Form,
    #[error("the CA rejected the request{}: check the CA's log", .code.map_or_else(String::new, |code| format!(" with code {code}")))]
    Refused { code: Option<i64> },
    #[error("the returned certificate is not valid PEM")]
    Pem(#[source] PemError),
    #[error("expected one certificate in the response, found {count}")]
    Count { count: usize },
    #[error("the returned certificate is not trusted")]
    Certificate(#[source] IdentityError),
    #[error("the returned certificate is for another key")]
    Key,
    #[error("the returned certificate is for another cluster, node or role")]
    Subject,
    #[error("the returned certificate is missing a requested host name")]
    Names,
    #[error(
        "the returned certificate expires in {left_secs} s: expected between {LEFT_MIN_SECS} s \
         and {LEFT_MAX_SECS} s"
    )]
    Lifetime { left_secs: u64 },
    #[error("the returned certificate is backdated so far that it is already due for renewal")]
    Due,
}

/// Builds the JSON signing request around the node's CSR, which may be PEM or DER.
pub fn build_sign_request(requested: &RequestedIdentity<'_>, request: &[u8]) -> String {
    let request = match std::str::from_utf8(request) {
        Ok(text) if text.starts_with("-----") => text.to_owned(),
        Ok(_) | Err(_) => pem::format("CERTIFICATE REQUEST", request),
    };
    json!({
        "hosts": requested.role.names(requested.node),
        "certificate_request": request,
        "subject": {
            "CN": requested.node,
            "names": [{ "OU": requested.role.ou(), "O": requested.cluster }],
        },
        "profile": "",
        "crl_override": "",
        "label": "",
    })
    .to_string()
}

/// Builds a request for the CA to cross-sign another root. As in Swarm, it contains that root's CSR
/// and a separate CA extension. Returns `None` if the root is invalid, the protocol cannot express
/// its subject, or the CSR cannot be signed.
pub fn build_cross_sign_request(subject_pem: &str, subject_key: &SigningKey<'_>) -> Option<String> {
    let der = single_der(subject_pem).ok()?;
    let root = Certificate::read_authority(&der).ok()?;

    // CFSSL has the common name directly in the subject, and all other attributes in `names`.
    let mut subject = serde_json::Map::new();
    let mut names = serde_json::Map::new();
    for attribute in root.parsed.subject().iter_attributes() {
        let oid = attribute.attr_type().to_id_string();
        let (_, field) = NAMES.into_iter().find(|(known_oid, _)| *known_oid == oid)?;
        let text = Value::from(attribute.as_str().ok()?);
        let target = if field == COMMON_NAME { &mut subject } else { &mut names };
        target.insert(field.to_owned(), text);
    }
    subject.insert("names".to_owned(), json!([names]));

    // The CA extension is sent in the JSON below, so the CSR asks for neither it nor key usages.
    let mut params = cross::params_from_root(&root)?;
    params.is_ca = IsCa::NoCa;
    params.key_usages.clear();
    let csr_pem = params.serialize_request(subject_key).ok()?.pem().ok()?;

    // Basic constraints with CA:TRUE, as hex-encoded DER.
    let ca_extension = json!({ "id": "2.5.29.19", "critical": true, "value": "30030101ff" });
    let body = json!({
        "hosts": [],
        "certificate_request": csr_pem,
        "subject": subject,
        "profile": "CA",
        "crl_override": "",
        "label": "",
        "extensions": [ca_extension],
    });
    Some(body.to_string())
}

/// Extracts the cross certificate from a response as one PEM block, after checking that it matches
/// `subject_pem` and was signed by `issuer_pem`.
pub fn parse_cross_response(
    response: &[u8],
    subject_pem: &str,
    issuer_pem: &str,
    now_secs: u64,
) -> Result<String, CaResponseError> {
    let root_error = |error| CaResponseError::Certificate(IdentityError::Root(error));
    let cross_der = extract_certificate(response)?;
    let subject_der = single_der(subject_pem)?;
    let issuer_der = single_der(issuer_pem)?;
    let cross = Certificate::read_authority(&cross_der).map_err(root_error)?;
    let subject = Certificate::read_authority(&subject_der).map_err(root_error)?;
    let issuer = Certificate::read_authority(&issuer_der).map_err(root_error)?;

    if cross.key != subject.key {
        return Err(CaResponseError::Key);
    }
    // The subject must match byte for byte, or verifiers cannot build the chain.
    if !cross.has_same_subject(&subject) {
        return Err(CaResponseError::Subject);
    }

    if !cross.names_issuer(&issuer) || !cross.is_signed_by(&issuer) {
        return Err(CaResponseError::Certificate(IdentityError::Signature));
    }
    cross.check_validity(now_secs).map_err(|error| {
        CaResponseError::Certificate(match error {
            ValidityError::Early { secs } => IdentityError::NotYetValid { secs },
            ValidityError::Late { secs } => IdentityError::Expired { secs },
        })
    })?;

    Ok(pem::format(pem::CERTIFICATE, &cross_der))
}

fn single_der(pem: &str) -> Result<Vec<u8>, CaResponseError> {
    let mut blocks = pem::pem_to_der(pem).map_err(CaResponseError::Pem)?;
    let count = blocks.len();
    if count == 1 { Ok(blocks.remove(0)) } else { Err(CaResponseError::Count { count }) }
}

/// Extracts the certificate from a response as one PEM block, after checking that it matches the
/// request, was signed by this root, and would be trusted by every node.
pub fn parse_response(
    response: &[u8],
    requested: &RequestedIdentity<'_>,
    public_key: &PublicKey,
    root_pem: &str,
    now_secs: u64,
) -> Result<String, CaResponseError> {
    let der = extract_certificate(response)?;
    let claim = identity::verify_chain(&[&der], root_pem, now_secs)
        .map_err(CaResponseError::Certificate)?;

    if claim.key != public_key.digest() {
        return Err(CaResponseError::Key);
    }
    let RequestedIdentity { cluster, node, role } = *requested;
    if claim.cluster != cluster || claim.node != node || claim.role != role {
        return Err(CaResponseError::Subject);
    }
    if !has_names(&der, &role.names(node)) {
        return Err(CaResponseError::Names);
    }

    let left_secs = claim.not_after_secs.saturating_sub(now_secs);
    if !(LEFT_MIN_SECS..=LEFT_MAX_SECS).contains(&left_secs) {
        return Err(CaResponseError::Lifetime { left_secs });
    }

    // Reject a certificate that the node might renew at once. The renewal time depends on a random
    // number, and 0 gives the earliest one.
    let earliest_renewal_secs = renewal::due_secs(&claim, 0, now_secs);
    if earliest_renewal_secs <= now_secs {
        return Err(CaResponseError::Due);
    }

    Ok(pem::format(pem::CERTIFICATE, &der))
}

/// Returns the only certificate in a response, as DER.
fn extract_certificate(response: &[u8]) -> Result<Vec<u8>, CaResponseError> {
    let response: Value = serde_json::from_slice(response).map_err(|_| CaResponseError::Form)?;
    match response.get("success").and_then(Value::as_bool) {
        Some(true) => {}
        Some(false) => {
            let code = response.pointer("/errors/0/code").and_then(Value::as_i64);
            return Err(CaResponseError::Refused { code });
        }
        None => return Err(CaResponseError::Form),
    }
    let certificate = response.pointer("/result/certificate").and_then(Value::as_str);
    single_der(certificate.ok_or(CaResponseError::Form)?)
}

/// Returns whether the certificate has all the names that peers use to reach the node. This needs a
/// separate check, because chain verification accepts a certificate with only some of them.
fn has_names(der: &[u8], expected: &[&str]) -> bool {
    let Ok(leaf) = Certificate::read(der) else { return false };
    let Ok(Some(names)) = leaf.parsed.subject_alternative_name() else { return false };
    let names = &names.value.general_names;
    expected.iter().all(|name| names.contains(&GeneralName::DNSName(name)))
}

#[cfg(test)]
mod tests;
