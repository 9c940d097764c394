//! The fake daemon's `Secrets` and `Configs` APIs, which share one implementation.

use std::collections::BTreeMap;

use coffer_proto::v1;
use tonic::{Request, Status};

use super::defaults::{Configs, Secrets};
use super::{CREATED_AT, FakeService, FakeState, RpcResult, respond};

/// One secret or config.
#[derive(Clone, Default)]
pub(crate) struct StoredValue {
    pub(crate) id: String,
    pub(crate) spec: v1::SecretSpec,
    pub(crate) version_index: u64,
    pub(crate) version_limit: u32,
    pub(crate) values: BTreeMap<u32, Vec<u8>>,
    /// Maps version labels to version numbers.
    pub(crate) tags: BTreeMap<String, u32>,
    /// The services that use this object, as `(version, service, task count)`. Tests set this
    /// directly.
    pub(crate) holders: Vec<(u32, String, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Secret,
    Config,
}

impl Class {
    fn word(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }

    fn objects(self, state: &mut FakeState) -> &mut BTreeMap<String, StoredValue> {
        match self {
            Self::Secret => &mut state.secrets,
            Self::Config => &mut state.configs,
        }
    }

    fn find<'a>(
        self,
        state: &'a mut FakeState,
        reference: &str,
    ) -> Result<&'a mut StoredValue, Status> {
        let is_match = |stored: &&mut StoredValue| {
            stored.spec.name.eq_ignore_ascii_case(reference) || stored.id.starts_with(reference)
        };
        let not_found = || Status::not_found(format!("{} {reference} not found", self.word()));
        self.objects(state).values_mut().find(is_match).ok_or_else(not_found)
    }
}

impl StoredValue {
    fn to_proto(&self, class: Class, with_versions: bool) -> v1::Secret {
        let current = self.tags["current"];
        let to_version = |(number, value): (&u32, &Vec<u8>)| v1::Version {
            number: *number,
            created_at: CREATED_AT,
            labels: self
                .tags
                .iter()
                .filter(|tag| tag.1 == number)
                .map(|tag| tag.0.clone())
                .collect(),
            size: u64::try_from(value.len()).expect("the length fits in u64"),
            is_object: false,
        };
        let data = if class == Class::Config { self.values[&current].clone() } else { Vec::new() };
        let to_holder = |(version, service, tasks): &(u32, String, u64)| v1::Holder {
            version: *version,
            service: service.clone(),
            tasks: *tasks,
            ..v1::Holder::default()
        };
        v1::Secret {
            id: self.id.clone(),
            version_index: self.version_index,
            created_at: CREATED_AT,
            updated_at: CREATED_AT,
            spec: Some(self.spec.clone()),
            current,
            versions: self.values.iter().filter(|_| with_versions).map(to_version).collect(),
            version_limit: self.version_limit,
            data,
            holders: self.holders.iter().map(to_holder).collect(),
            ..v1::Secret::default()
        }
    }

    fn make_current(&mut self, number: u32) {
        if let Some(previous) = self.tags.insert("current".to_owned(), number) {
            self.tags.insert("previous".to_owned(), previous);
        }
        self.tags.retain(|label, version| label != "pending" || *version != number);
    }

    fn reject_if_stale(&self, expected: u64) -> Result<(), Status> {
        if expected == 0 || expected == self.version_index {
            Ok(())
        } else {
            Err(Status::unknown("update out of sequence"))
        }
    }

    fn matches_filter(&self, filter: &v1::Filter) -> bool {
        let name = self.spec.name.to_lowercase();
        match filter.key.as_str() {
            "id" => self.id.starts_with(&filter.value),
            "names" => name == filter.value.to_lowercase(),
            "label" => match filter.value.split_once('=') {
                Some((key, value)) => {
                    self.spec.labels.get(key).is_some_and(|actual| actual == value)
                }
                None => self.spec.labels.contains_key(&filter.value),
            },
            _ => name.starts_with(&filter.value.to_lowercase()),
        }
    }
}

fn validate_filters(class: Class, filters: &[v1::Filter]) -> Result<(), Status> {
    let is_supported = |key: &str| {
        ["id", "name", "label"].contains(&key) || (key == "names" && class == Class::Secret)
    };
    match filters.iter().find(|filter| !is_supported(&filter.key)) {
        Some(filter) => Err(Status::invalid_argument(format!("invalid filter '{}'", filter.key))),
        None => Ok(()),
    }
}

