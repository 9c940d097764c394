//! The `Policy` service, which exports and applies the access policy as a file. `coffer_core`
//! parses the file and computes the plan.

use coffer_core::access::{Names, PolicyChange, PolicyFile};
use coffer_core::id::ObjectId;
use coffer_core::limits::IDENTITY_BINDINGS_MAX;
use coffer_core::number::saturate;
use coffer_core::state::command::Action;
use coffer_core::state::{
    Effect, ExportedPolicy, FactChange, PermissionChange, Plan, Sample, State,
};
use coffer_manager::{Manager, RequestContext};
use coffer_os::entropy;
use coffer_proto::v1;
use coffer_proto::v1::policy_server::Policy;
use tonic::{Request, Response, Status};

use super::exposure;
use super::identities::expiry_to_nanos;
use crate::api::Reply;
use crate::api::admission::ResponseStream;
use crate::api::convert::{self, request_context};
use crate::api::errors::{OrStatus as _, invalid};
use crate::node::Daemon;

impl Policy for Daemon {
    async fn export(
        &self,
        request: Request<v1::ExportPolicyRequest>,
    ) -> Reply<v1::ExportPolicyResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let v1::ExportPolicyRequest { scope, after } = request.into_inner();
        if scope.len() > IDENTITY_BINDINGS_MAX {
            return Err(invalid(format_args!(
                "a scope may have at most {IDENTITY_BINDINGS_MAX} names"
            )));
        }

        let requested = scope.iter().map(|names| Names::parse(names).map_err(invalid));
        let requested = requested.collect::<Result<_, _>>()?;
        let ExportedPolicy { scope, lines: all_lines } =
            view.state.export_policy(&permissions, requested, manager.now()).or_status()?;

        // Only the size in bytes limits a page. Each line is its own cursor.
        let remaining = all_lines.iter().filter(|line| **line > after);
        let (lines, next) =
            convert::paginate(usize::MAX, remaining.map(|line| (line, line.clone())));

        let index = view.state.policy().index();
        let scope = to_strings(&scope);
        Ok(Response::new(v1::ExportPolicyResponse { scope, lines, next, index }))
    }

    async fn plan(&self, request: Request<v1::PlanPolicyRequest>) -> Reply<v1::PolicyPlan> {
        let context = request_context(&request);
        let (manager, view, _) = self.view_for(&request).await?;
        let Plan { changes, batch, effects, notes, refusal } =
            plan(&manager, &view.state, &context, &request.get_ref().file)?;
        let change_to = |FactChange { before, after, reduces_access, .. }| v1::FactChange {
            before: before.unwrap_or_default(),
            after: after.unwrap_or_default(),
            reduces_access,
        };
        Ok(Response::new(v1::PolicyPlan {
            index: batch.index,
            changes: changes.into_iter().map(change_to).collect(),
            effects: effects.listed.into_iter().map(encode_effect).collect(),
            has_more_effects: effects.is_truncated,
            notes,
            refusal: refusal.map_or_default(|refusal| refusal.text),
        }))
    }

    async fn apply(&self, request: Request<v1::ApplyPolicyRequest>) -> Reply<v1::AccessChanged> {
        let context = request_context(&request);
        let (manager, view, _) = self.view_for(&request).await?;
        let v1::ApplyPolicyRequest { file, index } = request.into_inner();
        let Plan { batch, refusal, .. } = plan(&manager, &view.state, &context, &file)?;
        if batch.steps.is_empty() {
            return Ok(Response::new(v1::AccessChanged { index: view.state.index() }));
        }
        view.state.policy().require_index(index).or_status()?;
        refusal.map_or(Ok(()), Err).or_status()?;
        let index =
            manager.act_for(context, Action::Access(PolicyChange::Apply(batch))).await?.index;
        Ok(Response::new(v1::AccessChanged { index }))
    }

    type ExposureStream = ResponseStream<v1::ExposureResponse>;

    async fn exposure(&self, request: Request<v1::ExposureRequest>) -> Reply<Self::ExposureStream> {
        exposure::report(self, request).await.map(Response::new)
    }

    async fn list_cases(
        &self,
        request: Request<v1::ListAccessRequest>,
    ) -> Reply<v1::ListCasesResponse> {
        exposure::list_cases(self, request).await.map(Response::new)
    }

    async fn change_case(
        &self,
        request: Request<v1::ChangeCaseRequest>,
    ) -> Reply<v1::ChangeCaseResponse> {
        exposure::change_case(self, request).await.map(Response::new)
    }
}

fn plan(
    manager: &Manager,
    state: &State,
    context: &RequestContext,
    text: &str,
) -> Result<Plan, Status> {
    let file = PolicyFile::parse(text).map_err(invalid)?;
    let new_id = || ObjectId::from_entropy(entropy::random());
    state.plan_policy(&file, context.actor.as_ref(), manager.now(), new_id).or_status()
}

pub(super) fn encode_effect(effect: Effect) -> v1::Effect {
    let PermissionChange { is_gain, names, kind, verbs, except, from, until } = effect.change;
    let sample_to = |Sample { first, count, is_truncated }| v1::Sample {
        first,
        count: saturate(count),
        is_truncated,
    };
    v1::Effect {
        is_gain,
        identities: Some(sample_to(effect.identities)),
        verbs: to_strings(&verbs),
        kind: kind.to_string(),
        names: if kind.has_names() { names.to_string() } else { String::new() },
        except: to_strings(&except),
        from: from.map(expiry_to_nanos),
        until: expiry_to_nanos(until),
        objects: effect.objects.map(sample_to),
    }
}

fn to_strings(items: &[impl ToString]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}
