//! Changes some fields of a JSON object. The other fields never leave the manager, so the caller
//! needs only the permission to write.

use coffer_core::access::{RequiredPermission, Verb};
use coffer_core::id::RequestId;
use coffer_core::keys::seal::Plaintext;
use coffer_core::secret::fields::{self, FieldsError};
use coffer_core::secret::{Class, Secret, VersionLabel, VersionRef};
use coffer_core::state::command::Refusal;

use super::{NextVersion, Readers};
use crate::manager::{AccessError, CallError, Changed, Manager, RequestContext, SEAL_ATTEMPTS};

impl Manager {
    /// Adds a version by applying a merge patch to the current one. If another change comes first,
    /// the patch is applied again on top of it, unless the caller expected a particular version.
    pub async fn patch_secret(
        &self,
        mut context: RequestContext,
        class: Class,
        patch: &NextVersion,
        readers: Readers,
        label: Option<VersionLabel>,
    ) -> Result<Changed, AccessError> {
        for _ in 0..SEAL_ATTEMPTS {
            let state = self.read().await?.state;
            let permissions = self.permissions(&state, &context);
            let object = permissions.find_secret(&state, class, &patch.reference)?;
            let required = RequiredPermission::new(Verb::Write, class, object.name.shared());
            permissions.require(&required)?;
            if patch.expected.is_none() {
                state.check_unconditional_write(class, object)?;
            }

            // The write is always conditional, or it could undo a concurrent change to a field.
            let next = NextVersion {
                reference: object.id.to_string(),
                value: self.apply_patch(class, object, &patch.value)?,
                is_object: true,
                expires: patch.expires,
                expected: Some(patch.expected.unwrap_or(object.meta.version_index)),
            };

            let rotation =
                self.rotate_secrets(context.clone(), class, vec![next], readers, label.clone());
            match rotation.await {
                Err(CallError::Refused(Refusal::OutOfSequence)) if patch.expected.is_none() => {}
                other => return Ok(other?),
            }

            // The conflict is remembered under the request's ID, so the next attempt needs another.
            // A client's retry derives the same IDs, and finds the outcome of the last one.
            context.request = context.request.map(next_request_id);
        }

        Err(Refusal::NumberTaken.into())
    }

    /// Returns an object's current value with a merge patch applied. It does not check permissions.
    pub fn apply_patch(
        &self,
        class: Class,
        object: &Secret,
        patch: &Plaintext,
    ) -> Result<Plaintext, AccessError> {
        let Some(current) = object.current_version() else {
            let name = object.name.clone();
            let version = VersionRef::Label(VersionLabel::current());
            let refusal = Refusal::NoVersion { kind: class.into(), name, version };
            return Err(refusal.into());
        };
        self.refuse_deleted(object)?;
        if !current.form.is_object() {
            return Err(CallError::from(FieldsError::Raw).into());
        }
        let before =
            Plaintext::new(self.open_version(class, object.id, current)?.expose().to_vec());
        let merged = fields::merge(&before, patch).and_then(|merged| Ok(merged.checked(class)?));
        Ok(merged.map_err(CallError::from)?)
    }
}

fn next_request_id(RequestId(bytes): RequestId) -> RequestId {
    RequestId(u128::from_le_bytes(bytes).wrapping_add(1).to_le_bytes())
}
