//! The `Tokens` service, which manages join tokens other than the two default ones.

use coffer_core::cluster::join_token::{JoinTokenStatus, Token};
use coffer_core::time::Timestamp;
use coffer_manager::{CreateTokenError, JoinTokenOptions};
use coffer_proto::v1;
use coffer_proto::v1::tokens_server::Tokens;
use tonic::{Request, Response, Status};

use super::nodes;
use crate::api::convert::{self, nanos};
use crate::api::enums::ToWire as _;
use crate::api::errors::invalid;
use crate::api::{Reply, errors};
use crate::node::Daemon;

impl Tokens for Daemon {
    async fn create(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Reply<v1::CreateTokenResponse> {
        let context = convert::request_context(&request);
        let v1::CreateTokenRequest { role, ttl_secs, uses } = request.into_inner();
        let role = v1::NodeRole::try_from(role).map_err(|_| invalid("unknown role"))?;
        let options =
            JoinTokenOptions { role: nodes::role(role), ttl_secs, uses_max: uses, returning: None };

        let manager = self.manager()?;
        let (id, token) =
            manager.create_token(context, options).await.map_err(token_error_status)?;

        let (_, local_node) = self.cluster().await?;
        let view = manager.consensus().view();
        let listed =
            view.state.tokens().get(id).map(|stored| token_message(stored, view.state.clock()));
        let response = v1::CreateTokenResponse {
            token: token.to_string(),
            listed,
            serves_docker: view.state.volume_reports().any(|(_, report)| report.serves_docker),
            advertise_addr: local_node.addr,
            index: local_node.index,
        };
        Ok(convert::response_for_objects(response, vec![id.object()]))
    }

    async fn list(&self, request: Request<v1::ListTokensRequest>) -> Reply<v1::ListTokensResponse> {
        let (manager, view, _) = self.view_for(&request).await?;
        // The state's clock only advances on writes. Use the current time if it is later, because a
        // token may have expired since the last write.
        let now = view.state.clock().max(manager.now());
        let tokens = view.state.tokens().iter().map(|token| token_message(token, now)).collect();
        Ok(Response::new(v1::ListTokensResponse { tokens, index: view.state.index() }))
    }

    async fn revoke(&self, request: Request<v1::RevokeTokenRequest>) -> Reply<v1::ChangeResponse> {
        let context = convert::request_context(&request);
        let manager = self.manager()?;
        let index = manager.revoke_token(context, &request.into_inner().reference).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }
}

fn token_message(token: &Token, now: Timestamp) -> v1::Token {
    let status = match token.status(now) {
        JoinTokenStatus::Valid => v1::TokenStatus::Good,
        JoinTokenStatus::Expired => v1::TokenStatus::Expired,
        JoinTokenStatus::UsedUp => v1::TokenStatus::UsedUp,
        JoinTokenStatus::Revoked => v1::TokenStatus::Revoked,
    };
    v1::Token {
        id: token.id.to_string(),
        role: token.role.to_wire(),
        status: status.into(),
        created_at: nanos(token.created_at),
        expires_at: token.expires_at.map(nanos),
        uses: token.uses,
        uses_max: token.uses_max,
    }
}

pub(in crate::api) fn token_error_status(error: CreateTokenError) -> Status {
    match error {
        CreateTokenError::Ttl { .. } | CreateTokenError::Return { .. } | CreateTokenError::Uses => {
            Status::invalid_argument(error.to_string())
        }
        CreateTokenError::Call(error) => errors::call_error_status(&error),
    }
}
