//! Generates the code that depends on the whole set of services: the list of calls, the router and
//! the methods of the users' API, and the defaults for a fake daemon.

use prost_build::{Method, Service};

use crate::services::{full_name, path, snake_case};

/// The services of package `coffer.v1` that only nodes call. The node port serves them, each with
/// its own limits.
const NODE_SERVICES: &[&str] = &["AuditRelay", "Managers", "Peers", "Raft", "TaskRelay"];

fn is_for_users(service: &Service) -> bool {
    service.package == "coffer.v1" && !NODE_SERVICES.contains(&service.name.as_str())
}

/// Generates the module `coffer_proto::api`: the paths of all calls, and for the users' services, a
/// router and a module of `Method` constants each.
pub(crate) fn generate_api(services: &[Service]) -> String {
    let mut paths = Vec::new();
    for service in services {
        paths.extend(service.methods.iter().map(|method| path(service, method)));
    }

    let mut names = Vec::new();
    let mut traits = Vec::new();
    let mut routes = Vec::new();
    let mut modules = String::new();
    for service in services.iter().filter(|service| is_for_users(service)) {
        let name = full_name(service);
        let trait_path = format!("v1::{}_server::{}", snake_case(&service.name), service.name);
        routes.push(format!("{name:?} => {trait_path}Routes::route(handler, call),"));
        traits.push(trait_path);
        names.push(name);
        modules.push_str(&generate_methods(service));
    }

    let trait_bounds = traits.join("\n        + ");
    let match_arms = routes.join("\n        ");
    format!(
        "/// The path of every call of every service, including those of the node port.
pub const CALL_PATHS: &[&str] = &{paths:#?};

/// The services that `route` serves.
pub const USER_SERVICES: &[&str] = &{names:#?};

/// Passes a call to the service that its path names, or returns `None` if users have no such
/// service.
pub fn route<T>(handler: Arc<T>, call: Call) -> Option<ResponseFuture>
where
    T: {trait_bounds},
{{
    Some(match call.path().split('/').nth(1)? {{
        {match_arms}
        _ => return None,
    }})
}}
{modules}"
    )
}

/// Generates a module with a `Method` constant for each of a service's calls.
fn generate_methods(service: &Service) -> String {
    let mut constants = Vec::new();
    for method in &service.methods {
        let name = method.name.to_uppercase();
        let input = message_type(&method.input_type, method.client_streaming, "Streaming");
        let output = message_type(&method.output_type, method.server_streaming, "Streaming");
        let path = path(service, method);
        constants.push(format!(
            "    pub const {name}: Method<{input}, {output}> = Method::new({path:?});\n"
        ));
    }

    let constants = constants.concat().replace("coffer_proto::", "crate::");
    format!("\npub mod {} {{\n    use super::*;\n{constants}}}\n", snake_case(&service.name))
}

/// Generates a second trait for each of the users' services, in which every method is optional,
/// and an adapter from it to the real trait. The real traits have no defaults, so that the daemon
/// cannot omit a method.
pub(crate) fn generate_fakes(services: &[Service]) -> String {
    services.iter().filter(|service| is_for_users(service)).map(generate_fake).collect()
}

/// Generates a trait whose methods all have defaults, so that a fake implements only the calls that
/// it needs, and the adapter from that trait to the service's own.
fn generate_fake(service: &Service) -> String {
    let mut defaults = Vec::new();
    let mut forwards = Vec::new();
    for method in &service.methods {
        let Method { name, proto_name, .. } = method;
        let input = message_type(&method.input_type, method.client_streaming, "Streaming");
        let output = message_type(&method.output_type, method.server_streaming, "BoxStream");
        let signature = format!(
            "    fn {name}(&self, request: Request<{input}>) \
             -> impl Future<Output = Reply<{output}>> + Send"
        );

        defaults.push(format!("{signature} {{ not_faked(request) }}\n"));
        if method.server_streaming {
            forwards.push(format!("    type {proto_name}Stream = {output};\n"));
        }
        forwards.push(format!("{signature} {{ self.0.{name}(request) }}\n"));
    }

    let name = &service.name;
    let real_trait = format!("coffer_proto::v1::{}_server::{name}", snake_case(name));
    let defaults = defaults.concat();
    let forwards = forwards.concat();
    format!(
        "pub(crate) trait {name}: Send + Sync + 'static {{\n{defaults}}}\n\
         impl<T: {name}> {real_trait} for WithDefaults<T> {{\n{forwards}}}\n"
    )
}

/// Returns the type of a request or response, as another crate names it.
fn message_type(message: &str, is_stream: bool, stream_type: &str) -> String {
    let message = match message.strip_prefix("super::") {
        Some(path) => format!("coffer_proto::{path}"),
        None => format!("coffer_proto::v1::{message}"),
    };
    if is_stream { format!("{stream_type}<{message}>") } else { message }
}
