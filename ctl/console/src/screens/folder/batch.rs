//! One change to several secrets in a folder, and the programs that it reaches.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Redirect;
use coffer_proto::v1;
use coffer_proto::v1::secrets_client::SecretsClient;
use coffer_proto::v1::volumes_client::VolumesClient;
use futures_util::future::join_all;
use tonic::Status;

use super::look_up;
use crate::changes::{Change, Step};
use crate::cluster::{Cluster, call};
use crate::error::ConsoleError;

/// The most volumes that a page inspects or watches.
const VOLUMES_MAX: usize = 12;

pub(in crate::screens) struct Batch {
    /// The folder with its trailing slash, or nothing for the top level.
    folder: String,
    request: v1::RotateSecretsRequest,
    /// The version that each name has now, if it exists.
    before: BTreeMap<String, Option<u32>>,
    /// The volumes and services that hold a version that is replaced or removed.
    volumes: BTreeSet<String>,
    services: BTreeSet<String>,
    /// What the change does to schedules and expiry dates.
    pub(super) warnings: Vec<String>,
}

/// The volumes and services that a change affects.
#[derive(Default)]
pub(super) struct Reach {
    pub(super) volumes: Vec<v1::Volume>,
    /// The names of the services, and of any volumes that could not be inspected.
    pub(super) others: Vec<String>,
}

impl Batch {
    pub(in crate::screens) fn new(folder: &str) -> Self {
        Self {
            folder: folder.to_owned(),
            request: v1::RotateSecretsRequest::default(),
            before: BTreeMap::new(),
            volumes: BTreeSet::new(),
            services: BTreeSet::new(),
            warnings: Vec::new(),
        }
    }

    /// Starts a change to one secret, and returns it with the secret's name in its folder.
    pub(in crate::screens) fn for_secret(full_name: &str) -> (Self, &str) {
        let (folder, name) = full_name.split_at(full_name.rfind('/').map_or(0, |slash| slash + 1));
        (Self::new(folder), name)
    }

    /// Starts a change that renames one secret, in the innermost folder that has both names.
    pub(in crate::screens) fn for_rename(secret: &v1::Secret, target: &str) -> Self {
        let source = secret.spec().name.as_str();
        let mut folders = source.rmatch_indices('/').filter_map(|(slash, _)| source.get(..=slash));
        let folder = folders.find(|folder| target.starts_with(folder)).unwrap_or_default();
        let mut batch = Self::new(folder);
        let [name, new_name] = [source, target].map(|path| path.split_at(folder.len()).1);
        batch.rename(name, secret, new_name);
        batch
    }

    pub(super) fn is_empty(&self) -> bool {
        self.before.is_empty()
    }

    pub(super) fn add(&mut self, name: &str, value: Vec<u8>) {
        let (name, batch) = self.step(name, None);
        let spec = Some(v1::SecretSpec { name, ..Default::default() });
        batch.created.push(v1::NewValue { spec, value, ..Default::default() });
    }

    pub(in crate::screens) fn copy(&mut self, name: &str, source: String) {
        let (target, batch) = self.step(name, None);
        batch.copied.push(v1::TransferRequest { source, target });
    }

    pub(super) fn rename(&mut self, name: &str, secret: &v1::Secret, new_name: &str) {
        self.step(name, Some(secret));
        let (target, batch) = self.step(new_name, None);
        batch.moved.push(v1::TransferRequest { source: secret.id.clone(), target });
    }

    pub(in crate::screens) fn set(
        &mut self,
        name: &str,
        secret: &v1::Secret,
        value: Vec<u8>,
        is_object: bool,
    ) {
        if secret.rotation.is_some() {
            self.warnings.push(format!(
                "{name} has a schedule, which will replace this value. No job sets or tests it."
            ));
        } else if !is_object && secret.expiry.is_some_and(|expiry| expiry.date != 0) {
            self.warnings.push(format!(
                "{name} loses its expiry date, which belongs to the old value. You can set a new \
                 one on its page."
            ));
        }
        let (reference, _) = self.step(name, Some(secret));
        let expected = secret.version_index;
        let version = v1::NewVersion { reference, value, expected, is_object, expires: None };
        self.request.versions.push(version);
    }

    pub(in crate::screens) fn remove(&mut self, name: &str, secret: &v1::Secret) {
        let (name, batch) = self.step(name, Some(secret));
        batch.removed.insert(name, secret.version_index);
    }

    pub(super) fn restore(&mut self, name: &str, secret: Option<&v1::Secret>, number: u32) {
        let (name, batch) = self.step(name, secret);
        batch.restored.insert(name, number);
        // Any later write has a higher index than all of these.
        batch.seen_index = batch.seen_index.max(secret.map_or(1, |secret| secret.version_index));
    }

