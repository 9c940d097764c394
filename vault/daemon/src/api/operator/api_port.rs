//! Parses changes to the API port's settings, and reports how each manager has applied them.

use std::time::Duration;

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::cluster::api_port::{
    ApiAddr, ApiCertificate, ApiChange, ApiNames, ApiSettingsError, ConsulAddr, TlsVersion,
};
use coffer_core::cluster::balancer::Balancers;
use coffer_core::secret::Class;
use coffer_core::state::State;
use coffer_manager::reports::PeerReport;
use coffer_manager::{Manager, RequestContext};
use coffer_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::api::convert::HIDDEN;
use crate::api::errors::invalid;
use crate::api::remote::secret_pair;

/// How long to wait for the managers to apply the newest settings.
const APPLY_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Parses the address and the names. The certificate is left to `parse_certificate`.
pub(super) fn parse_change(change: &v1::ApiPortChange) -> Result<ApiChange, Status> {
    let addr = change.addr.as_deref().map(ApiAddr::parse).transpose().map_err(invalid)?;
    let names = change.sets_names.then(|| ApiNames::parse(&change.names));
    let consul = change.consul_addr.as_deref().map(ConsulAddr::parse).transpose();
    let dns = change.dns_addr.as_deref().map(ApiAddr::parse).transpose();
    let balancers = change.sets_balancers.then(|| Balancers::parse(&change.balancers));
    Ok(ApiChange {
        balancers: balancers.transpose().map_err(invalid)?,
        min_tls: change.min_tls.as_deref().map(TlsVersion::parse).transpose().map_err(invalid)?,
        addr,
        consul: consul.map_err(invalid)?,
        dns: dns.map_err(|_| invalid(ApiSettingsError::DnsAddr))?,
        names: names.transpose().map_err(invalid)?,
        certificate: None,
    })
}

/// Looks up the secrets, and checks that they hold a certificate and its key.
pub(super) async fn parse_certificate(
    manager: &Manager,
    context: &RequestContext,
    secrets: &v1::ApiPortSecrets,
) -> Result<ApiCertificate, Status> {
    if secrets.chain.is_empty() && secrets.key.is_empty() {
        return Ok(ApiCertificate::Issued);
    }
    let state = manager.read().await?.state;
    let permissions = manager.permissions(&state, context);
    let find = |name| {
        let secret = permissions.find_secret(&state, Class::Secret, name);
        secret.map(|secret| secret.id).map_err(coffer_manager::CallError::from)
    };
    let chain = find(&secrets.chain)?;
    let key = find(&secrets.key)?;
    secret_pair::current(manager, &state, [chain, key]).map_err(invalid)?;
    Ok(ApiCertificate::Secrets { chain, key })
}

/// Returns the settings and each manager's listener, once the managers have caught up.
pub(super) async fn describe(
    manager: &Manager,
    context: &RequestContext,
) -> Result<v1::ApiPortResponse, Status> {
    let revision = manager.read().await?.state.api_revision();
    let managers = wait_for_listeners(manager, revision).await;

    let state = manager.read().await?.state;
    let api = state.cluster().map_or_default(|cluster| cluster.settings.api.clone());
    Ok(v1::ApiPortResponse {
        addr: api.addr.to_string(),
        consul_addr: api.consul.to_string(),
        dns_addr: api.dns.to_string(),
        balancers: api.balancers.to_strings(),
        min_tls: api.min_tls.as_str().to_owned(),
        names: api.names.as_slice().to_vec(),
        secrets: secret_names(&state, &manager.permissions(&state, context), api.certificate),
        ca: client_ca(manager, &state),
        managers,
    })
}

/// Returns the PEM certificate that clients other than `coffer` must trust, or an empty string.
pub(super) fn client_ca(manager: &Manager, state: &State) -> String {
    let root = || Some(state.cluster()?.api_root.as_ref()?.certificate.clone());
    manager.metrics().clients.custom_issuer().or_else(root).unwrap_or_default()
}

fn secret_names(
    state: &State,
    permissions: &Permissions,
    certificate: ApiCertificate,
) -> Option<v1::ApiPortSecrets> {
    let [chain, key] = certificate.secrets()?.map(|id| {
        let name = state.secrets().get(id).map(|secret| secret.name.to_string());
        name.filter(|name| permissions.may(Verb::See, Kind::Secret, name))
            .unwrap_or_else(|| HIDDEN.into())
    });
    Some(v1::ApiPortSecrets { chain, key })
}

/// Waits for the managers to apply this revision of the settings. Those that have not done so by
/// the timeout are returned without a listener.
async fn wait_for_listeners(manager: &Manager, revision: u64) -> Vec<v1::ApiPortManager> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    loop {
        let mut managers = fetch_listeners(manager).await;
        let mut is_applied = true;
        for member in &mut managers {
            if member.listener.as_ref().is_some_and(|listener| listener.revision < revision) {
                member.listener = None;
                is_applied = false;
            }
        }

        if is_applied || Instant::now() >= deadline {
            return managers;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn fetch_listeners(manager: &Manager) -> Vec<v1::ApiPortManager> {
    let reports = manager.reports().get(manager).await;
    let state = manager.consensus().view().state;
    let managers = state.managers().map(|node| v1::ApiPortManager {
        node_id: node.id.to_string(),
        hostname: node.hostname.clone(),
        listener: match reports.get(node.id.as_str()) {
            Some(PeerReport::Report(report)) => report.api.clone(),
            Some(PeerReport::Refusal { .. } | PeerReport::Silence) => None,
            None => (node.id == manager.node_id()).then(|| local_listener(manager, &state)),
        },
    });
    managers.collect()
}

/// Returns the state of this manager's API port.
pub(in crate::api) fn local_listener(manager: &Manager, state: &State) -> v1::ApiListener {
    let status = manager.metrics().clients.port_status();
    let node_addr = state.node(manager.node_id()).map_or("", |node| node.addr.as_str());
    let discovery_problem = status.discovery_problem();
    let consul_url = match &status.consul {
        Some(port) if status.is_consul_plain => format!("http://{}", port.addr),
        Some(port) => format!("https://{}", port.invitation_addr(node_addr)),
        None => String::new(),
    };
    let (addr, url) = status.port.map_or_default(|port| {
        (port.addr.to_string(), format!("https://{}", port.invitation_addr(node_addr)))
    });
    let problem =
        status.listen_problem.or(status.pair_problem).or(discovery_problem).unwrap_or_default();
    v1::ApiListener { revision: status.revision, addr, url, problem, consul_url }
}
