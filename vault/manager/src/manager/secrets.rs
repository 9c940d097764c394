//! Handles secret and config requests by sealing their values and turning each request into one
//! command. Functions named after secrets also handle configs, depending on `class`.

pub(super) mod batch;
mod patch;
mod rotation;
mod transfer;
mod trash;

use coffer_core::exposure::fingerprints;
use coffer_core::id::{ENTROPY_BYTES, ObjectId};
use coffer_core::keys::seal::{Kind, NONCE_BYTES, Plaintext, seal, wipe_stack};
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::secret::expiry::ExpiryChange;
use coffer_core::secret::fields::Form;
use coffer_core::secret::{Class, Secret, VersionLabel, VersionLimit, VersionRef};
use coffer_core::state::State;
use coffer_core::state::command::{
    Action, DestroyVersion, NewObject, NewVersion, Refusal, SecretAction, UpdateObject,
};
use coffer_core::template::{Template, TemplateError};
use coffer_core::time::Timestamp;
use coffer_os::entropy;
use ring::digest;

use super::{CallError, Changed, Manager, RequestContext, SEAL_ATTEMPTS, ValueError};

/// A secret or config to be created.
pub struct NewSecret {
    pub name: SecretName,
    pub labels: Labels,
    pub limit: VersionLimit,
    /// Whether the values are templates that are rendered for each task.
    pub is_template: bool,
    pub expiry: ExpiryChange,
    pub value: Plaintext,
    /// Whether the value is a JSON object, as returned by `fields::parse_object`.
    pub is_object: bool,
}

/// The tasks that receive a new version immediately.
#[derive(Clone, Copy, Debug)]
pub enum Readers {
    All,
    /// Only this many tasks of each service, which may be zero.
    First(u8),
}

/// The next version of a secret or config.
pub struct NextVersion {
    pub reference: String,
    pub value: Plaintext,
    /// Whether the value is a JSON object, as returned by `fields::parse_object`.
    pub is_object: bool,
    pub expected: Option<u64>,
    pub expires: Option<Timestamp>,
}

/// Rejects a template that does not parse, since no task could start with it. Values from every
/// source pass through this check.
pub(super) fn check_template(is_template: bool, value: &Plaintext) -> Result<(), TemplateError> {
    if is_template { Template::parse(value.expose()).map(drop) } else { Ok(()) }
}

impl Manager {
    /// Seals the values of new secrets or configs and creates them atomically.
    pub async fn create_secrets(
        &self,
        context: RequestContext,
        class: Class,
        drafts: Vec<NewSecret>,
    ) -> Result<Changed, CallError> {
        for draft in &drafts {
            check_template(draft.is_template, &draft.value)?;
        }
        // A manager that has just started or joined does not have the key for fingerprints yet.
        if self.fingerprint_key().is_err() {
            self.read().await?;
        }
        for tries_left in (0..SEAL_ATTEMPTS).rev() {
            let objects = self.seal_first(class, &drafts)?;
            let action = Action::Secret(SecretAction::Create(class, objects));
            match self.act_for(context.clone(), action).await {
                Err(CallError::Refused(Refusal::OldKey)) if tries_left > 0 => {}
                other => return other,
            }
        }
        Err(Refusal::OldKey.into())
    }

    /// Gives each new object an ID, and seals its value as version 1.
    fn seal_first(&self, class: Class, drafts: &[NewSecret]) -> Result<Vec<NewObject>, CallError> {
        let ring = self.keys.ring();
        let key = ring.sealing_key(self.consensus.with_state(State::key_in_use));

        // Get all the randomness with a single system call.
        let mut random = vec![[0; ENTROPY_BYTES + NONCE_BYTES]; drafts.len()];
        entropy::fill(random.as_flattened_mut());

        let mut objects = Vec::with_capacity(drafts.len());
        for (draft, random) in drafts.iter().zip(&random) {
            let (entropy, nonce) =
                random.split_first_chunk().expect("the buffer holds an ID and a nonce");
            let id = ObjectId::from_entropy(*entropy);
            let nonce = nonce.try_into().expect("the rest is a nonce");

            objects.push(NewObject {
                id,
                name: draft.name.clone(),
                labels: draft.labels.clone(),
                limit: draft.limit,
                is_template: draft.is_template,
                expiry: draft.expiry,
                form: self.form_of(class, id, draft.is_object, &draft.value)?,
                sealed: seal(key, &self.seal_context(class, id, 1), nonce, &draft.value),
            });
        }
        Ok(objects)
    }

