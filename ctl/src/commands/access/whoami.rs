//! `coffer whoami` and `coffer can-i`: the caller's identity and permissions.

use coffer_core::access::{Kind, Verb};
use serde_json::{Value, json};

use super::display;
use crate::args::CanIArgs;
use crate::client::{CanIResponse, Client, WhoAmIResponse};
use crate::context::LOCAL;
use crate::exit::Failure;
use crate::host::Host;
use crate::lines::LineFormat;
use crate::out;

/// The exit code when the permission is denied.
const CODE_DENIED: u8 = 1;

/// A newline and enough indentation to align each list item under the first one.
const NEXT_LINE: &str = "\n           ";

/// Shows the caller's identity, login and bindings.
pub(crate) async fn who_am_i(host: &Host, format: Option<&str>) -> Result<(), Failure> {
    let format = LineFormat::parse(format)?;
    let caller = Client::connect(host).await?.who_am_i().await?;
    let context = host.context().map_or(LOCAL, |context| context.name.as_str());
    let fields = caller_to_json(&caller, context);
    Ok(out::line(format.render(&fields, || format_caller(&caller, context))?)?)
}

/// Describes the caller's identity, login and permissions, with one labeled line for each.
fn format_caller(caller: &WhoAmIResponse, context: &str) -> String {
    let identity = match caller.identity.as_str() {
        "" if caller.is_root => "root".to_owned(),
        "" => "none".to_owned(),
        name if caller.is_suspended => format!("{name} (suspended)"),
        name => name.to_owned(),
    };

    let mut limits = Vec::new();
    for limit in &caller.limits {
        let balance = format!("{} of {} {} left", limit.remaining, limit.burst, limit.operation);
        limits.push(format!("{balance}, one more every {} s", limit.every_secs));
    }

    let lines = [
        format!("Identity:  {}", with_expiry(&identity, caller.identity_until)),
        format!("Login:     {}", with_expiry(&caller.login, caller.session_until)),
        format!("Context:   {context} (cluster {})", caller.cluster_id),
        format!("Groups:    {}", join_or_none(&caller.groups, ", ")),
        format!("Roles:     {}", permissions(caller).join(NEXT_LINE)),
        format!("Limits:    {}", join_or_none(&limits, NEXT_LINE)),
    ];
    lines.join("\n")
}

/// Appends an expiry, unless it is 0, which means never.
fn with_expiry(text: &str, until: i64) -> String {
    if until == 0 {
        text.to_owned()
    } else {
        format!("{text}, until {}", display::expiry_cell(until))
    }
}

fn join_or_none(items: &[String], separator: &str) -> String {
    if items.is_empty() { "none".to_owned() } else { items.join(separator) }
}

fn permissions(caller: &WhoAmIResponse) -> Vec<String> {
    if caller.is_root {
        return vec!["all (root has full access on a manager)".to_owned()];
    }
    if caller.bindings.is_empty() {
        return vec!["none: ask an admin to run 'coffer access grant'".to_owned()];
    }
    let lines = caller.bindings.iter().map(|binding| match display::format_binding(binding) {
        description if binding.identity == caller.identity => description,
        description => format!("{description}, via group {}", binding.identity),
    });
    lines.collect()
}

fn caller_to_json(caller: &WhoAmIResponse, context: &str) -> Value {
    let limits = caller.limits.iter().map(|limit| {
        json!({"Operation": limit.operation, "Remaining": limit.remaining, "Burst": limit.burst, "IntervalSeconds": limit.every_secs})
    });
    json!({
        "Identity": caller.identity,
        "Login": caller.login,
        "Context": context,
        "ClusterID": caller.cluster_id,
        "Root": caller.is_root,
        "Suspended": caller.is_suspended,
        "Groups": caller.groups,
        "Bindings": display::bindings_to_json(&caller.bindings),
        "Limits": limits.collect::<Vec<_>>(),
        "SessionUntil": display::expiry_field(caller.session_until),
        "IdentityUntil": display::expiry_field(caller.identity_until),
    })
}

/// Prints `yes` or `no`, and sets the exit code to match.
pub(crate) async fn can_i(host: &Host, args: &CanIArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let response = client.can_i(args.permission.parts(), args.identity.as_ref()).await?;

    // Only the explanation of a denial needs the name, so avoid the extra call otherwise.
    let identity = match &args.identity {
        Some(identity) => identity.to_string(),
        None if response.allowed || !args.explain => String::new(),
        None => client.who_am_i().await?.identity,
    };
    let reason = args.explain.then(|| explanation(&response, args.permission.parts(), &identity));

    // Use `out::progress`, which ignores a closed pipe, so that the exit code always reflects the
    // result.
    if args.format.is_json() {
        let CanIResponse { allowed, services, .. } = &response;
        out::progress(json!({ "Allowed": allowed, "Explanation": reason, "Services": services }))?;
    } else {
        out::progress(if response.allowed { "yes" } else { "no" })?;
        reason.iter().try_for_each(out::progress)?;
        if args.explain && !response.services.is_empty() {
            let services = response.services.join(", ");
            out::progress(format_args!("A new value would reach these services: {services}."))?;
        }
    }

    if response.allowed { Ok(()) } else { Err(Failure::silent(CODE_DENIED)) }
}

/// Names the binding that gives a permission, or says how `identity` could get one.
fn explanation(
    response: &CanIResponse,
    (verb, kind, name): (Verb, Kind, &str),
    identity: &str,
) -> String {
    if response.allowed {
        let Some(binding) = &response.binding else {
            return "Root on a manager always has full access.".to_owned();
        };
        return format!("{} is {}.", binding.identity, display::format_binding(binding));
    }

    let Some(smallest_role) = response.roles.first() else {
        let permission = format!("the '{verb}' permission on {kind}");
        return format!("No role has {permission}; see 'coffer access roles'.");
    };

    // Some kinds of object, such as nodes, are not granted by name. Seeing them takes a binding
    // over any names, and every other verb takes a binding over '*'.
    let names = if kind.has_names() { name } else { "*" };
    let needs_any_binding = !kind.has_names() && verb == Verb::See;
    let scope = if needs_any_binding { "any names" } else { names };
    let example = if needs_any_binding { "PREFIX-*" } else { names };

    let identity = if identity.is_empty() { "IDENTITY" } else { identity };
    let granters = response.granters.iter().map(String::as_str).chain(["root on a manager"]);
    format!(
        "This requires one of these roles over {scope}: {}.\nWho can grant it: {}.\n\n    \
         coffer access grant {identity} {smallest_role} '{example}'",
        response.roles.join(", "),
        granters.collect::<Vec<_>>().join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_lists_required_roles_and_granters() {
        let roles = ["reader", "admin"].map(str::to_owned).to_vec();
        let denial = CanIResponse { roles, granters: vec!["lea".to_owned()], ..Default::default() };
        assert_eq!(
            explanation(&denial, (Verb::Read, Kind::Secret, "shop-db"), "bob"),
            "This requires one of these roles over shop-db: reader, admin.\nWho can grant it: lea, root on a manager.\n\n    coffer access grant bob reader 'shop-db'"
        );
        assert_eq!(
            explanation(&CanIResponse::default(), (Verb::Use, Kind::Node, ""), "bob"),
            "No role has the 'use' permission on node; see 'coffer access roles'."
        );
    }
}
