//! A fake join token service that lists two fixed tokens and accepts any create request.

use coffer_proto::v1;
use tonic::{Request, Status};

use super::defaults::Tokens;
use super::{FakeService, RpcResult, respond};

const HOUR: i64 = 3_600_000_000_000;

impl Tokens for FakeService {
    async fn create(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> RpcResult<v1::CreateTokenResponse> {
        let request = request.into_inner();
        let expires_at = request
            .ttl_secs
            .map(|secs| i64::try_from(secs).expect("the TTL fits in i64") * 1_000_000_000);
        respond(v1::CreateTokenResponse {
            serves_docker: false,
            token: "SWMTKN-1-f".to_owned(),
            listed: Some(v1::Token {
                id: "tok3".to_owned(),
                role: request.role,
                expires_at,
                uses_max: request.uses,
                ..v1::Token::default()
            }),
            advertise_addr: "127.0.0.1:2377".to_owned(),
            index: 1,
        })
    }

    async fn list(&self, _: Request<v1::ListTokensRequest>) -> RpcResult<v1::ListTokensResponse> {
        let first = v1::Token {
            id: "tok1".to_owned(),
            role: v1::NodeRole::Manager.into(),
            created_at: HOUR,
            ..v1::Token::default()
        };
        let second = v1::Token {
            id: "tok2".to_owned(),
            status: v1::TokenStatus::UsedUp.into(),
            created_at: 2 * HOUR,
            uses: 2,
            uses_max: Some(2),
            ..v1::Token::default()
        };
        respond(v1::ListTokensResponse { tokens: vec![first, second], index: 1 })
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> RpcResult<v1::ChangeResponse> {
        match request.into_inner().reference.as_str() {
            "tok1" => respond(v1::ChangeResponse { index: 1 }),
            other => Err(Status::not_found(format!("token {other} not found"))),
        }
    }
}
