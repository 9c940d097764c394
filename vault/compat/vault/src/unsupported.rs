//! Refuses the parts of Vault that Coffer does not have. They are refused with status 400, because
//! clients take a 404 to mean that a secret does not exist.

use axum::http::StatusCode;
use axum::response::Response;

use crate::envelope::{self, Envelope};
use crate::failure::Failure;
use crate::request::{ApiRequest, Operation};
use crate::{mounts, route};

/// Refuses `sys/ENDPOINT`.
pub(crate) fn sys_endpoint_error(endpoint: &str) -> Failure {
    let hint = match endpoint {
        "wrapping" => return Failure::unsupported("response wrapping", "read the secret directly"),
        "leases" | "renew" | "revoke" | "revoke-prefix" | "revoke-force" => {
            "secrets and certificates have no leases"
        }
        "policy" | "policies" => "assign roles with 'coffer access grant'",
        "capabilities" | "capabilities-accessor" => "use sys/capabilities-self",
        "audit" | "audit-hash" => "the audit log is always on; see 'coffer audit'",
        "init" => "run 'coffer cluster init'",
        "seal" | "unseal" => "use autolock and 'coffer cluster unlock'",
        "rekey" | "rotate" | "generate-root" => "keys are managed with 'coffer cluster'",
        "namespaces" => "give each team its own path instead",
        "remount" => "move secrets with 'coffer secret mv'",
        "storage" => "see 'coffer backup' and 'coffer node'",
        _ => "see docs/reference/vault-api.md",
    };
    Failure::unsupported(&format!("sys/{endpoint}"), hint)
}

/// Returns the refusal for a secrets engine, if the name is that of a well-known one.
pub(crate) fn engine_error(name: &str) -> Option<Failure> {
    let hint = match name {
        "pki" => {
            let hint = "the CA is served under any mount name; see 'coffer cert ca' and 'coffer cert profile'";
            return Some(Failure::unsupported("PKI administration through Vault's API", hint));
        }
        "identity" => "manage identities with 'coffer access'",
        "aws" | "azure" | "consul" | "cubbyhole" | "database" | "gcp" | "kubernetes" | "ldap"
        | "nomad" | "rabbitmq" | "ssh" | "totp" | "transit" => "use KV version 2 or PKI",
        _ => return None,
    };
    Some(Failure::unsupported(&format!("the {name} secrets engine"), hint))
}

/// Responds to a path that matches no endpoint.
pub(crate) async fn serve(
    request: ApiRequest,
    mount: &str,
    rest: &str,
) -> Result<Response, Failure> {
    let (endpoint, _) = route::split(rest);
    if endpoint == "detailed-metadata" {
        return Err(Failure::unsupported(endpoint, "list metadata/ instead"));
    }
    let lookup = mounts::inspect(request.channel, mount).await;
    if lookup.as_ref().is_ok_and(|mount| mount.exists) {
        return Ok(kv_v1(request.operation));
    }
    // Mounts are usually named after their engine, as in `pki_int` or `aws-prod`.
    if let Some(refusal) = mount.split(['_', '-']).next().and_then(engine_error) {
        return Err(refusal);
    }
    lookup?;
    let message = format!("no handler for route \"{mount}/{rest}\". route entry not found.");
    Err(Failure::new(StatusCode::NOT_FOUND, message))
}

/// Responds to a KV version 1 request as Vault does.
fn kv_v1(operation: Operation) -> Response {
    let command = match operation {
        Operation::Read | Operation::Head => "get",
        Operation::List => "list",
        Operation::Write => "put",
        Operation::Patch => "patch",
        Operation::Delete => "delete",
    };
    let warning = format!(
        "Invalid path for a versioned K/V secrets engine. See the API docs for the appropriate API endpoints to use. If using the OpenBao CLI, use 'bao kv {command}' for this operation."
    );
    envelope::json(StatusCode::NOT_FOUND, &Envelope::data(()).with_warning(Some(warning)))
}
