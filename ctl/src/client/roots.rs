//! The swarm's root, and its rotation.

use coffer_proto::v1;
use coffer_proto::v1::roots_client::RootsClient;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status};
use zeroize::Zeroize;

use super::{Answers, CallError, Channel, Client, filled};
use crate::codec::{Wipe, Wiped, WipingCodec};
use crate::objects::{RootPhase, RootRotation, RootStatus, RootWanted};

impl Wipe for v1::RotateRootRequest {
    fn wipe(&mut self) {
        self.key.zeroize();
    }
}

impl Client {
    fn roots(&self) -> RootsClient<Channel> {
        RootsClient::new(self.channel.clone())
    }

    /// Begins a rotation; gives its number.
    pub(crate) async fn rotate_root(&self, wanted: RootWanted) -> Result<Vec<String>, CallError> {
        let request = Wiped(v1::RotateRootRequest {
            certificate: wanted.certificate,
            key: wanted.key.map(|key| key.danger_into_bytes()).unwrap_or_default(),
            lifetime_secs: wanted.lifetime_secs,
            for_all: wanted.is_for_all,
            compromised: wanted.is_compromised,
            external: wanted.external,
        });
        let path = PathAndQuery::from_static("/coffer.v1.Roots/Rotate");
        let mut caller = tonic::client::Grpc::new(self.channel.clone());
        let call = async {
            caller.ready().await.map_err(|error| Status::from_error(error.into()))?;
            let codec = WipingCodec::<_, v1::RotateRootResponse>::new();
            caller.unary(Request::new(request), path, codec).await
        };
        Ok(self.ask_within(crate::limits::JOIN_DEADLINE, call).await?.demoted)
    }

    /// Takes the rotation back that goes on.
    pub(crate) async fn abort_root(&self) -> Result<(), CallError> {
        self.ask(self.roots().abort(v1::AbortRootRequest {})).await.map(drop)
    }

    /// Says who signs by the root in use: the managers, if it is nobody.
    pub(crate) async fn sign_by(&self, external: Vec<String>) -> Result<(), CallError> {
        self.ask(self.roots().sign_by(v1::SignByRequest { external })).await.map(drop)
    }

    pub(crate) async fn root_status(&self) -> Result<RootStatus, CallError> {
        status(self.ask(self.roots().status(v1::RootStatusRequest {})).await?)
    }

    /// The same, at once and after each change.
    pub(crate) async fn watch_root(
        &self,
    ) -> Result<Answers<v1::RootStatusResponse, RootStatus>, CallError> {
        let stream = self.ask(self.roots().watch(v1::RootStatusRequest {})).await?;
        Ok(Answers::new(&self.host, stream, true, status))
    }
}

fn status(answer: v1::RootStatusResponse) -> Result<RootStatus, CallError> {
    Ok(RootStatus {
        certificate: filled(answer.certificate, "the root's certificate")?,
        rotation: answer.rotation.map(rotation),
        away: answer.away.into_iter().map(named).collect(),
        backup_at: Some(answer.backup_at).filter(|at| *at > 0),
        external: answer.external,
        bundle: filled(answer.bundle, "the bundle of roots")?,
    })
}

fn named(node: v1::RootNode) -> String {
    let v1::RootNode { id, hostname } = node;
    if hostname.is_empty() { id } else { format!("{id} ({hostname})") }
}

fn rotation(wire: v1::RootRotation) -> RootRotation {
    let phase = match wire.phase() {
        v1::RootPhase::Prepared => RootPhase::Prepared,
        v1::RootPhase::Trusting => RootPhase::Trusting,
        v1::RootPhase::Reissuing => RootPhase::Reissuing,
        v1::RootPhase::Retiring => RootPhase::Retiring,
        v1::RootPhase::Withdrawing => RootPhase::Withdrawing,
    };
    let digest = wire.digest.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    RootRotation {
        phase,
        digest,
        nodes: wire.nodes,
        certified: wire.certified,
        trusting: wire.trusting,
        missing: wire.missing.into_iter().map(named).collect(),
        stale: wire.stale.into_iter().map(named).collect(),
        is_taken_back: wire.is_taken_back,
        is_compromised: wire.is_compromised,
        is_unvouched: wire.is_unvouched,
    }
}
