//! Routes a call to its service by path. tonic's general-purpose router does more boxing and
//! matching than a few fixed names need.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use coffer_core::limits::REQUEST_BYTES_MAX;
use coffer_proto::v1::{
    access_server, acme_keys_server, acme_server, audit_server, backup_server, catalog_server,
    cert_authority_server, cert_profiles_server, certificates_server, certs_server, configs_server,
    consul_kv_server, consul_status_server, events_server, kv_server, monitor_server,
    mounts_server, nodes_server, policy_server, public_server, registrations_server,
    requests_server, rollouts_server, roots_server, secrets_server, services_server,
    sessions_server, swarm_server, tokens_server, volumes_server, webhook_server,
};
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::{Request, Response};
use tower::Service;

use super::errors;
use crate::node::Daemon;

/// The router for all API services.
#[derive(Clone)]
pub(super) struct Dispatch(pub Arc<Daemon>);

impl Service<Request<Body>> for Dispatch {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        macro_rules! answer {
            ($server:path) => {{
                use $server as Server;
                let server = Server::from_arc(Arc::clone(&self.0));
                server.max_decoding_message_size(REQUEST_BYTES_MAX).call(request)
            }};
        }
        match request.uri().path().split('/').nth(1).unwrap_or_default() {
            secrets_server::SERVICE_NAME => answer!(secrets_server::SecretsServer),
            kv_server::SERVICE_NAME => answer!(kv_server::KvServer),
            consul_kv_server::SERVICE_NAME => answer!(consul_kv_server::ConsulKvServer),
            mounts_server::SERVICE_NAME => answer!(mounts_server::MountsServer),
            rollouts_server::SERVICE_NAME => answer!(rollouts_server::RolloutsServer),
            configs_server::SERVICE_NAME => answer!(configs_server::ConfigsServer),
            volumes_server::SERVICE_NAME => answer!(volumes_server::VolumesServer),
            services_server::SERVICE_NAME => answer!(services_server::ServicesServer),
            catalog_server::SERVICE_NAME => answer!(catalog_server::CatalogServer),
            nodes_server::SERVICE_NAME => answer!(nodes_server::NodesServer),
            swarm_server::SERVICE_NAME => answer!(swarm_server::SwarmServer),
            tokens_server::SERVICE_NAME => answer!(tokens_server::TokensServer),
            certificates_server::SERVICE_NAME => {
                answer!(certificates_server::CertificatesServer)
            }
            certs_server::SERVICE_NAME => answer!(certs_server::CertsServer),
            cert_profiles_server::SERVICE_NAME => answer!(cert_profiles_server::CertProfilesServer),
            cert_authority_server::SERVICE_NAME => {
                answer!(cert_authority_server::CertAuthorityServer)
            }
            registrations_server::SERVICE_NAME => {
                answer!(registrations_server::RegistrationsServer)
            }
            acme_keys_server::SERVICE_NAME => answer!(acme_keys_server::AcmeKeysServer),
            acme_server::SERVICE_NAME => answer!(acme_server::AcmeServer),
            public_server::SERVICE_NAME => answer!(public_server::PublicServer),
            consul_status_server::SERVICE_NAME => answer!(consul_status_server::ConsulStatusServer),
            roots_server::SERVICE_NAME => answer!(roots_server::RootsServer),
            requests_server::SERVICE_NAME => answer!(requests_server::RequestsServer),
            sessions_server::SERVICE_NAME => answer!(sessions_server::SessionsServer),
            policy_server::SERVICE_NAME => answer!(policy_server::PolicyServer),
            events_server::SERVICE_NAME => answer!(events_server::EventsServer),
            monitor_server::SERVICE_NAME => answer!(monitor_server::MonitorServer),
            backup_server::SERVICE_NAME => answer!(backup_server::BackupServer),
            audit_server::SERVICE_NAME => answer!(audit_server::AuditServer),
            access_server::SERVICE_NAME => answer!(access_server::AccessServer),
            webhook_server::SERVICE_NAME => answer!(webhook_server::WebhookServer),
            _ => {
                let status = errors::no_such_call();
                Box::pin(async move { Ok(status.into_http()) })
            }
        }
    }
}
