//! The two calls that establish a session. Each uses its own connection, because managers close
//! unauthenticated connections within seconds, and in between the user may need to enter a
//! passphrase, touch a key or use a browser.

use coffer_pki::token::RootDigest;
use coffer_proto::v1;
use tonic::{Code, Status};

use super::{CallError, Client, filled, remote, unreachable_managers};
use crate::context::Context;
use crate::host::Host;
use crate::session::Session;
pub(crate) use coffer_proto::v1::{LoginRequest, LoginResponse};

/// A client for registering a session key with a context's managers. It pins `root` rather than the
/// context's certificate, because only the digest is known on a first login.
pub(crate) struct Entrance<'a> {
    pub(crate) context: &'a Context,
    pub(crate) root: RootDigest,
    pub(crate) session: &'a Session,
}

/// A response and the manager that sent it.
pub(crate) struct Answered<T> {
    pub(crate) answer: T,
    pub(crate) addr: String,
    /// The API root in PEM.
    pub(crate) root: String,
}

impl Entrance<'_> {
    /// Requests a login challenge from the first reachable manager, along with the OIDC provider's
    /// settings if one is named.
    pub(crate) async fn challenge(
        &self,
        provider: Option<String>,
    ) -> Result<Answered<v1::ChallengeResponse>, CallError> {
        let Answered { answer: client, addr, root } = self.connect(&self.context.addrs).await?;
        let request = v1::ChallengeRequest { provider };
        let answer =
            client.ask(async { client.access().challenge(request).await.map_err(refusal) }).await?;
        filled(answer.cluster_id.clone(), "the cluster's ID")?;
        Ok(Answered { answer, addr, root })
    }

    /// Registers the key as a session. Uses the manager that issued the challenge, if any, since no
    /// other would accept it. Otherwise uses the first reachable manager.
    pub(crate) async fn log_in(
        &self,
        asked: Option<String>,
        request: LoginRequest,
    ) -> Result<Answered<LoginResponse>, CallError> {
        let addrs = asked.map_or_else(|| self.context.addrs.clone(), |addr| vec![addr]);
        let Answered { answer: client, addr, root } = self.connect(&addrs).await?;
        let answer =
            client.ask(async { client.access().login(request).await.map_err(refusal) }).await?;
        Ok(Answered { answer, addr, root })
    }

    async fn connect(&self, addrs: &[String]) -> Result<Answered<Client>, CallError> {
        let host = Host::of(self.context.clone());
        let reached = Box::pin(remote::connect(addrs, self.root, self.session)).await;
        let remote::Reached { stream, addr, root } =
            reached.map_err(|unreached| unreachable_managers(&host, unreached))?;
        Ok(Answered { answer: Client::over(&host, Box::new(stream)).await?, addr, root })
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
