//! Builds the JSON objects that `--field` and `--field-rm` send.

use coffer_core::secret::fields::{self, FieldName};

use super::SecretError;
use crate::plaintext::Plaintext;

/// Replaces each value with an object that holds it in `field`, if a field is given.
pub(super) fn wrap(
    values: &mut [(String, Plaintext)],
    field: Option<&FieldName>,
) -> Result<(), SecretError> {
    let Some(field) = field else { return Ok(()) };
    for (_, value) in values {
        let text = str::from_utf8(value.expose()).map_err(|_| SecretError::BinaryField)?;
        *value = fields::build_patch(Some((field, text)), &[]).into();
    }
    Ok(())
}

/// Returns a merge patch that removes these fields.
pub(super) fn removal_patch(removed: &[FieldName]) -> Plaintext {
    fields::build_patch(None, removed).into()
}
