//! DER encoding of the parts of certificates, requests and revocation lists (RFC 5280).
//!
//! rcgen cannot be used here. It re-encodes an issuer's name and drops repeated attributes, so
//! nothing that it issued under `DC=corp, DC=example` would verify.

use yasna::models::{GeneralizedTime, ObjectIdentifier, UTCTime};
use yasna::{Tag, construct_der};

use super::name::octets;
use super::{Name, Reason, Serial, Usage};
use crate::profile::to_datetime;

/// One encoded value.
pub(super) type Der = Vec<u8>;

pub(super) const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
pub(super) const ORGANIZATION: &[u64] = &[2, 5, 4, 10];
pub(super) const NAME_CONSTRAINTS: &[u64] = &[2, 5, 29, 30];
pub(super) const EXTENDED_KEY_USAGE: &[u64] = &[2, 5, 29, 37];
const SUBJECT_KEY_ID: &[u64] = &[2, 5, 29, 14];
const KEY_USAGE: &[u64] = &[2, 5, 29, 15];
const ALTERNATIVE_NAMES: &[u64] = &[2, 5, 29, 17];
const BASIC_CONSTRAINTS: &[u64] = &[2, 5, 29, 19];
const CRL_NUMBER: &[u64] = &[2, 5, 29, 20];
const CRL_REASON: &[u64] = &[2, 5, 29, 21];
const AUTHORITY_KEY_ID: &[u64] = &[2, 5, 29, 35];
const SERVER_AUTH: &[u64] = &[1, 3, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u64] = &[1, 3, 6, 1, 5, 5, 7, 3, 2];
const EXTENSION_REQUEST: &[u64] = &[1, 2, 840, 113_549, 1, 9, 14];

const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_CERT_SIGN: u8 = 0x04;
const CRL_SIGN: u8 = 0x02;

pub(super) fn sequence(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Der {
    construct_der(|writer| {
        writer.write_sequence(|writer| {
            parts.into_iter().for_each(|part| writer.next().write_der(part.as_ref()));
        });
    })
}

/// Wraps `content` in a constructed, context-specific tag.
pub(super) fn tagged(tag: u64, content: &[u8]) -> Der {
    construct_der(|writer| {
        writer.write_tagged(Tag::context(tag), |writer| writer.write_der(content));
    })
}

pub(super) fn integer(value: u64) -> Der {
    yasna::encode_der(&value)
}

pub(super) fn serial(serial: Serial) -> Der {
    construct_der(|writer| writer.write_bigint_bytes(serial.bytes(), true))
}

pub(super) fn time(secs: u64) -> Der {
    let time = to_datetime(secs);
    match UTCTime::from_datetime_opt(time) {
        Some(before_2050) => yasna::encode_der(&before_2050),
        None => yasna::encode_der(&GeneralizedTime::from_datetime(time)),
    }
}

pub(super) fn distinguished_name(attributes: &[(&[u64], &str)]) -> Der {
    sequence(attributes.iter().map(|(kind, value)| {
        set(&sequence([oid(kind), construct_der(|writer| writer.write_utf8_string(value))]))
    }))
}

/// Encodes the outer structure of a certificate, request or revocation list.
pub(super) fn signed(content: &[u8], algorithm: &[u8], signature: &[u8]) -> Der {
    sequence([content, algorithm, &bits(signature, signature.len().saturating_mul(8))])
}

/// Encodes the signed part of a PKCS #10 request.
pub(super) fn request(subject: &[u8], key: &[u8], extensions: &[Der]) -> Der {
    let attributes = match extensions {
        [] => Der::new(),
        _ => sequence([oid(EXTENSION_REQUEST), set(&sequence(extensions))]),
    };
    sequence([&integer(0), subject, key, &tagged(0, &attributes)])
}

pub(super) fn extension(id: &[u64], is_critical: bool, value: &[u8]) -> Der {
    let critical = if is_critical { yasna::encode_der(&true) } else { Der::new() };
    sequence([oid(id), critical, construct_der(|writer| writer.write_bytes(value))])
}

/// Returns the extensions that make a certificate a CA.
pub(super) fn ca_extensions(path_length: Option<u32>) -> Vec<Der> {
    let path_length = path_length.map_or_default(|length| integer(length.into()));
    vec![
        extension(BASIC_CONSTRAINTS, true, &sequence([yasna::encode_der(&true), path_length])),
        extension(KEY_USAGE, true, &bits(&[KEY_CERT_SIGN | CRL_SIGN], 7)),
    ]
}

/// Returns the extensions that restrict a certificate to TLS authentication.
pub(super) fn leaf_extensions(usage: Usage) -> Vec<Der> {
    let purposes = [(Usage::Server, SERVER_AUTH), (Usage::Client, CLIENT_AUTH)].into_iter();
    let purposes = purposes.filter(|(purpose, _)| usage.includes(*purpose)).map(|(_, id)| oid(id));
    vec![
        extension(BASIC_CONSTRAINTS, true, &sequence(None::<Der>)),
        extension(KEY_USAGE, true, &bits(&[DIGITAL_SIGNATURE], 1)),
        extension(EXTENDED_KEY_USAGE, false, &sequence(purposes)),
    ]
}

pub(super) fn alternative_names(names: &[Name], uri: Option<&str>, is_critical: bool) -> Der {
    let names = names.iter().map(|name| match name {
        Name::Dns(name) => tagged_bytes(2, name.as_str().as_bytes()),
        Name::Ip(address) => tagged_bytes(7, &octets(*address)),
    });
    let uri = uri.map(|uri| tagged_bytes(6, uri.as_bytes()));
    extension(ALTERNATIVE_NAMES, is_critical, &sequence(names.chain(uri)))
}

pub(super) fn subject_key_id(id: &[u8]) -> Der {
    extension(SUBJECT_KEY_ID, false, &construct_der(|writer| writer.write_bytes(id)))
}

pub(super) fn authority_key_id(id: &[u8]) -> Der {
    extension(AUTHORITY_KEY_ID, false, &sequence([tagged_bytes(0, id)]))
}

pub(super) fn crl_number(number: u64) -> Der {
    extension(CRL_NUMBER, false, &integer(number))
}

pub(super) fn crl_entry(revoked: Serial, revoked_secs: u64, reason: Reason) -> Der {
    // RFC 5280 omits the extension if the reason is unspecified.
    let extensions = (reason != Reason::Unspecified).then(|| {
        let code = construct_der(|writer| writer.write_enum(reason.code().into()));
        sequence([extension(CRL_REASON, false, &code)])
    });
    sequence([serial(revoked), time(revoked_secs), extensions.unwrap_or_default()])
}

fn oid(arcs: &[u64]) -> Der {
    yasna::encode_der(&ObjectIdentifier::from_slice(arcs))
}

fn set(member: &[u8]) -> Der {
    construct_der(|writer| writer.write_set_of(|writer| writer.next().write_der(member)))
}

fn bits(bytes: &[u8], count: usize) -> Der {
    construct_der(|writer| writer.write_bitvec_bytes(bytes, count))
}

fn tagged_bytes(tag: u64, bytes: &[u8]) -> Der {
    construct_der(|writer| {
        writer.write_tagged_implicit(Tag::context(tag), |writer| writer.write_bytes(bytes));
    })
}