    /// Atomically adds a new version to each object.
    pub async fn rotate_secrets(
        &self,
        context: RequestContext,
        class: Class,
        versions: Vec<NextVersion>,
        readers: Readers,
        label: Option<VersionLabel>,
    ) -> Result<Changed, CallError> {
        for tries_left in (0..SEAL_ATTEMPTS).rev() {
            let view = self.read().await?;
            if let Some(outcome) = context.request.and_then(|id| view.state.requests().outcome(id))
            {
                // This is a retry. Return the original outcome, even if the objects have changed
                // since.
                return Changed::from_outcome(view.state.index(), outcome.clone());
            }
            let sealed =
                self.seal_next(&view.state, &context, class, &versions, readers, label.as_ref())?;
            let action = Action::Secret(SecretAction::Rotate(class, sealed));
            match self.act_for(context.clone(), action).await {
                Err(CallError::Refused(refusal)) if refusal.needs_reseal() && tries_left > 0 => {}
                other => return other,
            }
        }
        Err(Refusal::NumberTaken.into())
    }

    /// Seals each value for the number that its object's next version has in `state`.
    fn seal_next(
        &self,
        state: &State,
        context: &RequestContext,
        class: Class,
        versions: &[NextVersion],
        readers: Readers,
        label: Option<&VersionLabel>,
    ) -> Result<Vec<NewVersion>, CallError> {
        let ring = self.keys.ring();
        let key = ring.sealing_key(state.key_in_use());
        // A version for only the first tasks is a canary, and does not become current yet.
        let (activate, canary) = match readers {
            Readers::All => (true, 0),
            Readers::First(tasks) => (false, tasks),
        };
        let permissions = self.permissions(state, context);

        let mut new_versions = Vec::with_capacity(versions.len());
        for version in versions {
            let object = permissions.find_secret(state, class, &version.reference)?;
            check_template(object.is_template, &version.value)?;

            let seal_context = self.seal_context(class, object.id, object.next);
            new_versions.push(NewVersion {
                id: object.id,
                number: object.next,
                form: self.form_of(class, object.id, version.is_object, &version.value)?,
                sealed: seal(key, &seal_context, entropy::random(), &version.value),
                activate,
                canary,
                label: label.cloned(),
                expires: version.expires,
                expected: version.expected,
            });
        }
        Ok(new_versions)
    }

    /// Returns the form of a new value, with its fingerprints and any certificate's expiry if it is
    /// a secret.
    pub(super) fn form_of(
        &self,
        class: Class,
        id: ObjectId,
        is_object: bool,
        value: &Plaintext,
    ) -> Result<Form, CallError> {
        let form = Form::of(id, is_object, value)?;
        if !class.is_secret() {
            return Ok(form);
        }

        let form = form.with_certificate_expiry(value);
        Ok(form.with_fingerprints(fingerprints(self.fingerprint_key()?, id, is_object, value)))
    }

    fn fingerprint_key(&self) -> Result<&[u8], Refusal> {
        if let Some(key) = self.fingerprint_key.get() {
            return Ok(key.expose());
        }
        let cluster = self.consensus.with_state(|state| state.cluster().cloned());
        let cluster = cluster.ok_or(Refusal::NoCluster)?;
        let key =
            self.open_internal(&cluster, Kind::FingerprintKey).map_err(|_| Refusal::OldKey)?;
        Ok(self.fingerprint_key.get_or_init(|| key).expose())
    }

