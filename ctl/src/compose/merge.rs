//! Merges Compose files, with later files overriding earlier ones.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use crate::args::cert_grant;

/// Lists that are replaced as a whole instead of merged.
const REPLACED_LISTS: &[&str] = &["command", "entrypoint", "test"];

/// Keys that accept either a mapping or a list of `NAME=VALUE` entries.
const PAIRS: &[&str] = &["environment", "labels", "sysctls"];

/// Converts settings that have two syntaxes to a single form.
pub(super) fn normalize(value: &mut Value) {
    match value {
        Value::Object(members) => {
            for (name, member) in members {
                if PAIRS.contains(&name.as_str()) {
                    to_mapping(member);
                } else if name == "env_file" && member.is_string() {
                    *member = Value::Array(vec![member.take()]);
                }
                normalize(member);
            }
        }
        Value::Array(list) => list.iter_mut().for_each(normalize),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn to_mapping(pairs: &mut Value) {
    let Some(list) = pairs.as_array().filter(|list| list.iter().all(Value::is_string)) else {
        return;
    };
    let pair = |text: &str| match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), value.into()),
        None => (text.to_owned(), Value::Null),
    };
    *pairs = list.iter().filter_map(Value::as_str).map(pair).collect::<Map<_, _>>().into();
}

/// Merges a later file (`overrides`) into the earlier ones (`base`). Services are merged key by
/// key, while entries in the other sections are replaced as a whole.
pub(super) fn overlay(base: &mut Value, overrides: Value) {
    let (Value::Object(base), Value::Object(overrides)) = (base, overrides) else { return };
    for (part, members) in overrides {
        let existing = base.entry(&part).or_insert_with(|| Value::Object(Map::new()));
        match (existing, members) {
            (Value::Object(existing), Value::Object(members)) => {
                for (name, member) in members {
                    match existing.get_mut(&name) {
                        Some(existing) if part == "services" => merge_service(existing, member),
                        _ => drop(existing.insert(name, member)),
                    }
                }
            }
            (existing, members) => *existing = members,
        }
    }
}

/// Recursively merges a service override.
fn merge_service(base: &mut Value, overrides: Value) {
    match (base, overrides) {
        (Value::Object(base), Value::Object(overrides)) => {
            for (name, value) in overrides {
                let is_replaced = REPLACED_LISTS.contains(&name.as_str());
                match (base.get_mut(&name).filter(|_| !is_replaced), value) {
                    (Some(Value::Array(base)), Value::Array(overrides)) => {
                        merge_list(&name, base, overrides);
                    }
                    (Some(existing), value) => merge_service(existing, value),
                    (None, value) => drop(base.insert(name, value)),
                }
            }
        }
        (base, overrides) => *base = overrides,
    }
}

/// Appends entries to a list, replacing any that have the same key.
fn merge_list(name: &str, base: &mut Vec<Value>, overrides: Vec<Value>) {
    for value in overrides {
        let new = merge_key(name, &value);
        base.retain(|existing| merge_key(name, existing) != new);
        base.push(value);
    }
}

/// Resolves relative paths against `dir`.
pub(super) fn resolve_paths(document: &mut Value, dir: &Path) {
    let Some(parts) = document.as_object_mut() else { return };
    let services = parts.get_mut("services").and_then(Value::as_object_mut);
    for service in services.into_iter().flat_map(Map::values_mut) {
        resolve_mount_paths(dir, service);
    }
    for (part, key) in [("secrets", "file"), ("configs", "file"), ("services", "env_file")] {
        let members = parts.get_mut(part).and_then(Value::as_object_mut);
        let values = members.into_iter().flat_map(Map::values_mut);
        for files in values.filter_map(|member| member.get_mut(key)) {
            match files {
                Value::Array(files) => files.iter_mut().for_each(|file| join(dir, file)),
                file => join(dir, file),
            }
        }
    }
}

