//! Handles service requests by turning each into one command.

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_core::access::{Kind, Verb};
use coffer_core::id::ServiceId;
use coffer_core::limits::TASK_CHANGES_MAX;
use coffer_core::service::task::TaskState;
use coffer_core::service::{Service, ServiceSpec, refuse_job_to_service, refuse_stale_pins};
use coffer_core::state::command::{Action, ServiceAction, TaskChange, UpdateService};
use coffer_os::entropy;

use super::{CallError, Changed, Manager, RequestContext};

impl Manager {
    /// Creates a service.
    pub async fn create_service(
        &self,
        context: RequestContext,
        spec: ServiceSpec,
    ) -> Result<Changed, CallError> {
        let spec = spec.checked()?;
        let id = ServiceId::from_entropy(entropy::random());
        self.act_for(context, Action::Service(ServiceAction::Create(id, Box::new(spec)))).await
    }

    /// Replaces a service's spec, provided that it has not changed since the caller saw it.
    pub async fn update_service(
        &self,
        context: RequestContext,
        reference: &str,
        expected: Option<u64>,
        spec: ServiceSpec,
    ) -> Result<Changed, CallError> {
        let spec = spec.checked()?;
        let service = self.find_service(&context, reference).await?;
        refuse_job_to_service(&service, &spec)?;
        // Only run this check for callers who may read the service's spec.
        let permissions = self.permissions_now(context.actor.as_ref());
        if permissions.may(Verb::Read, Kind::Service, service.spec.name.as_str()) {
            refuse_stale_pins(&service, &spec)?;
        }
        let id = service.id;
        let expected = expected.or(Some(service.meta.version_index));
        let update = UpdateService { id, expected, spec: Box::new(spec) };
        self.change(context, vec![id.object()], Action::Service(ServiceAction::Update(update)))
            .await
    }

    /// Restores a service's previous spec.
    pub async fn rollback_service(
        &self,
        context: RequestContext,
        reference: &str,
        expected: Option<u64>,
    ) -> Result<Changed, CallError> {
        let service = self.find_service(&context, reference).await?;
        let id = service.id;
        let expected = expected.or(Some(service.meta.version_index));
        let action = Action::Service(ServiceAction::Rollback(id, expected));
        self.change(context, vec![id.object()], action).await
    }

    /// Removes a service.
    pub async fn remove_service(
        &self,
        context: RequestContext,
        reference: &str,
    ) -> Result<Changed, CallError> {
        let service = self.find_service(&context, reference).await?;
        let action = Action::Service(ServiceAction::Remove(service.id));
        self.change(context, vec![service.id.object()], action).await
    }

    /// Kills a service's tasks that are stopping. Stock Docker Engines do not support this, so
    /// their tasks are skipped. Returns the number of tasks killed, and the hostnames of the
    /// engines that were skipped.
    pub async fn kill_tasks(
        &self,
        context: RequestContext,
        reference: &str,
    ) -> Result<(usize, BTreeSet<String>), CallError> {
        let state = self.read().await?.state;
        let mut changes = Vec::new();
        let mut engines = BTreeSet::new();
        for task in state.stopping_tasks(reference) {
            match state.node(task.node).filter(|node| node.engine.is_some()) {
                Some(engine) => drop(engines.insert(engine.hostname.clone())),
                None => changes.push(TaskChange::Desire(task.id, TaskState::KILL)),
            }
        }
        drop(state);
        for batch in changes.chunks(TASK_CHANGES_MAX) {
            let action = Action::Service(ServiceAction::ChangeTasks(batch.to_vec()));
            self.act_for(context.clone(), action).await?;
        }
        Ok((changes.len(), engines))
    }

    /// Looks up a service in an up-to-date view. Updates should be conditional on the returned
    /// version, because the root user could restrict the service to root in the meantime.
    async fn find_service(
        &self,
        context: &RequestContext,
        reference: &str,
    ) -> Result<Arc<Service>, CallError> {
        let view = self.read().await?;
        Ok(Arc::clone(self.permissions(&view.state, context).find_service(&view.state, reference)?))
    }
}
