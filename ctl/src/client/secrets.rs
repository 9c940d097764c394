//! Calls for secrets and configs, which are two gRPC services with the same messages. Functions
//! named after secrets handle both, depending on `class`.
//!
//! Requests that carry values are wiped after encoding.

use std::num::{NonZeroU32, NonZeroU64};

use coffer_core::secret::Class;
use coffer_core::words::truncated_list;
use coffer_proto::api;
use coffer_proto::client::Method;
use coffer_proto::codec::Decode;
use coffer_proto::v1::{self, Holder};
use prost::Message;
use zeroize::Zeroize;

use super::{CallError, Client, Labels, all_pages, invalid_response, require};
use crate::client::RollbackStep;
use crate::codec::{Wipe, Wiped};
use crate::limits::REQUEST_BYTES_MAX;
use crate::out;
use crate::plaintext::Plaintext;
use crate::random::request_id;

const DATE_NOT_SET: &str = "warning: an unchanged value keeps its expiry date; to change only the date: coffer secret update --expires DATE NAME";
const DATE_INHERITED: &str = "warning: the new version keeps the old expiry date; if you renewed the key, change the date: coffer secret update --expires DATE NAME";
const DATE_NOT_INHERITED: &str = "warning: the old value had an expiry date, but the new one has none; to set one on the current version: coffer secret update --expires DATE NAME";

/// Selects the call of this name for secrets or for configs.
macro_rules! for_class {
    ($class:expr, $method:ident) => {
        match $class {
            Class::Secret => api::secrets::$method,
            Class::Config => api::configs::$method,
        }
    };
}

/// Settings applied to every object in a create request.
#[derive(Default)]
pub(crate) struct CreateOptions {
    pub(crate) labels: Labels,
    pub(crate) version_limit: Option<NonZeroU32>,
    /// The template driver, or empty if the values are not templates.
    pub(crate) template_driver: String,
    /// Whether the values are JSON objects.
    pub(crate) is_object: bool,
    pub(crate) expiry: Option<v1::ExpiryChange>,
}

/// The meaning of the values in a rotation.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Content {
    #[default]
    Raw,
    Object,
    /// A JSON merge patch for the current version.
    Patch,
}

/// Options for a rotation.
#[derive(Default)]
pub(crate) struct Rotation {
    /// Whether to activate the new versions immediately.
    pub(crate) is_active: bool,
    /// The number of canary tasks per service, or 0 for no canary.
    pub(crate) canary: u8,
    /// A custom version label, or empty for none.
    pub(crate) label: String,
    /// If set, the rotation fails unless the object still has this version index.
    pub(crate) expected: Option<NonZeroU64>,
    /// Whether to skip values that match the current version.
    pub(crate) only_changed: bool,
    /// Whether the values may break a volume's template.
    pub(crate) force: bool,
    pub(crate) content: Content,
    /// When the new versions expire, in Unix nanoseconds. 0 confirms that they have no date.
    pub(crate) expires: Option<u64>,
}

/// A change to an object's metadata.
pub(crate) struct MetadataChange {
    /// The complete new set of labels, and the object's version index when the old labels were
    /// read.
    pub(crate) labels: Option<(Labels, u64)>,
    pub(crate) expiry: Option<v1::ExpiryChange>,
    /// The number of versions to keep.
    pub(crate) version_limit: Option<NonZeroU32>,
}

fn validate_value(value: v1::Secret) -> Result<v1::Secret, CallError> {
    require(&value.id, "an object's ID")?;
    require(&value.spec().name, "an object's name")?;
    Ok(v1::Secret { holders: merge_holders(value.holders), ..value })
}

/// Merges holders that have the same version and service, adding up their counts.
fn merge_holders(mut holders: Vec<Holder>) -> Vec<Holder> {
    holders.sort_by(|a, b| (a.version, &a.service).cmp(&(b.version, &b.service)));
    holders.dedup_by(|next, previous| {
        let is_same = (next.version, &next.service) == (previous.version, &previous.service);
        if is_same {
            previous.tasks = previous.tasks.saturating_add(next.tasks);
            previous.containers = previous.containers.saturating_add(next.containers);
            previous.units = previous.units.saturating_add(next.units);
            previous.is_volume |= next.is_volume;
        }
        is_same
    });
    holders
}

