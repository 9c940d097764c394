//! The two calls of a key that is no session yet. Each has a connection of its own: a manager closes these within seconds, and
//! between them may come a passphrase, a touch or a browser.

use coffer_pki::token::RootDigest;
use coffer_proto::v1;
use tonic::{Code, Status};

use super::{CallError, Client, filled, remote, unreachable_managers};
use crate::context::Context;
use crate::host::Host;
use crate::session::Session;
pub(crate) use coffer_proto::v1::{LoginRequest, LoginResponse};

/// The managers of a context, to a key that is to become a session. The context's own root does not count: a first login has
/// only a digest.
pub(crate) struct Entrance<'a> {
    pub(crate) context: &'a Context,
    pub(crate) root: RootDigest,
    pub(crate) session: &'a Session,
}

/// What a manager said, and which one it was.
pub(crate) struct Answered<T> {
    pub(crate) answer: T,
    pub(crate) addr: String,
    /// The API root in PEM.
    pub(crate) root: String,
}

impl Entrance<'_> {
    /// Asks the first manager that answers what is to be signed, and about a provider of OIDC if one is named.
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

    /// Makes the key a session: at the manager that was asked before, whose challenge no other one takes, or else at the first.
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

/// A login that is refused has not ended: the manager's own words say why.
fn refusal(status: Status) -> Status {
    match status.code() {
        Code::Unauthenticated => Status::permission_denied(status.message()),
        _ => status,
    }
}