/// Resolves bind mount sources that start with a dot against `dir`.
fn resolve_mount_paths(dir: &Path, service: &mut Value) {
    let mounts = service.get_mut("volumes").and_then(Value::as_array_mut);
    for mount in mounts.into_iter().flatten() {
        let path = if mount.is_string() { Some(mount) } else { mount.get_mut("source") };
        if let Some(path) =
            path.filter(|path| path.as_str().is_some_and(|text| text.starts_with('.')))
        {
            join(dir, path);
        }
    }
}

fn join(dir: &Path, file: &mut Value) {
    if let Some(path) = file.as_str().map(|path| dir.join(path)) {
        // Drop `.` components.
        *file = path.components().collect::<PathBuf>().to_string_lossy().into();
    }
}

/// Returns the key that identifies a list entry when merging. This is the target of a mount or
/// certificate, a port's published number, or a secret's source. Any other entry is its own key.
fn merge_key(list: &str, value: &Value) -> Value {
    let field =
        |key: &str| value.get(key).map(|field| Value::from(field.to_string().replace('"', "")));
    let text = value.as_str();
    let key = match list {
        "volumes" => {
            let target = text.map(|text| text.split(':').nth(1).unwrap_or(text).into());
            target.or_else(|| field("target"))
        }
        "ports" => text
            .map(|text| text.split(':').next().unwrap_or(text).into())
            .or_else(|| field("published")),
        "certs" => text
            .and_then(|text| Some(cert_grant::parse(text).ok()?.target.into()))
            .or_else(|| ["target", "profile", "source"].into_iter().find_map(field)),
        // Each field of a secret is a separate entry.
        _ if value.get("field").is_some() => Some(["source", "field"].map(field).into()),
        _ => value.get("source").cloned(),
    };
    key.unwrap_or_else(|| value.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn mounts_and_ports_are_merged_by_key() {
        let mut base = json!({ "services": { "web": {
            "volumes": ["data:/data", "cache:/cache:ro"],
            "ports": ["8080:80", "53:53"],
            "sysctls": ["a=1"],
        } } });
        let mut overrides = json!({ "services": { "web": {
            "volumes": [{ "type": "bind", "source": "/dev", "target": "/data" }, "x:/cache"],
            "ports": [{ "published": 8080, "target": 81 }],
            "sysctls": { "b": 2 },
        } } });
        normalize(&mut base);
        normalize(&mut overrides);
        overlay(&mut base, overrides);
        let expected = json!({ "services": { "web": {
            "volumes": [{ "type": "bind", "source": "/dev", "target": "/data" }, "x:/cache"],
            "ports": ["53:53", { "published": 8080, "target": 81 }],
            "sysctls": { "a": "1", "b": 2 },
        } } });
        assert_eq!(base, expected);
    }

    #[test]
    fn later_file_overrides_earlier_file() {
        let base = json!({ "secrets": { "db": { "file": "x" } }, "services": { "web": {
            "image": "nginx:1",
            "command": ["a", "b"],
            "environment": ["A=1", "B=2", "C"],
            "secrets": ["db", { "source": "key", "mode": 256 }],
            "configs": [],
            "env_file": "a",
        } } });
        let overrides = json!({ "secrets": { "db": { "external": true } }, "services": {
            "web": {
                "image": "nginx:2",
                "command": ["c"],
                "environment": { "B": 3 },
                "secrets": [{ "source": "db", "target": "x" }, "new"],
                "env_file": ["b"],
            },
            "api": {},
        } });
        let mut merged = json!({});
        for mut document in [base, overrides] {
            normalize(&mut document);
            overlay(&mut merged, document);
        }
        let expected = json!({ "secrets": { "db": { "external": true } }, "services": {
            "web": {
                "image": "nginx:2",
                "command": ["c"],
                "environment": { "A": "1", "B": 3, "C": null },
                "secrets": [
                    { "source": "key", "mode": 256 },
                    { "source": "db", "target": "x" },
                    "new",
                ],
                "configs": [],
                "env_file": ["a", "b"],
            },
            "api": {},
        } });
        assert_eq!(merged, expected);
    }
}
