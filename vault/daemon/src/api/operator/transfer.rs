//! The calls of the `Secrets` service that rename and copy secrets.

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::name::SecretName;
use coffer_core::state::{State, Transfer};
use coffer_core::time::Timestamp;
use coffer_proto::v1;
use tonic::{Request, Response};

use crate::api::Reply;
use crate::api::convert::{self, request_context};
use crate::api::errors::OrStatus as _;
use crate::api::request_error::RequestError;
use crate::node::Daemon;

/// The maximum number of identities that are listed by name for each set of permissions.
const IDENTITIES_NAMED: usize = 100;

pub(super) async fn plan(
    daemon: &Daemon,
    request: Request<v1::PlanTransferRequest>,
) -> Reply<v1::TransferPlan> {
    let (manager, view, permissions) = daemon.view_for(&request).await?;
    let v1::PlanTransferRequest { source, target, is_move } = request.into_inner();
    let target = SecretName::parse(&target).map_err(RequestError::from)?;
    let transfer = if is_move { Transfer::Move } else { Transfer::Copy };
    let source = permissions.find_source(&view.state, transfer, &source, &target).or_status()?;
    let compare =
        |from, to| list_gained_permissions(&view.state, &permissions, [from, to], manager.now());
    let changed = [target.as_str()].into_iter().chain(is_move.then(|| source.name.as_str()));
    let plan = v1::TransferPlan {
        subscribers: permissions.subscribers(&view.state, changed).map(|(name, _)| name).collect(),
        id: source.id.to_string(),
        gains: compare(&source.name, &target),
        losses: if is_move { compare(&target, &source.name) } else { Vec::new() },
    };
    Ok(convert::response_for_named_object(plan, source.id, source.name.as_str()))
}

/// Lists who has more permissions on `to` than on `from`. A caller who may not see who has access
/// to `to` only receives counts.
fn list_gained_permissions(
    state: &State,
    permissions: &Permissions,
    [from, to]: [&SecretName; 2],
    now: Timestamp,
) -> Vec<v1::TransferEffect> {
    let max_named =
        if permissions.may(Verb::See, Kind::Access, to.as_str()) { IDENTITIES_NAMED } else { 0 };
    let gains = state.policy().gains(from, to, now).into_iter();
    gains
        .map(|(verbs, identities)| v1::TransferEffect {
            verbs: verbs.iter().map(ToString::to_string).collect(),
            identities: identities.iter().take(max_named).map(ToString::to_string).collect(),
            unnamed: identities.len().saturating_sub(max_named).try_into().unwrap_or(u64::MAX),
        })
        .collect()
}

pub(super) async fn apply(
    daemon: &Daemon,
    transfer: Transfer,
    request: Request<v1::TransferRequest>,
) -> Reply<v1::ChangeResponse> {
    let context = request_context(&request);
    let manager = daemon.manager()?;
    let v1::TransferRequest { source, target } = request.into_inner();
    let target = SecretName::parse(&target).map_err(RequestError::from)?;
    let changed = match transfer {
        Transfer::Move => manager.rename_secret(context, &source, target).await?,
        Transfer::Copy => manager.copy_secret(context, &source, target).await?,
    };
    Ok(Response::new(v1::ChangeResponse { index: changed.index }))
}
