//! The `Tokens` service, which manages join tokens other than the two default ones.

use coffer_core::cluster::join_token::{JoinTokenStatus, Token};
use coffer_core::node::Role;
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_manager::{CreateTokenError, JoinTokenOptions};
use coffer_proto::v1;
use coffer_proto::v1::tokens_server::Tokens;
use tonic::{Request, Response, Status};

use crate::api::{convert, errors};
use crate::node::Daemon;

impl Tokens for Daemon {
    async fn create(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        let context = convert::request_context(&request, &[])?;
        let request = request.into_inner();
        let role = v1::NodeRole::try_from(request.role);
        let role = match role.map_err(|_| Status::invalid_argument("unknown role"))? {
            v1::NodeRole::Worker => Role::Worker,
            v1::NodeRole::Manager => Role::Manager,
        };
        let v1::CreateTokenRequest { ttl_secs, uses, .. } = request;
        let options = JoinTokenOptions { role, ttl_secs, uses_max: uses, returning: None };

        let manager = self.manager()?;
        let created = manager.create_token(context, options).await;
        let (id, token) = created.map_err(|error| token_error_status(&error))?;

        let (_, local) = self.cluster().await?;
        let view = manager.consensus().view();
        let listed =
            view.state.tokens().get(id).map(|token| token_message(token, view.state.clock()));
        let response = v1::CreateTokenResponse {
            token: token.to_string(),
            listed,
            serves_docker: view.state.volume_reports().any(|(_, report)| report.serves_docker),
            advertise_addr: local.addr,
            index: local.index,
        };
        Ok(convert::response_for_objects(response, vec![id.object()]))
    }

    async fn list(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        let (manager, view, _) = self.view_for(&request).await?;
        // The state's clock only advances on writes. Use the current time if it is later, because a
        // token may have expired since the last write.
        let now = view.state.clock().max(manager.now());
        let tokens = view.state.tokens().iter().map(|token| token_message(token, now)).collect();
        Ok(Response::new(v1::ListTokensResponse { tokens, index: view.state.index() }))
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let context = convert::request_context(&request, &[])?;
        let manager = self.manager()?;
        let index = manager.revoke_token(context, &request.into_inner().reference).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }
}

fn token_message(token: &Token, now: Timestamp) -> v1::Token {
    let nanos = |timestamp: Timestamp| saturate::<i64>(timestamp.nanos());
    let role = match token.role {
        Role::Worker => v1::NodeRole::Worker,
        Role::Manager => v1::NodeRole::Manager,
    };
    let status = match token.status(now) {
        JoinTokenStatus::Valid => v1::TokenStatus::Good,
        JoinTokenStatus::Expired => v1::TokenStatus::Expired,
        JoinTokenStatus::UsedUp => v1::TokenStatus::UsedUp,
        JoinTokenStatus::Revoked => v1::TokenStatus::Revoked,
    };
    v1::Token {
        id: token.id.to_string(),
        role: role.into(),
        status: status.into(),
        created_at: nanos(token.created_at),
        expires_at: token.expires_at.map(nanos),
        uses: token.uses,
        uses_max: token.uses_max,
    }
}

pub(in crate::api) fn token_error_status(error: &CreateTokenError) -> Status {
    match error {
        CreateTokenError::Ttl { .. } | CreateTokenError::Return { .. } | CreateTokenError::Uses => {
            Status::invalid_argument(error.to_string())
        }
        CreateTokenError::Call(error) => errors::call_error_status(error),
    }
}