/// Says who follows the folders of a change, and which secrets they do not get.
pub(crate) fn print_notices(v1::FolderNotices { subscribers, warnings, .. }: &v1::FolderNotices) {
    if !subscribers.is_empty() {
        let names = truncated_list(subscribers, 10);
        out::notice("", &format!("This changes a folder that is followed by {names}."));
    }
    for warning in warnings {
        out::notice("warning: ", warning);
    }
}

/// Warns about what a rotation has left for the user to do.
fn print_rotation_warnings(rotation: &Rotation, response: &v1::RotateSecretsResponse) {
    for warning in response.notices.iter().flat_map(|notices| &notices.warnings) {
        out::notice("warning: ", warning);
    }
    for name in response.untested.iter().map(|name| out::printable(name)) {
        out::error_line(format_args!(
            "the rotation job of {name} has not set or tested this value; if the server does not accept it yet, run the job: coffer service update --force JOB"
        ));
    }

    let has_skipped = response.numbers.contains(&0);
    if rotation.expires.is_some() && has_skipped {
        out::error_line(DATE_NOT_SET);
    }
    if rotation.expires.is_none() && response.replaces_dated {
        let is_raw = rotation.content == Content::Raw;
        out::error_line(if is_raw { DATE_NOT_INHERITED } else { DATE_INHERITED });
    }
}

impl Client {
    pub(crate) async fn change_secrets(
        &self,
        mut request: Wiped<v1::RotateSecretsRequest>,
    ) -> Result<v1::FolderNotices, CallError> {
        request.0.request_id = request_id();
        let response = self.send(api::secrets::ROTATE, request).await?;
        Ok(response.notices.unwrap_or_default())
    }

    /// Creates the objects atomically and returns their IDs in order.
    pub(crate) async fn create_secrets(
        &self,
        class: Class,
        values: Vec<(String, Plaintext)>,
        options: &CreateOptions,
    ) -> Result<Vec<String>, CallError> {
        let count = values.len();
        let new_values = values.into_iter().map(|(name, value)| v1::NewValue {
            spec: Some(v1::SecretSpec {
                name,
                labels: options.labels.clone(),
                template_driver: options.template_driver.clone(),
            }),
            value: value.danger_into_bytes(),
            // 0 selects the default limit.
            version_limit: options.version_limit.map_or(0, NonZeroU32::get),
            is_object: options.is_object,
            expiry: options.expiry,
        });
        let values = new_values.collect();
        let request = Wiped(v1::CreateSecretsRequest { values, request_id: request_id() });

        let response = self.send(for_class!(class, CREATE), request).await?;
        response.notices.iter().for_each(print_notices);

        let ids = response.ids;
        if ids.len() != count || ids.iter().any(String::is_empty) {
            return Err(invalid_response(format!("got {} IDs for {count} objects", ids.len())));
        }
        Ok(ids)
    }

    /// Atomically adds a version to each object. Returns the new version numbers in order, with 0
    /// for each object that was skipped because its value is unchanged.
    pub(crate) async fn rotate_secrets(
        &self,
        class: Class,
        values: Vec<(String, Plaintext)>,
        rotation: Rotation,
    ) -> Result<Vec<u32>, CallError> {
        let count = values.len();
        let versions = values.into_iter().map(|(reference, value)| v1::NewVersion {
            reference,
            value: value.danger_into_bytes(),
            // 0 skips the check for a concurrent change.
            expected: rotation.expected.map_or(0, NonZeroU64::get),
            is_object: rotation.content != Content::Raw,
            expires: rotation.expires,
        });
        let request = Wiped(v1::RotateSecretsRequest {
            versions: versions.collect(),
            // A version stays pending while its canary runs.
            keep_pending: !rotation.is_active || rotation.canary > 0,
            canary: rotation.canary.into(),
            only_changed: rotation.only_changed,
            force: rotation.force,
            merge: rotation.content == Content::Patch,
            label: rotation.label.clone(),
            batch: None,
            request_id: request_id(),
        });

        let response = self.send(for_class!(class, ROTATE), request).await?;
        print_rotation_warnings(&rotation, &response);

        let received = response.numbers.len();
        if received != count {
            return Err(invalid_response(format!("got {received} versions for {count} objects")));
        }
        Ok(response.numbers)
    }

