//! Converts certificate grants to and from messages and Docker's JSON.

use coffer_core::service::{
    CertificateAddress, CertificateGrant, KeyType, Keyword, Per, Signal, Usage,
};
use coffer_proto::spec;
use serde_json::Value;

use crate::fields::omit_empty;
use crate::message_error::{MessageError, decode_keyword};
use crate::request_json::{JsonObject, RequestJsonError, invalid_request};

const FIELDS: &[&str] = &[
    "Profile",
    "Target",
    "DNS",
    "IP",
    "Use",
    "TTLSeconds",
    "Key",
    "Per",
    "UID",
    "GID",
    "Mode",
    "Signal",
    "Exec",
];

pub(crate) fn to_message(grant: &CertificateGrant) -> spec::CertificateGrant {
    spec::CertificateGrant {
        profile: grant.profile.clone(),
        target: grant.target.clone(),
        dns: grant.dns.clone(),
        addresses: grant.addresses.iter().map(ToString::to_string).collect(),
        usage: grant.usage.map(Keyword::number),
        ttl_secs: grant.ttl_secs,
        key_type: grant.key_type.number(),
        per: grant.per.number(),
        uid: grant.uid,
        gid: grant.gid,
        key_mode: grant.key_mode,
        signal: grant.signal.map(|signal| signal.number().into()),
        exec: grant.exec.clone(),
    }
}

pub(crate) fn from_message(
    grant: spec::CertificateGrant,
) -> Result<CertificateGrant, MessageError> {
    let addresses = grant.addresses.iter().map(|text| CertificateAddress::parse(text));
    let usage = grant.usage.map(|number| decode_keyword("a certificate's use", number));
    Ok(CertificateGrant {
        profile: grant.profile,
        target: grant.target,
        dns: grant.dns,
        addresses: addresses.collect::<Result<_, _>>()?,
        usage: usage.transpose()?,
        ttl_secs: grant.ttl_secs,
        key_type: decode_keyword("a certificate's key type", grant.key_type)?,
        per: decode_keyword("a certificate's scope", grant.per)?,
        uid: grant.uid,
        gid: grant.gid,
        key_mode: grant.key_mode,
        signal: grant.signal.map(crate::message::decode_signal).transpose()?,
        exec: grant.exec,
    })
}

pub(crate) fn to_json(grant: &CertificateGrant) -> Value {
    omit_empty(vec![
        ("Profile", grant.profile.as_str().into()),
        ("Target", grant.target.as_str().into()),
        ("DNS", grant.dns.clone().into()),
        ("IP", grant.addresses.iter().map(ToString::to_string).collect()),
        ("Use", grant.usage.map(Keyword::word).into()),
        ("TTLSeconds", grant.ttl_secs.into()),
        ("Key", grant.key_type.word().into()),
        ("Per", grant.per.word().into()),
        ("UID", grant.uid.map(|id| id.to_string()).into()),
        ("GID", grant.gid.map(|id| id.to_string()).into()),
        ("Mode", grant.key_mode.into()),
        ("Signal", grant.signal.map(|signal| signal.to_string()).into()),
        ("Exec", grant.exec.clone().into()),
    ])
}

/// Parses a container spec's certificates. If the field is absent, the service keeps those that it
/// had `before`.
pub(crate) fn read(
    container: JsonObject<'_>,
    before: &[CertificateGrant],
) -> Result<Vec<CertificateGrant>, RequestJsonError> {
    if !container.has("Certificates") {
        return Ok(before.to_vec());
    }
    container.objects("Certificates")?.into_iter().map(from_json).collect()
}

/// Parses one entry of `Certificates`. An absent field gets its default.
fn from_json(json: JsonObject<'_>) -> Result<CertificateGrant, RequestJsonError> {
    json.reject_unknown_fields(FIELDS)?;

    let default = CertificateGrant::new(&json.text("Target")?);
    let addresses = json.texts("IP")?.into_iter().map(|text| CertificateAddress::parse(&text));
    let key_mode = json.number("Mode")?.map_or(Ok(default.key_mode), u32::try_from);
    let profile = parse_field(json, "Profile", |text| Some(text.to_ascii_lowercase()))?;

    Ok(CertificateGrant {
        profile: profile.unwrap_or(default.profile),
        target: default.target,
        dns: json.texts("DNS")?,
        addresses: addresses.collect::<Result<_, _>>().map_err(invalid_request)?,
        usage: parse_field(json, "Use", Usage::parse)?,
        ttl_secs: json.number("TTLSeconds")?,
        key_type: parse_field(json, "Key", KeyType::parse)?.unwrap_or_default(),
        per: parse_field(json, "Per", Per::parse_word)?.unwrap_or_default(),
        uid: parse_field(json, "UID", |text| text.parse().ok())?,
        gid: parse_field(json, "GID", |text| text.parse().ok())?,
        key_mode: key_mode.map_err(|_| invalid_request("invalid file mode"))?,
        signal: parse_field(json, "Signal", |text| Signal::parse(text).ok())?,
        exec: parse_field(json, "Exec", |text| Some(text.to_owned()))?,
    })
}

fn parse_field<T>(
    json: JsonObject<'_>,
    name: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<Option<T>, RequestJsonError> {
    crate::docker::parse_field(json, name, |text| {
        parse(text).ok_or_else(|| format!("invalid {name} in Certificates"))
    })
}
