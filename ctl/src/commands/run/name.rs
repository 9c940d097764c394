//! Picks a service name for `coffer run` that the caller is allowed to use. For example, a user
//! with the developer role on `shop-*` gets `shop-run-...`.

use coffer_core::access::{Kind, Names, Role, Verb};
use coffer_core::name::ServiceName;
use coffer_core::service::ServiceSpec;

use crate::client::{Binding, CallError, Client, RejectionKind};
use crate::host::Host;

/// Creates a service with a generated name. On the local socket most callers can use any name, so
/// this tries the plain name before looking up permissions.
pub(super) async fn create_service(
    host: &Host,
    client: &Client,
    spec: ServiceSpec,
) -> Result<String, CallError> {
    let mut refused = None;
    if host.context().is_none() {
        match client.create_service(&spec).await {
            Err(error @ CallError::Refused { refusal: RejectionKind::Permission, .. }) => {
                refused = Some(error);
            }
            created => return created,
        }
    }
    match (with_allowed_prefix(&spec.name, &client.who_am_i().await?.bindings), refused) {
        (Some(name), _) => client.create_service(&ServiceSpec { name, ..spec }).await,
        (None, Some(error)) => Err(error),
        (None, None) => client.create_service(&spec).await,
    }
}

/// Prepends the shortest prefix under which the caller can create and remove services. Returns
/// `None` if no prefix is needed or none would work.
fn with_allowed_prefix(name: &ServiceName, bindings: &[Binding]) -> Option<ServiceName> {
    let can_run = |role: Role| {
        role.allows(Verb::Write, Kind::Service) && role.allows(Verb::Remove, Kind::Service)
    };
    let usable = bindings.iter().filter(|binding| Role::parse(&binding.role).is_ok_and(can_run));
    let patterns = usable.filter_map(|binding| Names::parse(&binding.names).ok());
    let candidates = patterns.filter_map(|names| {
        let prefix = names.as_str().strip_suffix('*')?;
        ServiceName::parse(&format!("{prefix}{name}")).ok()
    });
    candidates
        .min_by_key(|candidate| candidate.as_str().len())
        .filter(|candidate| candidate != name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_name_gets_an_allowed_prefix() {
        for (roles, expected) in [
            (&[("developer", "shop-*")][..], Some("shop-run-1")),
            (&[("reader", "a-*"), ("operator", "*"), ("deployer", "shop_*")], Some("shop_run-1")),
            (&[("developer", "shop-*"), ("admin", "*")], None),
            (&[("developer", "shop-db")], None),
            (&[], None),
        ] {
            let binding = |(role, names): &(&str, &str)| Binding {
                role: (*role).to_owned(),
                names: (*names).to_owned(),
                ..Binding::default()
            };
            let bindings: Vec<_> = roles.iter().map(binding).collect();
            let name = with_allowed_prefix(&ServiceName::parse("run-1").unwrap(), &bindings);
            assert_eq!(name.as_ref().map(ServiceName::as_str), expected, "{roles:?}");
        }
    }
}