    /// Lists all objects that match the filters.
    pub(crate) async fn list_secrets(
        &self,
        class: Class,
        filters: Vec<(String, String)>,
    ) -> Result<Vec<v1::Secret>, CallError> {
        let to_filter = |(key, value)| v1::Filter { key, value };
        let filters: Vec<_> = filters.into_iter().map(to_filter).collect();
        let fetch_page = async |after| {
            let request =
                v1::ListSecretsRequest { after, filters: filters.clone(), ..Default::default() };
            let page = self.call(for_class!(class, LIST), request).await?;
            Ok((page.values, page.next))
        };
        all_pages(&format!("{class}s"), fetch_page).await?.into_iter().map(validate_value).collect()
    }

    pub(crate) async fn inspect_secret(
        &self,
        class: Class,
        reference: &str,
    ) -> Result<v1::Secret, CallError> {
        let request = v1::InspectSecretRequest { reference: reference.to_owned() };
        let response = self.call(for_class!(class, INSPECT), request).await?;
        let missing_error = || invalid_response(format!("the {class} is missing"));
        validate_value(response.value.ok_or_else(missing_error)?)
    }

    pub(crate) async fn remove_secret(
        &self,
        class: Class,
        reference: &str,
    ) -> Result<(), CallError> {
        let request = v1::RemoveSecretRequest { reference: reference.to_owned() };
        self.call(for_class!(class, REMOVE), request).await.map(drop)
    }

    /// Atomically activates one version of each object. An empty version string selects the pending
    /// version.
    pub(crate) async fn activate_versions(
        &self,
        class: Class,
        values: Vec<(String, String)>,
        canary: u32,
        force: bool,
    ) -> Result<(), CallError> {
        let to_activation = |(reference, version)| v1::ActivateSecret { reference, version };
        let values = values.into_iter().map(to_activation).collect();
        let request = v1::ActivateSecretsRequest { values, canary, force };
        self.call(for_class!(class, ACTIVATE), request).await.map(drop)
    }

    /// Rolls back the objects atomically, and returns the old and new version of each.
    pub(crate) async fn rollback_secrets(
        &self,
        class: Class,
        references: &[String],
        to: Vec<u32>,
        force: bool,
    ) -> Result<Vec<RollbackStep>, CallError> {
        let request = v1::RollbackSecretsRequest { references: references.to_vec(), to, force };
        let response = self.call(for_class!(class, ROLLBACK), request).await?;
        if response.steps.len() == references.len() {
            Ok(response.steps)
        } else {
            Err(invalid_response("the rollback results are incomplete"))
        }
    }

    pub(crate) async fn destroy_version(
        &self,
        class: Class,
        reference: &str,
        number: NonZeroU32,
        force: bool,
    ) -> Result<(), CallError> {
        let reference = reference.to_owned();
        let request = v1::DestroyVersionRequest { reference, number: number.get(), force };
        self.call(for_class!(class, DESTROY), request).await.map(drop)
    }

    pub(crate) async fn update_secret(
        &self,
        class: Class,
        reference: &str,
        change: MetadataChange,
    ) -> Result<(), CallError> {
        let (labels, expected) = match change.labels {
            Some((labels, version_index)) => (Some(v1::Labels { labels }), version_index),
            None => (None, 0),
        };
        let request = v1::UpdateSecretRequest {
            reference: reference.to_owned(),
            expected,
            labels,
            version_limit: change.version_limit.map_or(0, NonZeroU32::get),
            same: None,
            expiry: change.expiry,
        };
        self.call(for_class!(class, UPDATE), request).await.map(drop)
    }

    /// Sends a request that contains values, after checking its size.
    async fn send<In: Message + Wipe + 'static, Out: Decode>(
        &self,
        method: Method<In, Out>,
        request: Wiped<In>,
    ) -> Result<Out, CallError> {
        match request.0.encoded_len() {
            bytes if bytes > REQUEST_BYTES_MAX => Err(CallError::TooLarge { bytes }),
            _ => self.call(method, request).await,
        }
    }
}

impl Wipe for v1::CreateSecretsRequest {
    fn wipe(&mut self) {
        self.values.iter_mut().for_each(|value| value.value.zeroize());
    }
}

impl Wipe for v1::RotateSecretsRequest {
    fn wipe(&mut self) {
        self.versions.iter_mut().for_each(|version| version.value.zeroize());
        for created in self.batch.iter_mut().flat_map(|batch| &mut batch.created) {
            created.value.zeroize();
        }
    }
}
