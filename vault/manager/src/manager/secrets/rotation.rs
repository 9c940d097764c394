//! Changes rotation schedules, and generates the values of their rounds.

use coffer_core::keys::seal::Plaintext;
use coffer_core::secret::rotation::{RotationAction, RotationChange, Schedule};
use coffer_core::secret::{Class, Secret, password};
use coffer_core::state::State;
use coffer_core::state::command::{Action, SecretAction};
use coffer_os::entropy;

use super::{NextVersion, Readers};
use crate::manager::{AccessError, CallError, Changed, Manager, RequestContext};

impl Manager {
    /// Sets or removes a secret's schedule, or starts or cancels a round.
    pub async fn change_rotation(
        &self,
        context: RequestContext,
        reference: &str,
        change: RotationChange,
    ) -> Result<Changed, CallError> {
        let id = self.find_secret(&context, Class::Secret, reference).await?;
        let action = SecretAction::Rotation(Box::new(RotationAction::Change(id, change)));
        self.change(context, vec![id], Action::Secret(action)).await
    }

    /// Generates and seals the next version of a scheduled secret, and returns the action that adds
    /// it.
    pub(crate) fn generate_version(
        &self,
        state: &State,
        secret: &Secret,
        schedule: &Schedule,
    ) -> Result<RotationAction, AccessError> {
        let mut value = Plaintext::new(
            password::generate(schedule.length, |buffer| entropy::fill(buffer)).to_vec(),
        );

        // If the secret is a JSON object, the password goes into a copy of its current fields.
        let object_version = secret.current_version().filter(|current| current.form.is_object());
        let mut has_other_user = false;
        if let Some(version) = object_version {
            let opened = self.open_version(Class::Secret, secret.id, version)?;
            let fields = Plaintext::new(opened.expose().to_vec());
            has_other_user = schedule.has_other_user(&fields);
            value = schedule.next_object(&fields, &value).map_err(CallError::from)?;
        }

        let next = NextVersion {
            reference: secret.id.to_string(),
            value,
            is_object: object_version.is_some(),
            expected: Some(secret.meta.version_index),
            expires: None,
        };

        // No task gets the version yet: the later steps of the round roll it out.
        let context = RequestContext::default();
        let readers = Readers::First(0);
        let mut sealed = self.seal_next(state, &context, Class::Secret, &[next], readers, None)?;
        let version = sealed.pop().expect("one value becomes one version");
        Ok(RotationAction::Create(version, has_other_user))
    }
}
