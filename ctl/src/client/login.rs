//! The two calls of a key that is no session yet. Each has a connection of its own: a manager closes these within seconds, and
//! signing may wait for a passphrase or a touch.

use pki::token::RootDigest;
use proto::v1;
use tonic::Code;
use tonic::Status;

use super::CallError;
use super::Client;
use super::filled;
use super::remote;
use super::unreachable_managers;
use crate::context::Context;
use crate::host::Host;
use crate::session::Session;

/// What a manager wants to have signed.
pub(crate) struct Challenge {
    pub(crate) cluster_id: String,
    pub(crate) bytes: Vec<u8>,
    /// No other manager takes it.
    pub(crate) addr: String,
    /// The API root in PEM.
    pub(crate) root: String,
}

/// Asks the first manager of a context that answers. The context's own root does not count: a first login has only a digest.
pub(crate) async fn challenge(
    context: &Context,
    root: RootDigest,
    session: &Session,
) -> Result<Challenge, CallError> {
    let host = Host::of(context.clone());
    let reached = remote::connect(&context.addrs, root, session).await;
    let remote::Reached { stream, addr, root } =
        reached.map_err(|unreached| unreachable_managers(&host, unreached))?;
    let client = Client::over(&host, Box::new(stream)).await?;
    let call = async { client.access().challenge(v1::ChallengeRequest {}).await.map_err(refusal) };
    let answer = client.ask(call).await?;
    let cluster_id = filled(answer.cluster_id, "the cluster's ID")?;
    Ok(Challenge { cluster_id, bytes: answer.challenge, addr, root })
}

impl Challenge {
    /// Makes the key a session. `code` is an invitation's, or empty.
    pub(crate) async fn answer(
        &self,
        context: &Context,
        session: &Session,
        ssh_signature: String,
        code: &str,
    ) -> Result<v1::LoginResponse, CallError> {
        let host = Host::of(context.clone());
        let addrs = std::slice::from_ref(&self.addr);
        let reached = remote::connect(addrs, RootDigest::of(&self.root), session).await;
        let reached = reached.map_err(|unreached| unreachable_managers(&host, unreached))?;
        let client = Client::over(&host, Box::new(reached.stream)).await?;
        let (challenge, code) = (self.bytes.clone(), code.to_owned());
        let request = v1::LoginRequest { challenge, ssh_signature, code };
        client.ask(async { client.access().login(request).await.map_err(refusal) }).await
    }
}

/// A login that is refused has not ended: the manager's own words say why.
fn refusal(status: Status) -> Status {
    match status.code() {
        Code::Unauthenticated => Status::permission_denied(status.message()),
        _ => status,
    }
}
