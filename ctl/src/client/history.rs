//! Calls that inspect and import the version history of a secret.

use coffer_core::kv::path_of;
use coffer_proto::{api, v1};

use super::{CallError, Client};
use crate::plaintext::Plaintext;

impl Client {
    /// Returns a secret's settings and versions, including deleted and destroyed ones.
    pub(crate) async fn inspect_history(&self, name: &str) -> Result<v1::KvMetadata, CallError> {
        let request = v1::KvPath { path: path_of(name) };
        self.call(api::kv::INSPECT, request).await
    }

    /// Replaces a secret's settings and labels, and creates the secret if necessary.
    pub(crate) async fn import_metadata(
        &self,
        name: &str,
        metadata: &v1::KvMetadata,
    ) -> Result<(), CallError> {
        let request = v1::KvConfigureRequest {
            path: path_of(name),
            settings: metadata.settings,
            labels: Some(v1::Labels { labels: metadata.labels.clone() }),
            ..Default::default()
        };
        self.call(api::kv::CONFIGURE, request).await.map(drop)
    }

    /// Adds a version with its original number and times, if `current` is still current. Without a
    /// value, the version is recorded as destroyed.
    pub(crate) async fn import_version(
        &self,
        name: &str,
        current: u32,
        version: v1::KvVersion,
        value: Option<Plaintext>,
    ) -> Result<(), CallError> {
        let request = v1::KvPutRequest {
            path: path_of(name),
            origin: Some(v1::KvVersion { is_destroyed: value.is_none(), ..version }),
            data: value.map_or_else(|| b"{}".to_vec(), Plaintext::danger_into_bytes),
            cas: Some(current.into()),
            merge: false,
        };
        self.call(api::kv::PUT, request).await.map(drop)
    }

    /// Deletes or destroys a version, to match its state at the source.
    pub(crate) async fn import_deletion(
        &self,
        name: &str,
        version: v1::KvVersion,
    ) -> Result<(), CallError> {
        let mark = if version.is_destroyed { v1::KvMark::Destroy } else { v1::KvMark::Delete };
        let request = v1::KvMarkRequest {
            path: path_of(name),
            mark: mark.into(),
            versions: vec![version.number],
        };
        self.call(api::kv::MARK, request).await.map(drop)
    }
}
