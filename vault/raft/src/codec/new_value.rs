//! Encoding of new secrets and configs, and of their new versions.

use coffer_core::id::ObjectId;
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::fields::Form;
use coffer_core::secret::{VersionLabel, VersionLimit};
use coffer_core::state::command::{NewObject, NewVersion};
use coffer_core::time::Timestamp;
use coffer_proto::stored;

use super::CodecError;
use super::common::{decode_canary, decode_sealed, encode_sealed};
use super::exposure::{decode_fingerprints, encode_fingerprints};

pub(super) fn encode_new_object(object: &NewObject) -> stored::NewValue {
    stored::NewValue {
        id: object.id.to_string(),
        name: object.name.to_string(),
        labels: object.labels.as_map().clone(),
        limit: object.limit.setting(),
        sealed: Some(encode_sealed(&object.sealed)),
        is_template: object.is_template,
        fields: object.form.to_stored(),
        fingerprints: encode_fingerprints(object.form.fingerprints()),
        expiry: encode_expiry(object.expiry),
    }
}

pub(super) fn decode_new_object(value: stored::NewValue) -> Result<NewObject, CodecError> {
    Ok(NewObject {
        id: ObjectId::parse(&value.id)?,
        name: SecretName::parse(&value.name)?,
        labels: Labels::parse(value.labels)?,
        limit: VersionLimit::from_setting(value.limit)?,
        is_template: value.is_template,
        sealed: decode_sealed(value.sealed)?,
        form: decode_form(value.fields, &value.fingerprints)?,
        expiry: decode_expiry(value.expiry),
    })
}

pub(super) fn encode_new_version(version: &NewVersion) -> stored::NewVersion {
    stored::NewVersion {
        id: version.id.to_string(),
        number: version.number,
        sealed: Some(encode_sealed(&version.sealed)),
        activate: version.activate,
        canary: version.canary.into(),
        label: version.label.as_ref().map_or_else(String::new, VersionLabel::to_string),
        expected: version.expected,
        fields: version.form.to_stored(),
        fingerprints: encode_fingerprints(version.form.fingerprints()),
        expires: version.expires.map(Timestamp::nanos),
    }
}

pub(super) fn decode_new_version(version: stored::NewVersion) -> Result<NewVersion, CodecError> {
    let label = (!version.label.is_empty()).then(|| VersionLabel::parse(&version.label));
    Ok(NewVersion {
        id: ObjectId::parse(&version.id)?,
        number: version.number,
        sealed: decode_sealed(version.sealed)?,
        activate: version.activate,
        canary: decode_canary(version.canary)?,
        label: label.transpose()?,
        expected: version.expected,
        form: decode_form(version.fields, &version.fingerprints)?,
        expires: version.expires.map(Timestamp::from_nanos),
    })
}

pub(super) fn encode_expiry(change: ExpiryChange) -> Option<stored::ExpiryChange> {
    let ExpiryChange { date, max_age_secs, warn_secs } = change.non_empty()?;
    Some(stored::ExpiryChange { date: date.map(Timestamp::nanos), max_age_secs, warn_secs })
}

pub(super) fn decode_expiry(change: Option<stored::ExpiryChange>) -> ExpiryChange {
    let stored::ExpiryChange { date, max_age_secs, warn_secs } = change.unwrap_or_default();
    ExpiryChange { date: date.map(Timestamp::from_nanos), max_age_secs, warn_secs }
}

pub(super) fn decode_form(
    fields: Option<Vec<u8>>,
    fingerprints: &[u8],
) -> Result<Form, CodecError> {
    let form = Form::parse_stored(fields.as_deref())
        .ok_or(CodecError::Missing { field: "field digests" })?;
    Ok(form.with_fingerprints(decode_fingerprints(fingerprints)?))
}
