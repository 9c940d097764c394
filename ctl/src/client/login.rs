//! The two calls that establish a session. Each uses its own connection, because managers close
//! unauthenticated connections within seconds, and in between the user may need to enter a
//! passphrase, touch a key or use a browser.

use coffer_pki::token::RootDigest;
use coffer_proto::v1;
use tonic::{Code, Status};

use super::{CallError, Client, non_empty, remote, unreachable_managers};
use crate::context::Context;
use crate::host::Host;
use crate::session::Session;
pub(crate) use coffer_proto::v1::{LoginRequest, LoginResponse};

/// A client for registering a session key with a context's managers. It pins `root` rather than the
/// context's certificate, because only the digest is known on a first login.
pub(crate) struct LoginClient<'a> {
    pub(crate) context: &'a Context,
    pub(crate) root: RootDigest,
    pub(crate) session: &'a Session,
}

/// A response and the manager that sent it.
pub(crate) struct ManagerResponse<T> {
    pub(crate) answer: T,
    pub(crate) addr: String,
    /// The API root in PEM.
    pub(crate) root: String,
}

impl LoginClient<'_> {
    /// Requests a login challenge from the first reachable manager, along with the OIDC provider's
    /// settings if one is named.
    pub(crate) async fn challenge(
        &self,
        provider: Option<String>,
    ) -> Result<ManagerResponse<v1::ChallengeResponse>, CallError> {
        let ManagerResponse { answer: client, addr, root } =
            self.connect(&self.context.addrs).await?;
        let request = v1::ChallengeRequest { provider };
        let answer = client
            .request(async { client.access().challenge(request).await.map_err(refusal) })
            .await?;
        non_empty(answer.cluster_id.clone(), "the cluster's ID")?;
        Ok(ManagerResponse { answer, addr, root })
    }

    /// Registers the key as a session. Uses the manager that issued the challenge, if any, since no
    /// other would accept it. Otherwise uses the first reachable manager.
    pub(crate) async fn log_in(
        &self,
        asked: Option<String>,
        request: LoginRequest,
    ) -> Result<ManagerResponse<LoginResponse>, CallError> {
        let addrs = asked.map_or_else(|| self.context.addrs.clone(), |addr| vec![addr]);
        let ManagerResponse { answer: client, addr, root } = self.connect(&addrs).await?;
        let answer =
            client.request(async { client.access().login(request).await.map_err(refusal) }).await?;
        Ok(ManagerResponse { answer, addr, root })
    }

    async fn connect(&self, addrs: &[String]) -> Result<ManagerResponse<Client>, CallError> {
        let host = Host::of(self.context.clone());
        let reached = Box::pin(remote::connect(addrs, self.root, self.session)).await;
        let remote::ManagerConnection { stream, addr, root } =
            reached.map_err(|unreached| unreachable_managers(&host, unreached))?;
        Ok(ManagerResponse {
            answer: Client::from_stream(&host, Box::new(stream)).await?,
            addr,
            root,
        })
    }
}

/// Keeps a rejected login from being reported as an expired session, so that the user sees the
/// manager's message.
fn refusal(status: Status) -> Status {
    match status.code() {
        Code::Unauthenticated => Status::permission_denied(status.message()),
        _ => status,
    }
}
