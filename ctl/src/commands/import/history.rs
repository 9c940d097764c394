//! Copies a secret's versions and metadata from a KV version 2 engine, oldest version first.
//!
//! Versions keep their numbers and creation times. A later run uses these to recognize what has
//! been copied, and continues from there.

use std::num::NonZeroU64;

use coffer_core::limits::VERSIONS_KEPT_MAX;
use coffer_core::secret::Class;
use coffer_proto::v1::{KvMetadata, KvVersion};

use super::report::{Outcome, Status};
use super::target::Target;
use super::vault::{PathError, Source};
use crate::client::{CallError, Client};

/// One secret that is being imported.
pub(super) struct SecretImport<'a> {
    pub(super) source: &'a Source,
    /// The path at the source, relative to the mount.
    pub(super) path: &'a str,
    /// The name at the destination.
    pub(super) name: &'a str,
    pub(super) metadata: KvMetadata,
}

impl SecretImport<'_> {
    /// Copies whatever the destination lacks, and returns the status for the report.
    pub(super) async fn import(mut self, target: &mut Target) -> Result<Status, PathError> {
        let exists =
            target.reserve_name(Class::Secret, self.name, self.path).map_err(PathError::Refused)?;
        let client = &target.client;
        // A new secret has an empty history, whose current version is 0.
        let existing =
            if exists { client.inspect_history(self.name).await? } else { KvMetadata::default() };

        // Labels that exist only here are kept, and those of `--label` override all others.
        let labels = [&existing.labels, &self.metadata.labels, &target.labels];
        self.metadata.labels = labels.into_iter().flat_map(Clone::clone).collect();

        let can_append = self.can_append_to(&existing);
        let has_all_versions = can_append && existing.current == self.metadata.current;
        let has_metadata =
            existing.labels == self.metadata.labels && existing.settings == self.metadata.settings;
        let deletions = self.deletions(&existing);
        if has_all_versions && has_metadata && deletions.is_empty() {
            return Ok(Outcome::Same.with(""));
        }

        if exists && (target.is_dry_run || !target.rotates) {
            let detail = "its versions or metadata differ from the source: --rotate updates it";
            return Ok(Outcome::Exists.with(detail));
        }
        if target.is_dry_run {
            return Ok(Outcome::New.with(self.describe_omissions(existing.current)));
        }
        // The histories have diverged, so the source's versions cannot keep their numbers.
        if !can_append {
            return self.rotate(target).await;
        }

        if !has_metadata {
            client.import_metadata(self.name, &self.metadata).await?;
        }
        // Each copied version is current for a moment, so a secret that is in use gets only the
        // newest. Otherwise its programs would receive outdated values.
        let has_holders =
            exists && !client.inspect_secret(Class::Secret, self.name).await?.holders.is_empty();
        self.append(client, existing.current, has_holders).await?;
        for version in deletions {
            client.import_deletion(self.name, version).await?;
        }

        let outcome = if exists { Outcome::Rotated } else { Outcome::Created };
        Ok(outcome.with(self.describe_omissions(existing.current)))
    }

    /// Returns whether the source's versions can follow the `existing` ones under their own
    /// numbers.
    fn can_append_to(&self, existing: &KvMetadata) -> bool {
        let Some(newest) = existing.versions.last() else { return true };
        let is_behind = newest.number < self.metadata.current;
        newest.number == existing.current
            && self.version(newest.number).is_some_and(|original| {
                original.created_at == newest.created_at
                    && (is_behind || newest.is_readable || !original.is_readable)
            })
    }

    fn version(&self, number: u32) -> Option<KvVersion> {
        self.metadata.versions.iter().copied().find(|version| version.number == number)
    }

    /// Returns the versions that were deleted or destroyed at the source after they were copied.
    fn deletions(&self, existing: &KvMetadata) -> Vec<KvVersion> {
        let changed = existing.versions.iter().filter_map(|copy| {
            let original = self
                .version(copy.number)
                .filter(|version| version.created_at == copy.created_at)?;
            let is_deleted = copy.is_readable && !original.is_readable;
            let is_destroyed = original.is_destroyed && !copy.is_destroyed;
            (is_deleted || is_destroyed).then_some(original)
        });
        changed.collect()
    }

    /// Returns the versions after `current` that fit within the limit on versions.
    fn missing_versions(&self, current: u32) -> impl Iterator<Item = &KvVersion> {
        let after = current.max(self.metadata.current.saturating_sub(VERSIONS_KEPT_MAX));
        self.metadata.versions.iter().filter(move |version| version.number > after)
    }

    async fn append(
        &self,
        client: &Client,
        mut current: u32,
        only_newest: bool,
    ) -> Result<(), PathError> {
        let is_update = current > 0;
        let should_copy =
            |version: &&KvVersion| !only_newest || version.number == self.metadata.current;
        for version in self.missing_versions(current).filter(should_copy) {
            let value = self.source.read_version(self.path, version.number).await?;
            let is_gap = value.is_none() && version.number < self.metadata.current;
            match client.import_version(self.name, current, *version, value).await {
                Ok(()) => current = version.number,
                // A granted secret must always have a value, so skip this version number.
                Err(CallError::Refused { .. }) if is_update && is_gap => {}
                Err(error) => return Err(PathError::Version(version.number, Box::new(error))),
            }
        }
        Ok(())
    }

    /// Copies only the current value, for a secret that has versions of its own.
    async fn rotate(&self, target: &Target) -> Result<Status, PathError> {
        let Some(value) = self.source.read_version(self.path, self.metadata.current).await? else {
            return Ok(Outcome::Skipped.with("it has no current value at the source"));
        };

        // The secret may require check-and-set.
        let secret = target.client.inspect_secret(Class::Secret, self.name).await?;
        let expected = NonZeroU64::new(secret.version_index);
        let mut status = target.rotate(Class::Secret, self.name, value, expected).await;
        if status.outcome == Outcome::Rotated {
            status.detail +=
                "; it has its own history here, so only the current value was imported";
        }
        Ok(status)
    }

    /// Describes what cannot be copied from the versions after `current`.
    fn describe_omissions(&self, current: u32) -> String {
        let deleted = self
            .missing_versions(current)
            .filter(|version| !version.is_readable && !version.is_destroyed);
        let deleted =
            deleted.map(|version| format!("v{}", version.number)).collect::<Vec<_>>().join(", ");
        let mut notes = Vec::new();
        if !deleted.is_empty() {
            notes.push(format!("no value for {deleted}: deleted at the source"));
        }
        if self.missing_versions(0).count() < self.metadata.versions.len() {
            notes.push(format!("only the newest {VERSIONS_KEPT_MAX} versions are kept"));
        }
        notes.join("; ")
    }
}
