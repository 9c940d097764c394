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

/// Merges a later file (`above`) into the earlier ones (`below`). Services are merged key by key,
/// while entries in the other sections are replaced as a whole.
pub(super) fn overlay(below: &mut Value, above: Value) {
    let (Value::Object(below), Value::Object(above)) = (below, above) else { return };
    for (part, members) in above {
        let known = below.entry(&part).or_insert_with(|| Value::Object(Map::new()));
        match (known, members) {
            (Value::Object(known), Value::Object(members)) => {
                for (name, member) in members {
                    match known.get_mut(&name) {
                        Some(known) if part == "services" => merge_service(known, member),
                        _ => drop(known.insert(name, member)),
                    }
                }
            }
            (known, members) => *known = members,
        }
    }
}

/// Recursively merges a service override.
fn merge_service(below: &mut Value, above: Value) {
    match (below, above) {
        (Value::Object(below), Value::Object(above)) => {
            for (name, value) in above {
                let is_whole = REPLACED_LISTS.contains(&name.as_str());
                match (below.get_mut(&name).filter(|_| !is_whole), value) {
                    (Some(Value::Array(below)), Value::Array(above)) => {
                        merge_list(&name, below, above);
                    }
                    (Some(known), value) => merge_service(known, value),
                    (None, value) => drop(below.insert(name, value)),
                }
            }
        }
        (below, above) => *below = above,
    }
}

/// Appends entries to a list, replacing any that have the same key.
fn merge_list(name: &str, below: &mut Vec<Value>, above: Vec<Value>) {
    for value in above {
        let new = merge_key(name, &value);
        below.retain(|known| merge_key(name, known) != new);
        below.push(value);
    }
}

/// Resolves relative paths against `folder`.
pub(super) fn resolve_paths(document: &mut Value, folder: &Path) {
    let Some(parts) = document.as_object_mut() else { return };
    let services = parts.get_mut("services").and_then(Value::as_object_mut);
    services.into_iter().flat_map(Map::values_mut).for_each(|one| resolve_mount_paths(folder, one));
    for (part, key) in [("secrets", "file"), ("configs", "file"), ("services", "env_file")] {
        let members = parts.get_mut(part).and_then(Value::as_object_mut);
        let values = members.into_iter().flat_map(Map::values_mut);
        for files in values.filter_map(|member| member.get_mut(key)) {
            match files {
                Value::Array(files) => files.iter_mut().for_each(|file| join(folder, file)),
                file => join(folder, file),
            }
        }
    }
}

/// Resolves bind mount sources that start with a dot against `folder`.
fn resolve_mount_paths(folder: &Path, service: &mut Value) {
    let mounts = service.get_mut("volumes").and_then(Value::as_array_mut);
    for mount in mounts.into_iter().flatten() {
        let path = if mount.is_string() { Some(mount) } else { mount.get_mut("source") };
        if let Some(path) =
            path.filter(|path| path.as_str().is_some_and(|text| text.starts_with('.')))
        {
            join(folder, path);
        }
    }
}

fn join(folder: &Path, file: &mut Value) {
    if let Some(path) = file.as_str().map(|path| folder.join(path)) {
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
    let found = match list {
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
    found.unwrap_or_else(|| value.clone())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn mounts_and_ports_are_merged_by_key() {
        let mut below = json!({ "services": { "web": {
            "volumes": ["data:/data", "cache:/cache:ro"],
            "ports": ["8080:80", "53:53"],
            "sysctls": ["a=1"],
        } } });
        let mut above = json!({ "services": { "web": {
            "volumes": [{ "type": "bind", "source": "/dev", "target": "/data" }, "x:/cache"],
            "ports": [{ "published": 8080, "target": 81 }],
            "sysctls": { "b": 2 },
        } } });
        normalize(&mut below);
        normalize(&mut above);
        overlay(&mut below, above);
        let expected = json!({ "services": { "web": {
            "volumes": [{ "type": "bind", "source": "/dev", "target": "/data" }, "x:/cache"],
            "ports": ["53:53", { "published": 8080, "target": 81 }],
            "sysctls": { "a": "1", "b": 2 },
        } } });
        assert_eq!(below, expected);
    }

    #[test]
    fn later_file_overrides_earlier_file() {
        let below = json!({ "secrets": { "db": { "file": "x" } }, "services": { "web": {
            "image": "nginx:1",
            "command": ["a", "b"],
            "environment": ["A=1", "B=2", "C"],
            "secrets": ["db", { "source": "key", "mode": 256 }],
            "configs": [],
            "env_file": "a",
        } } });
        let above = json!({ "secrets": { "db": { "external": true } }, "services": {
            "web": {
                "image": "nginx:2",
                "command": ["c"],
                "environment": { "B": 3 },
                "secrets": [{ "source": "db", "target": "x" }, "new"],
                "env_file": ["b"],
            },
            "api": {},
        } });
        let mut whole = json!({});
        for mut document in [below, above] {
            normalize(&mut document);
            overlay(&mut whole, document);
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
        assert_eq!(whole, expected);
    }
}
