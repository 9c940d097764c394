//! Reads the output of `docker compose config`: where placeholders end up, and what that changes.

use std::collections::{BTreeMap, BTreeSet};

use coffer_core::environment::RUNTIME;
use coffer_core::placeholder;
use serde_json::Value;

/// The extension in which Compose shows the variables that it would copy into secrets and configs.
pub(super) const SECRET_VARIABLES: &str = "x-coffer-secret-variables";
pub(super) const FILES_GUIDE: &str =
    "to serve such a file from Coffer, see \"Plain Compose\" in docs/how-to/docker.md";

/// The settings that the runtime fills in when a container starts, as JSON pointers.
const AT_START: [&str; 3] = ["/environment", "/command", "/entrypoint"];
/// It fills this in later, with the values that the container started with.
const HEALTH_CHECK: &str = "/healthcheck/test";

pub(super) fn services(config: &Value) -> impl Iterator<Item = (&String, &Value)> {
    config["services"].as_object().into_iter().flatten()
}

pub(super) fn secrets_and_configs(config: &Value) -> impl Iterator<Item = &Value> {
    let tables = ["secrets", "configs"].into_iter().filter_map(|key| config[key].as_object());
    tables.flat_map(|table| table.values())
}

/// Returns each service's name with each path of the host that it mounts.
pub(super) fn binds(config: &Value) -> impl Iterator<Item = (&String, &str)> {
    services(config).flat_map(|(name, service)| {
        let mounts = service["volumes"].as_array().into_iter().flatten();
        let binds = mounts.filter(|mount| mount["type"] == "bind");
        binds.filter_map(move |mount| Some((name, mount["source"].as_str()?)))
    })
}

/// Returns the references that each service's containers start with.
pub(super) fn uses(config: &Value) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut uses = BTreeMap::new();
    for (name, service) in services(config) {
        let settings = AT_START.iter().filter_map(|pointer| service.pointer(pointer));
        let references: BTreeSet<_> = settings.flat_map(references_in).collect();
        if !references.is_empty() {
            uses.insert(name.as_str(), references);
        }
    }
    uses
}

/// Finds a placeholder that the runtime could not fill in. Returns its reference and the reason.
pub(super) fn find_misuse(config: &Value, default_runtime: &str) -> Option<(String, String)> {
    let uses = uses(config);
    for (name, service) in services(config) {
        let started_with = uses.get(name.as_str()).cloned().unwrap_or_default();
        if let Some((reference, reason)) = find_misuse_in(service, &started_with, default_runtime) {
            return Some((reference, format!("{name} {reason}")));
        }
    }

    for (key, value) in config.as_object()?.iter().filter(|(key, _)| *key != "services") {
        let Some(reference) = references_in(value).pop() else { continue };
        let reason = match key.as_str() {
            SECRET_VARIABLES | "secrets" | "configs" => {
                format!("Compose copies it into a file under secrets: or configs:; {FILES_GUIDE}")
            }
            _ if key.starts_with("x-") => continue,
            _ => format!("it is used under {key}:"),
        };
        return Some((reference.to_owned(), reason));
    }
    None
}

fn find_misuse_in(
    service: &Value,
    started_with: &BTreeSet<&str>,
    default_runtime: &str,
) -> Option<(String, String)> {
    let runtime = service["runtime"].as_str().unwrap_or(default_runtime);
    if !["", "runc", "io.containerd.runc.v2", RUNTIME].contains(&runtime)
        && let Some(reference) = started_with.first()
    {
        return Some(((*reference).to_owned(), format!("runs under the runtime {runtime}")));
    }

    let mut checked = service.pointer(HEALTH_CHECK).into_iter().flat_map(references_in);
    if let Some(reference) = checked.find(|reference| !started_with.contains(reference)) {
        return Some((reference.to_owned(), "uses it only in its health check".to_owned()));
    }

    let mut rest = service.clone();
    for pointer in AT_START.into_iter().chain([HEALTH_CHECK]) {
        rest.pointer_mut(pointer).map(Value::take);
    }
    let mut settings = rest.as_object()?.iter().filter(|(key, _)| !key.starts_with("x-"));
    settings.find_map(|(key, value)| {
        Some((references_in(value).pop()?.to_owned(), format!("uses it in {key}:")))
    })
}

