//! Serves `/v1/agent`: the instances that the caller has registered, and their checks.

mod definition;

use std::collections::BTreeMap;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use coffer_proto::spec::InstanceCheck;
use coffer_proto::v1;
use coffer_proto::v1::registrations_client::RegistrationsClient;
use serde::Serialize;

use crate::failure::Failure;
use crate::request::ApiRequest;
use crate::{Channel, response};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentService<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    meta: &'a BTreeMap<String, String>,
    port: u32,
    address: &'a str,
    weights: BTreeMap<&'static str, u8>,
    enable_tag_override: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct AgentCheck<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    id: &'a str,
    name: &'a str,
    status: &'a str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    #[serde(rename = "Type")]
    kind: &'a str,
}

/// Serves a path below `/v1/agent/`.
pub(crate) async fn serve(request: ApiRequest, path: &str) -> Result<Response, Failure> {
    let mut client = RegistrationsClient::new(request.channel.clone());
    // An ID may contain slashes.
    let segments: Vec<_> = path.splitn(3, '/').collect();
    match segments[..] {
        ["services" | "checks"] => {
            request.require(&Method::GET)?;
            let list = client.list(v1::ListRegistrationsRequest {}).await?.into_inner();
            return Ok(if path == "services" { services(&list) } else { checks(&list) });
        }
        ["service", "register"] => {
            request.require(&Method::PUT)?;
            client.register(definition::parse_service(&request.body)?).await?;
        }
        ["service", "deregister", id] => {
            request.require(&Method::PUT)?;
            let node = request.param("node").map(str::to_owned);
            client.deregister(v1::DeregisterRequest { id: id.to_owned(), node }).await?;
        }
        ["check", verb @ ("pass" | "warn" | "fail" | "update"), id] => {
            request.require(&Method::PUT)?;
            let status = match verb {
                "pass" => "passing".to_owned(),
                "warn" => "warning".to_owned(),
                "fail" => "critical".to_owned(),
                _ => definition::parse_update(&request.body)?,
            };
            client.update_check(v1::UpdateCheckRequest { id: id.to_owned(), status }).await?;
        }
        ["check", verb @ ("register" | "deregister"), ..] => {
            // Checks cannot be registered on their own. Before refusing one, mark its instance as
            // critical, so that it does not look healthy without the check.
            if verb == "register"
                && request.require(&Method::PUT).is_ok()
                && let Some(id) = definition::checked_service(&request.body)
            {
                mark_unchecked(&mut client, &id).await?;
            }
            let hint = "register them with their service";
            return Err(Failure::unsupported("separate checks", hint));
        }
        ["maintenance"] | ["service", "maintenance", _] => {
            return Err(Failure::unsupported("maintenance mode", "fail a check, or deregister"));
        }
        ["service" | "health", ..] => {
            let hint = "use /v1/agent/services or /v1/health/service/NAME";
            return Err(Failure::unsupported("looking up one instance on the agent", hint));
        }
        _ => return Err(Failure::unknown_path()),
    }
    Ok(response::text(StatusCode::OK, ""))
}

/// Makes an instance critical because a check that was meant for it has been refused. Otherwise it
/// would pass for as long as it is registered, even if it is dead.
async fn mark_unchecked(
    client: &mut RegistrationsClient<Channel>,
    id: &str,
) -> Result<(), Failure> {
    let instances = client.list(v1::ListRegistrationsRequest {}).await?.into_inner().instances;
    let Some(mut instance) = instances.into_iter().find(|instance| instance.id == id) else {
        return Ok(());
    };
    // Add the check only once, however often the client retries.
    let check_id = format!("refused:{id}");
    if instance.checks.iter().any(|check| check.id == check_id) {
        return Ok(());
    }

    // The client does not know about this TTL check, so it never makes it pass. The check starts
    // out critical and stays so, whatever its period.
    instance.checks.push(InstanceCheck {
        id: check_id,
        name: "A separate check was refused: register checks with their service".to_owned(),
        kind: "ttl".to_owned(),
        period_ms: 60_000,
        status: "critical".to_owned(),
        ..InstanceCheck::default()
    });

    // Remove the instance if the check cannot be added for any reason, such as a limit. A missing
    // instance is safer than one that keeps passing after it has died.
    if client.register(instance).await.is_err() {
        client.deregister(v1::DeregisterRequest { id: id.to_owned(), node: None }).await?;
    }
    Ok(())
}

fn services(list: &v1::ListRegistrationsResponse) -> Response {
    let services = list.instances.iter().map(|instance| AgentService {
        id: &instance.id,
        service: &instance.service,
        tags: &instance.tags,
        meta: &instance.meta,
        port: instance.port,
        address: &instance.address,
        weights: [("Passing", 1), ("Warning", 1)].into(),
        enable_tag_override: false,
    });
    response::json(&services.map(|service| (service.id, service)).collect::<BTreeMap<_, _>>())
}

fn checks(list: &v1::ListRegistrationsResponse) -> Response {
    let checks = list.instances.iter().flat_map(|instance| {
        instance.checks.iter().map(|check| AgentCheck {
            node: &list.node,
            id: &check.id,
            name: &check.name,
            status: &check.status,
            notes: "",
            output: "",
            service_id: &instance.id,
            service_name: &instance.service,
            service_tags: &instance.tags,
            kind: &check.kind,
        })
    });
    response::json(&checks.map(|check| (check.id, check)).collect::<BTreeMap<_, _>>())
}