    /// Applies the change as an undo, which no volume's template may block.
    pub(super) async fn apply_as_undo(mut self, cluster: &Cluster) -> Result<(), ConsoleError> {
        // A batch that restores versions is exempt anyway, and `force` would allow exposed ones.
        self.request.force = self.request.batch.get_or_insert_default().restored.is_empty();
        self.send(cluster, false).await.map(drop)
    }

    /// Records a step, and returns the full name and the message to add it to.
    fn step(&mut self, name: &str, secret: Option<&v1::Secret>) -> (String, &mut v1::SecretBatch) {
        self.before.insert(name.to_owned(), secret.map(|secret| secret.current));
        if let Some(secret) = secret {
            self.add_holders(secret);
        }
        (format!("{}{name}", self.folder), self.request.batch.get_or_insert_default())
    }

    /// Records the volumes and services that have a secret's current version.
    fn add_holders(&mut self, secret: &v1::Secret) {
        for holder in secret.holders.iter().filter(|holder| holder.version == secret.current) {
            let names = if holder.is_volume { &mut self.volumes } else { &mut self.services };
            names.insert(holder.service.clone());
        }
    }

    /// Has the cluster check the change without making it. Returns its effect on subscribers.
    pub(in crate::screens) async fn check(
        &self,
        cluster: &Cluster,
    ) -> Result<v1::FolderNotices, ConsoleError> {
        Ok(self.send(cluster, true).await?.notices.unwrap_or_default())
    }

    async fn send(
        &self,
        cluster: &Cluster,
        is_dry_run: bool,
    ) -> Result<v1::RotateSecretsResponse, ConsoleError> {
        let mut request = self.request.clone();
        request.batch.get_or_insert_default().dry_run = is_dry_run;
        request.request_id = cluster.environment.random().split_at(16).0.to_vec();
        let response = call!(cluster, SecretsClient::rotate(request)).await;
        response.map_err(|error| error.explain_conflict("secret"))
    }

    /// Applies the change, and leads to the page that follows and undoes it.
    pub(in crate::screens) async fn save(
        self,
        cluster: &Cluster,
    ) -> Result<Redirect, ConsoleError> {
        let v1::RotateSecretsResponse { index, notices, .. } = self.send(cluster, false).await?;
        let notices = notices.unwrap_or_default();
        let after = look_up(cluster, &self.folder, self.before.keys()).await.map_err(|error| {
            let text = format!("The change was saved, but cannot be shown. {}", error.message);
            Status::unavailable(text)
        })?;
        let Reach { volumes, others } = self.reach(cluster, &notices).await;
        // A version that someone else has written since must not count as this change's.
        let number = |secret: &v1::Secret| {
            if secret.version_index <= index { secret.current } else { u32::MAX }
        };
        let to_step = |(name, before)| Step { before, after: after.get(&name).map(number), name };
        Ok(Redirect::to(&cluster.changes.add(Change {
            folder: self.folder,
            saved_at: cluster.now(),
            steps: self.before.into_iter().map(to_step).collect(),
            volumes: volumes.into_iter().map(|volume| volume.id).collect(),
            others,
            warnings: [self.warnings, notices.warnings].concat(),
            is_rename: self.request.batch.is_some_and(|batch| !batch.moved.is_empty()),
        })))
    }

    /// Finds the volumes and services that the change affects, and inspects the volumes.
    pub(super) async fn reach(&self, cluster: &Cluster, notices: &v1::FolderNotices) -> Reach {
        let mut references: Vec<_> = self.volumes.iter().cloned().collect();
        let mut names = BTreeSet::new();
        names.extend(self.volumes.iter().map(|name| format!("volume {name}")));
        names.extend(self.services.iter().map(|name| format!("service {name}")));

        // A new secret has no holders yet, but reaches everyone who follows its folder.
        let adds_secret = self.before.values().any(Option::is_none);
        if adds_secret {
            references.extend_from_slice(&notices.volumes);
            names.extend(notices.subscribers.iter().cloned());
        }

        let mut volumes = inspect_volumes(cluster, &references).await;
        volumes.sort_by(|left, right| name_of(left).cmp(name_of(right)));
        volumes.dedup_by(|left, right| left.id == right.id);
        // Only the volumes that could not be inspected remain as mere names.
        for volume in &volumes {
            names.remove(&format!("volume {}", name_of(volume)));
        }

        Reach { volumes, others: names.into_iter().collect() }
    }
}

/// Returns those of the first few volumes that the user can inspect.
pub(super) async fn inspect_volumes(cluster: &Cluster, references: &[String]) -> Vec<v1::Volume> {
    let calls = references.iter().take(VOLUMES_MAX).map(|reference| {
        let request = v1::InspectVolumeRequest { reference: reference.clone() };
        call!(cluster, VolumesClient::inspect_volume(request))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

pub(super) fn name_of(volume: &v1::Volume) -> &str {
    volume.spec.as_ref().map_or("", |spec| &spec.name)
}