    /// Returns whether a value equals the object's current version.
    pub fn is_current(
        &self,
        class: Class,
        object: &Secret,
        value: &Plaintext,
    ) -> Result<bool, ValueError> {
        let current = object.current_version().filter(|_| self.refuse_deleted(object).is_ok());
        let Some(current) = current else { return Ok(false) };
        let opened = self.open_version(class, object.id, current)?;
        let is_same = digests_match(opened.expose(), value.expose());
        wipe_stack();
        Ok(is_same)
    }

    /// Rejects the use of an object's current version if it is deleted.
    fn refuse_deleted(&self, object: &Secret) -> Result<(), Refusal> {
        self.consensus.view().state.refuse_deleted(object, object.current(), self.now())
    }

    /// Resolves references to IDs, considering only the objects that the caller may see.
    async fn find_values(
        &self,
        context: &RequestContext,
        class: Class,
        references: &[&str],
    ) -> Result<Vec<ObjectId>, CallError> {
        let view = self.read().await?;
        let permissions = self.permissions(&view.state, context);
        references
            .iter()
            .map(|reference| Ok(permissions.find_secret(&view.state, class, reference)?.id))
            .collect()
    }

    async fn find_secret(
        &self,
        context: &RequestContext,
        class: Class,
        reference: &str,
    ) -> Result<ObjectId, CallError> {
        let mut ids = self.find_values(context, class, &[reference]).await?;
        Ok(ids.pop().expect("one reference resolves to one ID"))
    }

    /// Atomically makes the given versions current.
    pub async fn activate_versions(
        &self,
        context: RequestContext,
        class: Class,
        targets: Vec<(String, VersionRef)>,
        canary: u8,
    ) -> Result<Changed, CallError> {
        let references: Vec<_> = targets.iter().map(|(reference, _)| reference.as_str()).collect();
        let objects = self.find_values(&context, class, &references).await?;
        let targets =
            objects.iter().copied().zip(targets.into_iter().map(|target| target.1)).collect();
        let action = SecretAction::Activate(class, targets, canary);
        self.change(context, objects, Action::Secret(action)).await
    }

    /// Atomically makes the previous versions current again.
    pub async fn rollback_secrets(
        &self,
        context: RequestContext,
        class: Class,
        references: &[String],
        to: Vec<u32>,
    ) -> Result<Changed, CallError> {
        let references: Vec<_> = references.iter().map(String::as_str).collect();
        let ids = self.find_values(&context, class, &references).await?;
        self.change(context, ids.clone(), Action::Secret(SecretAction::Rollback(class, ids, to)))
            .await
    }

    /// Destroys one version. If forced, it does so even while tasks hold the version.
    pub async fn destroy_version(
        &self,
        context: RequestContext,
        class: Class,
        reference: &str,
        number: u32,
        is_forced: bool,
    ) -> Result<Changed, CallError> {
        let id = self.find_secret(&context, class, reference).await?;
        let destroy = DestroyVersion { id, number, is_forced };
        self.change(context, vec![id], Action::Secret(SecretAction::DestroyVersion(class, destroy)))
            .await
    }

    /// Changes the labels, version limit or expiry of a secret or config.
    pub async fn update_secret(
        &self,
        context: RequestContext,
        class: Class,
        reference: &str,
        change: impl FnOnce(ObjectId) -> UpdateObject,
    ) -> Result<Changed, CallError> {
        let id = self.find_secret(&context, class, reference).await?;
        self.change(context, vec![id], Action::Secret(SecretAction::Update(class, change(id))))
            .await
    }

    /// Removes a secret or config.
    pub async fn remove_secret(
        &self,
        context: RequestContext,
        class: Class,
        reference: &str,
    ) -> Result<Changed, CallError> {
        let id = self.find_secret(&context, class, reference).await?;
        self.change(context, vec![id], Action::Secret(SecretAction::Remove(class, id))).await
    }
}

/// Compares two values by digest, so that the timing reveals nothing about them. This function must
/// not be inlined, because hashing copies the end of each value to the stack and `wipe_stack`
/// cannot wipe its caller's own frame.
#[inline(never)]
fn digests_match(left: &[u8], right: &[u8]) -> bool {
    let digest = |bytes| digest::digest(&digest::SHA256, bytes);
    digest(left).as_ref() == digest(right).as_ref()
}