impl FakeService {
    fn create_secrets(
        &self,
        class: Class,
        request: v1::CreateSecretsRequest,
    ) -> RpcResult<v1::CreateSecretsResponse> {
        let mut state = self.state();
        let objects = class.objects(&mut state);
        let mut updated = objects.clone();
        let mut ids = Vec::new();
        for new_secret in request.values {
            let spec = new_secret.spec.unwrap_or_default();
            let id = format!("{:025}", updated.len());
            let stored = StoredValue {
                id: id.clone(),
                spec: spec.clone(),
                version_index: 11,
                version_limit: new_secret.version_limit,
                values: BTreeMap::from([(1, new_secret.value)]),
                tags: BTreeMap::from([("current".to_owned(), 1)]),
                holders: Vec::new(),
            };
            if updated.insert(spec.name.clone(), stored).is_some() {
                let text = format!("{} {} already exists", class.word(), spec.name);
                return Err(Status::already_exists(text));
            }
            ids.push(id);
        }
        *objects = updated;
        respond(v1::CreateSecretsResponse { notices: None, ids, index: 11 })
    }

    /// Returns one object per page, to exercise pagination.
    fn list_secrets(
        &self,
        class: Class,
        request: v1::ListSecretsRequest,
    ) -> RpcResult<v1::ListSecretsResponse> {
        validate_filters(class, &request.filters)?;
        let mut state = self.state();
        let mut rest = class.objects(&mut state).iter().filter(|(name, stored)| {
            **name > request.after
                && request.filters.iter().all(|filter| stored.matches_filter(filter))
        });
        let first = rest.next();
        let next = first.filter(|_| rest.next().is_some()).map(|(name, _)| name.clone());
        let values = first.map(|(_, stored)| stored.to_proto(class, false)).into_iter().collect();
        respond(v1::ListSecretsResponse {
            values,
            folders: Vec::new(),
            next: next.unwrap_or_default(),
            index: 11,
        })
    }

    fn inspect_secret(
        &self,
        class: Class,
        request: v1::InspectSecretRequest,
    ) -> RpcResult<v1::InspectSecretResponse> {
        let mut state = self.state();
        let value = class.find(&mut state, &request.reference)?.to_proto(class, true);
        respond(v1::InspectSecretResponse { value: Some(value), index: 11 })
    }

    /// Returns at most two values per response, to exercise batching.
    fn read_secrets(
        &self,
        class: Class,
        request: v1::ReadValuesRequest,
    ) -> RpcResult<v1::ReadValuesResponse> {
        let mut state = self.state();
        let mut values = Vec::new();
        for selector in request.values.iter().take(2) {
            let stored = class.find(&mut state, &selector.reference)?;
            let version = if selector.version.is_empty() { "current" } else { &selector.version };
            let number = version.parse().unwrap_or_else(|_| stored.tags[version]);
            let name = stored.spec.name.clone();
            let version_index = stored.version_index;
            let value = stored.values[&number].clone();
            values.push(v1::PlainValue { name, number, version_index, value, is_object: false });
        }
        respond(v1::ReadValuesResponse { values, index: 12 })
    }

    fn remove_secret(
        &self,
        class: Class,
        request: v1::RemoveSecretRequest,
    ) -> RpcResult<v1::ChangeResponse> {
        let mut state = self.state();
        let name = class.find(&mut state, &request.reference)?.spec.name.clone();
        class.objects(&mut state).remove(&name);
        respond(v1::ChangeResponse { index: 12 })
    }

    fn rotate_secrets(
        &self,
        class: Class,
        request: v1::RotateSecretsRequest,
    ) -> RpcResult<v1::RotateSecretsResponse> {
        let mut state = self.state();
        for new_version in &request.versions {
            class
                .find(&mut state, &new_version.reference)?
                .reject_if_stale(new_version.expected)?;
        }
        let mut numbers = Vec::new();
        for new_version in request.versions {
            let stored = class.find(&mut state, &new_version.reference)?;
            let current = stored.values.get(&stored.tags["current"]);
            if request.only_changed && current == Some(&new_version.value) {
                numbers.push(0);
                continue;
            }
            let number = stored.values.keys().last().copied().unwrap_or(0) + 1;
            stored.values.insert(number, new_version.value);
            stored.version_index += 1;
            if request.keep_pending {
                stored.tags.insert("pending".to_owned(), number);
            } else {
                stored.make_current(number);
            }
            if !request.label.is_empty() {
                stored.tags.insert(request.label.clone(), number);
            }
            numbers.push(number);
        }
        respond(v1::RotateSecretsResponse { numbers, index: 12, ..Default::default() })
    }

