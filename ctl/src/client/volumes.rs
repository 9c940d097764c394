//! Calls for volumes.

use coffer_proto::api;
use coffer_proto::v1::{self, Volume, VolumeSpec};

use super::{CallError, Client, ResponseStream, all_pages};
use crate::random::request_id;

impl Client {
    pub(crate) async fn create_volume(&self, spec: VolumeSpec) -> Result<(), CallError> {
        let request = v1::CreateVolumeRequest { spec: Some(spec), request_id: request_id() };
        self.call(api::volumes::CREATE_VOLUME, request).await.map(drop)
    }

    pub(crate) async fn update_volume(
        &self,
        spec: VolumeSpec,
        expected: u64,
        force: bool,
    ) -> Result<(), CallError> {
        let request = v1::UpdateVolumeRequest {
            spec: Some(spec),
            expected: Some(expected),
            force,
            ..Default::default()
        };
        self.call(api::volumes::UPDATE_VOLUME, request).await.map(drop)
    }

    /// Lists the volumes, without their nodes and holders.
    pub(crate) async fn list_volumes(&self) -> Result<Vec<Volume>, CallError> {
        let fetch_page = async |after| {
            let request = v1::ListVolumesRequest { limit: 0, after };
            let page = self.call(api::volumes::LIST_VOLUMES, request).await?;
            Ok((page.volumes, page.next))
        };
        all_pages("volumes", fetch_page).await
    }

    pub(crate) async fn inspect_volume(&self, reference: &str) -> Result<Volume, CallError> {
        let request = v1::InspectVolumeRequest { reference: reference.to_owned() };
        self.call(api::volumes::INSPECT_VOLUME, request).await
    }

    pub(crate) async fn watch_volume(
        &self,
        reference: &str,
    ) -> Result<ResponseStream<Volume, Volume>, CallError> {
        let request = v1::InspectVolumeRequest { reference: reference.to_owned() };
        self.watch(api::volumes::WATCH_VOLUME, request, Ok).await
    }
}
