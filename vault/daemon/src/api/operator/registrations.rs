//! The `Registrations` service, with which programs add themselves to the service catalog.

use std::net::IpAddr;

use coffer_core::access::{Kind, Permissions, RequiredPermission, Verb};
use coffer_core::catalog::instance_spec::InstanceError;
use coffer_core::catalog::registration::{Owner, Registration, RegistrationAction};
use coffer_core::catalog::worker_address;
use coffer_core::id::ObjectId;
use coffer_manager::RequestContext;
use coffer_os::entropy;
use coffer_proto::v1::registrations_server::Registrations;
use coffer_proto::{spec, v1};
use coffer_service_spec::instance;
use tonic::{Request, Response, Status};

use crate::api::Reply;
use crate::api::convert::request_context;
use crate::api::errors::{OrStatus as _, invalid};
use crate::node::Daemon;

impl Registrations for Daemon {
    async fn register(
        &self,
        request: Request<spec::InstanceSpec>,
    ) -> Reply<v1::RegistrationResponse> {
        let context = request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let (owner, agent) = caller(&context, &permissions)?;

        let spec = instance::from_message(request.into_inner()).map_err(invalid)?;
        let required =
            RequiredPermission::new(Verb::Register, Kind::Service, spec.service.as_str());
        permissions.require(&required).or_status()?;

        // An instance without an address is reached at the one that registered it.
        let address = spec.address.unwrap_or(agent);
        // Apply the rules for a worker's address, which allow loopback only from loopback.
        if worker_address(address, Some(agent)).is_none() {
            return Err(Status::invalid_argument(
                "invalid Address: use one that other machines can reach",
            ));
        }

        // Refuse probes if the caller's address came from a load balancer. Anyone who could forge
        // that address could aim them at any host.
        let is_forwarded = context.actor.as_ref().is_some_and(|actor| actor.balancer.is_some());
        if is_forwarded && spec.probes().next().is_some() {
            return Err(invalid(InstanceError::ForwardedAddress));
        }
        let reserved_ports = view.state.reserved_ports(&self.local_ports());
        for probe in spec.probes() {
            probe.require_allowed(agent, &reserved_ports).map_err(invalid)?;
        }

        let serial = ObjectId::from_entropy(entropy::random());
        manager.register(context, view, Registration { serial, owner, agent, spec }).await?;
        Ok(Response::new(v1::RegistrationResponse {}))
    }

    async fn deregister(
        &self,
        request: Request<v1::DeregisterRequest>,
    ) -> Reply<v1::RegistrationResponse> {
        let context = request_context(&request);
        let (manager, view, permissions) = self.view_for(&request).await?;
        let (owner, agent) = caller(&context, &permissions)?;
        let v1::DeregisterRequest { id, node } = request.into_inner();
        let node = node.as_deref().map(str::parse::<IpAddr>).transpose().map_err(invalid)?;

        // With `node`, an admin can remove anyone's instance. Otherwise, callers remove their own.
        let named =
            view.state.registrations().iter().filter(|registration| registration.spec.id == id);
        let selected = named.filter(|registration| match node {
            Some(node) => {
                registration.agent == node && is_allowed(&permissions, Verb::Remove, registration)
            }
            None => registration.agent == agent && registration.owner == owner,
        });
        let serials: Vec<_> = selected.map(|registration| registration.serial).collect();
        drop(view);

        // As in Consul, a program may repeat its own deregistration. Finding no instance is an
        // error only if the request names a node.
        if serials.is_empty() && node.is_some() {
            return Err(Status::not_found(
                "Unknown service ID: pass the instance's Node as ?node=IP, and use an admin's \
                 token",
            ));
        }

        for serial in serials {
            let action = RegistrationAction::Deregister(serial);
            manager.change_registrations(context.clone(), action).await?;
        }
        Ok(Response::new(v1::RegistrationResponse {}))
    }

    async fn update_check(
        &self,
        request: Request<v1::UpdateCheckRequest>,
    ) -> Reply<v1::RegistrationResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let (owner, agent) = caller(&request_context(&request), &permissions)?;
        let v1::UpdateCheckRequest { id, status } = request.into_inner();
        let status = instance::parse_status(&status).map_err(invalid)?;
        let registration =
            view.state.registrations().of_agent(owner.id, agent).find(|registration| {
                registration.spec.check(&id).is_some_and(|check| check.probe.is_none())
                    && is_allowed(&permissions, Verb::Register, registration)
            });
        let serial = registration.map(|registration| registration.serial).ok_or_else(|| {
            Status::not_found(format!(
                "Unknown check ID: {} has no such TTL check at {agent}. Register the service again",
                owner.name
            ))
        })?;
        drop(view);
        manager.update_check(serial, &id, status).await?;
        Ok(Response::new(v1::RegistrationResponse {}))
    }

    async fn list(
        &self,
        request: Request<v1::ListRegistrationsRequest>,
    ) -> Reply<v1::ListRegistrationsResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let (owner, agent) = caller(&request_context(&request), &permissions)?;
        let registrations = view.state.registrations().of_agent(owner.id, agent);
        let visible =
            registrations.filter(|registration| is_allowed(&permissions, Verb::See, registration));
        let instances =
            visible.map(|registration| instance::to_message(&registration.spec)).collect();
        Ok(Response::new(v1::ListRegistrationsResponse { node: agent.to_string(), instances }))
    }
}

/// Returns the caller's identity, and the source address of its connection.
fn caller(context: &RequestContext, permissions: &Permissions) -> Result<(Owner, IpAddr), Status> {
    let owner = permissions
        .identity()
        .map(|identity| Owner { id: identity.id, name: identity.name.clone() });
    let address = context.actor.as_ref().and_then(|actor| Some(actor.address?.to_canonical()));
    owner.zip(address).ok_or_else(|| {
        Status::failed_precondition("instances belong to an identity and an address: use a token")
    })
}

fn is_allowed(permissions: &Permissions, verb: Verb, instance: &Registration) -> bool {
    permissions.may(verb, Kind::Service, instance.spec.service.as_str())
}
