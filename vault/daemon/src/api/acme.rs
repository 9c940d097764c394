//! The `Acme` service, and the routes through which ACME clients reach it.

use axum::routing::any;
use axum::{Extension, Router};
use coffer_core::acme::{Account, AcmeReply, Order};
use coffer_manager::CertError;
use coffer_pki::acme::{Algorithm, Identifier, Jws, Problem, ProblemKind};
use coffer_proto::v1;
use coffer_proto::v1::acme_response::Resource;
use coffer_proto::v1::acme_server::Acme;
use coffer_raft::with_call_deadline;
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::Reply;
use super::authorize::GateLayer;
use super::convert::request_context;
use super::listener::{Peer, Proof};
use super::public::PublicClient;
use crate::node::Daemon;

/// Returns the routes below `/acme/`. Their calls pass the gate like those of any other caller who
/// has not logged in.
pub(super) fn routes(gate: &GateLayer) -> Router {
    let gate = gate.clone();
    let serve = move |Extension(PublicClient { source, origin }), request| {
        let calls = gate.calls_as(Peer::anonymous(source));
        coffer_acme::serve(coffer_acme::GrpcService::new(calls), origin, request)
    };
    Router::new().route("/acme/{*resource}", any(serve))
}

impl Acme for Daemon {
    async fn nonce(&self, _: Request<v1::AcmeNonceRequest>) -> Reply<v1::AcmeNonce> {
        Ok(Response::new(v1::AcmeNonce { nonce: self.manager()?.acme_nonce().await? }))
    }

    async fn submit(&self, request: Request<v1::AcmeRequest>) -> Reply<v1::AcmeResponse> {
        // A direct caller could claim any URL, and so relay a request signed for another server.
        let peer = request.extensions().get::<Peer>();
        if peer.is_none_or(|peer| peer.proof != Some(Proof::Anonymous)) {
            return Err(Status::permission_denied("send ACME requests to /acme/ over HTTPS"));
        }

        let context = request_context(&request);
        let manager = self.manager()?;
        let v1::AcmeRequest { url, jws } = request.into_inner();
        let jws = Jws::parse(&jws).map_err(problem_status)?;

        let reply = match with_call_deadline(manager.acme_submit(&context, &url, &jws)).await {
            Err(CertError::Acme(problem)) => return Err(problem_status(problem)),
            other => other?,
        };

        Ok(Response::new(v1::AcmeResponse {
            nonce: manager.acme_nonce().await?,
            is_created: matches!(reply, AcmeReply::NewAccount(..) | AcmeReply::NewOrder(_)),
            resource: resource(reply),
        }))
    }

    async fn renewal(&self, request: Request<v1::AcmeRenewalRequest>) -> Reply<v1::AcmeRenewal> {
        let state = self.manager()?.read().await?.state;
        let window =
            state.acme_renewal_window(&request.get_ref().certificate_id).map_err(problem_status)?;
        Ok(Response::new(v1::AcmeRenewal { start: window.start, end: window.end }))
    }
}

fn resource(reply: AcmeReply) -> Option<Resource> {
    Some(match reply {
        AcmeReply::NewAccount(new, binding) => account(&new, binding),
        AcmeReply::Account(existing) => account(&existing, String::new()),
        AcmeReply::Orders(ids) => {
            Resource::Orders(v1::AcmeOrders { ids: ids.iter().map(ToString::to_string).collect() })
        }
        AcmeReply::NewOrder(acme_order) | AcmeReply::Order(acme_order) => order(&acme_order),
        AcmeReply::Authorization(order, position) => {
            Resource::Authorization(v1::AcmeAuthorization {
                identifier: order.contents.identifiers.get(usize::from(position)).map(identifier),
                status: status(order.deactivated.contains(&position)),
                expires_at: order.expiry_secs,
            })
        }
        AcmeReply::Chain(pem) => Resource::Chain(pem),
        AcmeReply::Revoked => return None,
    })
}

fn account(account: &Account, binding: String) -> Resource {
    Resource::Account(v1::AcmeAccount {
        id: account.id.to_string(),
        status: status(account.is_deactivated),
        contacts: account.contacts.clone(),
        binding,
    })
}

fn order(order: &Order) -> Resource {
    Resource::Order(v1::AcmeOrder {
        id: order.id.to_string(),
        status: v1::AcmeStatus::from_word(order.status()).unwrap_or_default().into(),
        expires_at: order.expiry_secs,
        identifiers: order.contents.identifiers.iter().map(identifier).collect(),
        not_after: order.contents.not_after_secs,
        profile: order.contents.profile.clone(),
        replaces: order.contents.replaces.clone(),
    })
}

fn status(is_deactivated: bool) -> i32 {
    if is_deactivated { v1::AcmeStatus::Deactivated } else { v1::AcmeStatus::Valid }.into()
}

fn identifier(Identifier { kind, value }: &Identifier) -> v1::AcmeIdentifier {
    v1::AcmeIdentifier { kind: kind.clone(), value: value.clone() }
}

fn problem_status(problem: Problem) -> Status {
    let (kind, http_status) = problem.kind.parts();
    let subproblems = problem.subproblems.iter().map(|(name, subproblem)| v1::AcmeSubproblem {
        kind: subproblem.kind.parts().0.to_owned(),
        detail: subproblem.detail.clone(),
        identifier: Some(identifier(name)),
    });
    let algorithms = Algorithm::ALL.iter().map(|algorithm| algorithm.as_str().to_owned());
    let details = v1::AcmeProblem {
        kind: kind.to_owned(),
        http_status,
        subproblems: subproblems.collect(),
        algorithms: algorithms
            .filter(|_| problem.kind == ProblemKind::BadSignatureAlgorithm)
            .collect(),
        account: problem.account.clone(),
    };
    let plain = Status::from(CertError::Acme(problem));
    Status::with_details(plain.code(), plain.message(), details.encode_to_vec().into())
}