fn references_in(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => placeholder::references(text).collect(),
        Value::Array(items) => items.iter().flat_map(references_in).collect(),
        Value::Object(table) => table.values().flat_map(references_in).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// Returns a configuration with these values in place of their placeholders, and without the
/// extensions, which only hold anchors.
pub(super) fn filled(config: &Value, values: &BTreeMap<&str, &str>) -> Value {
    // Compose's output doubles each dollar sign.
    let escaped: BTreeMap<_, _> =
        values.iter().map(|(reference, value)| (*reference, value.replace('$', "$$"))).collect();

    let mut config = config.clone();
    fill(&mut config, &escaped);
    if let Some(table) = config.as_object_mut() {
        table.retain(|key, _| !key.starts_with("x-"));
    }
    config
}

fn fill(value: &mut Value, values: &BTreeMap<&str, String>) {
    match value {
        Value::String(text) => {
            *text = placeholder::fill(text, |reference| values.get(reference).map(String::as_str));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, values)),
        Value::Object(table) => table.values_mut().for_each(|item| fill(item, values)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Says where two configurations differ, without any of their values.
pub(super) fn describe_difference(original: &Value, changed: &Value) -> String {
    for (name, service) in services(original) {
        let mut settings = service.as_object().into_iter().flatten();
        let differing = settings.find(|(key, value)| changed["services"][name][*key] != **value);
        match differing.map(|(key, _)| key.as_str()) {
            Some(key @ ("command" | "entrypoint")) => {
                return format!(
                    "Compose splits or unquotes it in the {key}: of {name}; write that as a list"
                );
            }
            Some(key) => return format!("the {key}: of {name} would change"),
            None => {}
        }
    }
    "the project's settings would change".to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const REFERENCE: &str = "0123456789abcdef:PW";

    fn config_with(service: Value) -> Value {
        let text = json!({ "services": { "web": service }, "x-anchor": { "labels": "PW" } });
        let escaped = placeholder::for_reference(REFERENCE).replace('\0', "\\u0000");
        serde_json::from_str(&text.to_string().replace("PW", &escaped)).unwrap()
    }

    #[test]
    fn default_runtime_counts_for_a_service_that_names_none() {
        let command = [placeholder::for_reference(REFERENCE)];
        for (runtime, is_kept) in [(None, true), (Some("runc"), false)] {
            let config =
                json!({ "services": { "web": { "command": command, "runtime": runtime } } });
            assert_eq!(find_misuse(&config, "runsc").is_some(), is_kept);
        }
    }

    #[test]
    fn only_four_settings_can_be_filled_in() {
        let check = json!({ "test": ["CMD", "ping", "PW"] });
        for (service, expected) in [
            (json!({ "environment": { "URL": "a:PW@b" }, "healthcheck": check }), None),
            (json!({ "command": ["PW"], "entrypoint": ["PW"], "runtime": "runc" }), None),
            (json!({ "healthcheck": check }), Some("web uses it only in its health check")),
            (
                json!({ "command": ["PW"], "runtime": "kata" }),
                Some("web runs under the runtime kata"),
            ),
            (
                json!({ "command": ["PW"], "build": { "args": { "A": "PW" } } }),
                Some("web uses it in build:"),
            ),
        ] {
            let misuse = find_misuse(&config_with(service), "runc");
            assert_eq!(misuse.as_ref().map(|(_, reason)| reason.as_str()), expected);
        }
    }

    #[test]
    fn split_value_makes_a_difference() {
        let config = config_with(json!({ "command": ["echo", "PW"] }));
        let changed = filled(&config, &[(REFERENCE, "a$ b")].into());
        assert_eq!(changed, json!({ "services": { "web": { "command": ["echo", "a$$ b"] } } }));

        let original = json!({ "services": { "web": { "command": ["echo", "a$$", "b"] } } });
        assert!(describe_difference(&original, &changed).contains("command: of web"));
    }
}
