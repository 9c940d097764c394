//! The `Requests` service, for requesting roles and approving or denying those requests.

use coffer_core::access::{
    AccessRequest, Decision, Names, Permissions, PolicyChange, RequestChange, RequestedGrant, Role,
    Verdict,
};
use coffer_core::audit::attribution::Note;
use coffer_core::id::ObjectId;
use coffer_core::state::State;
use coffer_core::state::command::Action;
use coffer_core::time::Timestamp;
use coffer_manager::{Manager, RequestContext};
use coffer_os::entropy;
use coffer_proto::v1;
use coffer_proto::v1::requests_server::Requests;
use tonic::{Request, Response, Status};

use super::access::preview_change;
use super::identities::encode_binding;
use super::policy::encode_effect;
use crate::api::Reply;
use crate::api::convert::{self, nanos, request_context};
use crate::api::enums::ToWire as _;
use crate::api::errors::invalid;
use crate::node::Daemon;

/// The maximum number of possible approvers listed for a request.
const APPROVERS_SHOWN: usize = 5;

type CloseResult = Reply<v1::AccessRequest>;

impl Requests for Daemon {
    async fn create(
        &self,
        request: Request<v1::CreateAccessRequest>,
    ) -> Reply<v1::CreateAccessResponse> {
        let context = request_context(&request);
        let (manager, view, _) = self.view_for(&request).await?;
        let v1::CreateAccessRequest { role, names, duration_secs, reason } = request.into_inner();

        let permissions = manager.permissions(&view.state, &context);
        let identity = permissions.identity().ok_or_else(|| {
            Status::failed_precondition(
                "only an identity can request a role, and this caller has none. See: coffer whoami",
            )
        })?;

        let grant = RequestedGrant {
            identity: identity.name.clone(),
            role: Role::parse(&role).map_err(invalid)?,
            names: Names::parse(&names).map_err(invalid)?,
            duration_secs,
            reason: Note::new(&reason),
        };
        let approvers = view.state.policy().approvers(&grant, manager.now(), APPROVERS_SHOWN);

        let id = ObjectId::from_entropy(entropy::random());
        let change = RequestChange::Open(id, grant);
        let created = propose(&manager, context, &view.state, change).await?;
        let approvers = approvers.iter().map(ToString::to_string).collect();
        Ok(Response::new(v1::CreateAccessResponse { request: Some(created), approvers }))
    }

    async fn list(
        &self,
        request: Request<v1::ListAccessRequest>,
    ) -> Reply<v1::ListRequestsResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let (after, limit) = convert::page(request.get_ref().limit, &request.get_ref().after);
        let after = after.map(|id| ObjectId::parse(id.as_str())).transpose().map_err(invalid)?;
        let state = &view.state;
        let now = manager.now();
        let visible = state.policy().requests_for(&permissions, after, now);
        let messages = visible.map(|request| {
            (request.id.as_str(), encode_request(state, &permissions, request, now))
        });
        let (requests, next) = convert::paginate(limit, messages);
        Ok(Response::new(v1::ListRequestsResponse { requests, next }))
    }

    async fn approve(&self, request: Request<v1::CloseAccessRequest>) -> CloseResult {
        self.close_request(request, Verdict::Approved).await
    }

    async fn deny(&self, request: Request<v1::CloseAccessRequest>) -> CloseResult {
        self.close_request(request, Verdict::Denied).await
    }

    async fn withdraw(&self, request: Request<v1::CloseAccessRequest>) -> CloseResult {
        self.close_request(request, Verdict::Withdrawn).await
    }
}

impl Daemon {
    async fn close_request(
        &self,
        request: Request<v1::CloseAccessRequest>,
        verdict: Verdict,
    ) -> CloseResult {
        let context = request_context(&request);
        let (manager, view, _) = self.view_for(&request).await?;
        let id = ObjectId::parse(&request.into_inner().id).map_err(invalid)?;
        let decided_by = manager
            .permissions(&view.state, &context)
            .identity()
            .map(|identity| identity.name.clone());
        let change = RequestChange::Close(id, Decision { verdict, decided_by });
        propose(&manager, context, &view.state, change).await.map(Response::new)
    }
}

/// Validates a change against the current state, and then proposes it. Any caller may request a
/// role, so invalid requests must be rejected before they reach the Raft log.
async fn propose(
    manager: &Manager,
    context: RequestContext,
    state: &State,
    change: RequestChange,
) -> Result<v1::AccessRequest, Status> {
    let (RequestChange::Open(id, _) | RequestChange::Close(id, _)) = change;
    let change = PolicyChange::Request(change);
    let permissions = manager.permissions(state, &context);
    let now = manager.now();
    let new_policy = preview_change(state, &permissions, &change, now)?;
    Box::pin(manager.act_for(context, Action::Access(change))).await?;

    let request = new_policy
        .requests()
        .find(|request| request.id == id)
        .expect("the step created or closed this request");
    Ok(encode_request(state, &permissions, request, now))
}

fn encode_request(
    state: &State,
    permissions: &Permissions,
    request: &AccessRequest,
    now: Timestamp,
) -> v1::AccessRequest {
    let AccessRequest { id, grant, until, decision, .. } = request;
    let new_policy =
        decision.is_none().then(|| state.policy().with_approved(grant, now).ok()).flatten();
    let effects = new_policy
        .map(|new_policy| state.effects(&new_policy, [&grant.identity], permissions, now));
    let closed_by = decision.as_ref().and_then(|decision| decision.decided_by.as_ref());
    v1::AccessRequest {
        id: id.to_string(),
        binding: Some(encode_binding(&grant.binding(now))),
        duration_secs: grant.duration_secs,
        reason: grant.reason.as_str().to_owned(),
        until: nanos(*until),
        status: decision.as_ref().map_or_else(
            || v1::AccessRequestStatus::Open.into(),
            |decision| decision.verdict.to_wire(),
        ),
        closed_by: closed_by.map_or_default(ToString::to_string),
        effects: effects.unwrap_or_default().listed.into_iter().map(encode_effect).collect(),
    }
}
