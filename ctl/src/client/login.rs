//! The two calls that establish a session. Each uses its own connection, because managers close
//! unauthenticated connections within seconds, and in between the user may need to enter a
//! passphrase, touch a key or use a browser.

use coffer_pki::token::RootDigest;
use coffer_proto::{api, v1};
use tonic::{Code, Status};
use zeroize::Zeroizing;

use super::{CallError, Client, non_empty, remote, unreachable_managers};
use crate::context::Context;
use crate::host::Host;
use crate::session::Session;
pub(crate) use coffer_proto::v1::{ChallengeRequest, LoginRequest, LoginResponse};

/// A client for registering a session key with a context's managers. It verifies them against the
/// digest in `root` rather than the context's root certificate, because the first login only knows
/// the digest.
pub(crate) struct LoginClient<'a> {
    pub(crate) context: &'a Context,
    pub(crate) root: RootDigest,
    pub(crate) session: &'a Session,
}

/// A response and the manager that sent it.
pub(crate) struct ManagerResponse<T> {
    pub(crate) body: T,
    pub(crate) addr: String,
    /// The API root certificate, in PEM format.
    pub(crate) root: String,
}

impl LoginClient<'_> {
    /// Requests a login challenge from the first reachable manager.
    pub(crate) async fn challenge(
        &self,
        request: ChallengeRequest,
    ) -> Result<ManagerResponse<v1::ChallengeResponse>, CallError> {
        let ManagerResponse { body: client, addr, root } =
            self.connect(&self.context.addrs).await?;
        let response = client
            .request(async {
                client.unary(api::access::CHALLENGE, request).await.map_err(to_permission_denied)
            })
            .await?;
        non_empty(response.cluster_id.clone(), "the cluster's ID")?;
        Ok(ManagerResponse { body: response, addr, root })
    }

    /// Registers the session key with a manager. If the login answers a challenge, `challenger` is
    /// the address of the manager that issued it, since no other manager would accept the answer.
    /// Otherwise the first reachable manager is used.
    pub(crate) async fn log_in(
        &self,
        challenger: Option<String>,
        request: LoginRequest,
    ) -> Result<ManagerResponse<LoginResponse>, CallError> {
        let addrs = challenger.map_or_else(|| self.context.addrs.clone(), |addr| vec![addr]);
        let ManagerResponse { body: client, addr, root } = self.connect(&addrs).await?;
        let response = client
            .request(async {
                client.unary(api::access::LOGIN, request).await.map_err(to_permission_denied)
            })
            .await?;
        Ok(ManagerResponse { body: response, addr, root })
    }

    async fn connect(&self, addrs: &[String]) -> Result<ManagerResponse<Client>, CallError> {
        let host = Host::from_context(self.context.clone());
        let connection = Box::pin(remote::connect(addrs, self.root, self.session)).await;
        let remote::ManagerConnection { stream, addr, root } =
            connection.map_err(|error| unreachable_managers(&host, error))?;
        Ok(ManagerResponse {
            body: Client::from_stream(&host, Box::new(stream)).await?,
            addr,
            root,
        })
    }
}

impl Client {
    /// Creates a bearer token that lasts as long as the caller's login.
    pub(crate) async fn create_session_token(&self) -> Result<Zeroizing<String>, CallError> {
        let request = v1::CreateSessionRequest {
            ttl_secs: u64::MAX,
            is_renewable: true,
            ..v1::CreateSessionRequest::default()
        };
        let session = self.call(api::sessions::CREATE, request).await?;
        non_empty(session.token, "the token").map(Zeroizing::new)
    }
}

/// Converts `Unauthenticated` to `PermissionDenied`. Otherwise a rejected login would be reported
/// as an expired session, and the user would not see the manager's message.
fn to_permission_denied(status: Status) -> Status {
    match status.code() {
        Code::Unauthenticated => Status::permission_denied(status.message()),
        _ => status,
    }
}