    fn activate_versions(
        &self,
        class: Class,
        request: v1::ActivateSecretsRequest,
    ) -> RpcResult<v1::ChangeResponse> {
        let mut state = self.state();
        let mut numbers = Vec::new();
        for selector in &request.values {
            let stored = class.find(&mut state, &selector.reference)?;
            let version = if selector.version.is_empty() { "pending" } else { &selector.version };
            let number = version.parse().ok().or_else(|| stored.tags.get(version).copied());
            let not_found = || {
                let word = class.word();
                let name = &stored.spec.name;
                Status::not_found(format!("{word} {name} has no version {version}"))
            };
            numbers.push(number.ok_or_else(not_found)?);
        }
        for (selector, number) in request.values.iter().zip(numbers) {
            class.find(&mut state, &selector.reference)?.make_current(number);
        }
        respond(v1::ChangeResponse { index: 12 })
    }

    fn rollback_secrets(
        &self,
        class: Class,
        request: v1::RollbackSecretsRequest,
    ) -> RpcResult<v1::RollbackSecretsResponse> {
        let mut state = self.state();
        if let Some(refusal) = &state.rollback_refusal {
            return Err(refusal.clone());
        }

        let mut steps = Vec::new();
        for reference in &request.references {
            let stored = class.find(&mut state, reference)?;
            let no_previous =
                || Status::failed_precondition(format!("{reference} has no previous"));
            let previous = stored.tags.get("previous").copied().ok_or_else(no_previous)?;
            let from = stored.tags["current"];
            steps.push(v1::RollbackStep { from, to: previous, was_canary: false });
            stored.make_current(previous);
        }
        respond(v1::RollbackSecretsResponse { index: 12, steps })
    }

    fn destroy_version(
        &self,
        class: Class,
        request: v1::DestroyVersionRequest,
    ) -> RpcResult<v1::ChangeResponse> {
        let mut state = self.state();
        let stored = class.find(&mut state, &request.reference)?;
        if !request.force && stored.holders.iter().any(|(version, ..)| *version == request.number) {
            return Err(Status::failed_precondition("it is held"));
        }
        match stored.values.remove(&request.number) {
            Some(_) => respond(v1::ChangeResponse { index: 12 }),
            None => Err(Status::not_found(format!("no version {}", request.number))),
        }
    }

    fn update_secret(
        &self,
        class: Class,
        request: v1::UpdateSecretRequest,
    ) -> RpcResult<v1::ChangeResponse> {
        let mut state = self.state();
        let stored = class.find(&mut state, &request.reference)?;
        stored.reject_if_stale(request.expected)?;
        if let Some(labels) = request.labels {
            stored.spec.labels = labels.labels;
        }
        if request.version_limit != 0 {
            stored.version_limit = request.version_limit;
        }
        respond(v1::ChangeResponse { index: 12 })
    }
}

/// Implements the nine calls that the `Secrets` and `Configs` services share, plus any extra calls
/// that are passed in.
macro_rules! impl_value_service {
    ($service:ident, $class:expr, $($call:ident: $request:ident => $response:ident by $by:ident;)*) => {
        impl $service for FakeService {
            $(async fn $call(&self, request: Request<v1::$request>) -> RpcResult<v1::$response> {
                self.$by($class, request.into_inner())
            })*
        }
    };
    ($service:ident, $class:expr; $($own:tt)*) => {
        impl_value_service! {
            $service, $class,
            $($own)*
            create: CreateSecretsRequest => CreateSecretsResponse by create_secrets;
            list: ListSecretsRequest => ListSecretsResponse by list_secrets;
            inspect: InspectSecretRequest => InspectSecretResponse by inspect_secret;
            remove: RemoveSecretRequest => ChangeResponse by remove_secret;
            rotate: RotateSecretsRequest => RotateSecretsResponse by rotate_secrets;
            activate: ActivateSecretsRequest => ChangeResponse by activate_versions;
            rollback: RollbackSecretsRequest => RollbackSecretsResponse by rollback_secrets;
            destroy: DestroyVersionRequest => ChangeResponse by destroy_version;
            update: UpdateSecretRequest => ChangeResponse by update_secret;
        }
    };
}

impl_value_service! {
    Secrets, Class::Secret;
    read: ReadValuesRequest => ReadValuesResponse by read_secrets;
}
impl_value_service!(Configs, Class::Config;);
