//! Request paths and response parsing for versions 1 and 2 of the Vault and OpenBao
//! KV engine. Does no I/O.

use coffer_http::percent_encode;
use serde_json::Value;
use zeroize::Zeroizing;

use super::json;

/// A KV engine's mount path and version.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mount {
    pub(super) path: String,
    layout: KvVersion,
}

/// The KV engine version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KvVersion {
    Plain,
    /// KV version 2, which keeps old values and records deletions.
    Versioned,
}

/// An error from interpreting a Vault response.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KvError {
    #[error(
        "'{path}' is a '{kind}' engine, but only 'kv' engines can be imported; select one with --mount"
    )]
    OtherEngine { path: String, kind: String },
    #[error("unexpected response; is this a Vault or OpenBao server?")]
    InvalidResponse,
}

/// The contents of a KV path.
pub(super) enum SourceSecret {
    /// The text of a JSON object.
    Object(Zeroizing<String>),
    /// The value was deleted or destroyed. The string says which, for the import report.
    Gone(&'static str),
}

impl Mount {
    /// Returns the API path that describes the mount at `path`.
    pub(super) fn info_path(path: &str) -> String {
        format!("/v1/sys/internal/ui/mounts/{}", percent_encode(path))
    }

    /// Parses Vault's description of a mount, and checks that the mount is a KV engine.
    pub(super) fn parse(path: &str, response: &str) -> Result<Self, KvError> {
        let response: Value =
            serde_json::from_str(response).map_err(|_| KvError::InvalidResponse)?;
        let mount = &response["data"];
        let kind = mount["type"].as_str().ok_or(KvError::InvalidResponse)?;
        let path = path.to_owned();
        // `generic` is the old name for KV version 1.
        if !["kv", "generic"].contains(&kind) {
            return Err(KvError::OtherEngine { path, kind: kind.to_owned() });
        }
        let is_v2 = mount["options"]["version"] == "2";
        let layout = if is_v2 { KvVersion::Versioned } else { KvVersion::Plain };
        Ok(Self { path, layout })
    }

    /// Returns the API path that lists a directory.
    pub(super) fn list_path(&self, folder: &str) -> String {
        let part = if self.layout == KvVersion::Versioned { "/metadata" } else { "" };
        format!("/v1/{}{part}/{}?list=true", percent_encode(&self.path), percent_encode(folder))
    }

    /// Returns the API path of an endpoint that only KV version 2 has, or `None` for version 1.
    pub(super) fn v2_path(&self, endpoint: &str) -> Option<String> {
        (self.layout == KvVersion::Versioned)
            .then(|| format!("/v1/{}/{}", percent_encode(&self.path), percent_encode(endpoint)))
    }

    /// Returns the API path that reads a secret.
    pub(super) fn read_path(&self, secret: &str) -> String {
        let part = if self.layout == KvVersion::Versioned { "/data" } else { "" };
        format!("/v1/{}{part}/{}", percent_encode(&self.path), percent_encode(secret))
    }

    /// Parses the response to a read request. The response may describe a deleted value.
    pub(super) fn parse_secret(&self, response: &str) -> Option<SourceSecret> {
        let data = json::member(response, "data")?;
        match self.layout {
            KvVersion::Plain => object(data),
            KvVersion::Versioned => match json::member(data, "data")? {
                "null" => {
                    let metadata = json::member(data, "metadata")?;
                    let is_destroyed = json::member(metadata, "destroyed") == Some("true");
                    let reason = if is_destroyed { "it was destroyed" } else { "it was deleted" };
                    Some(SourceSecret::Gone(reason))
                }
                current => object(current),
            },
        }
    }
}

fn object(text: &str) -> Option<SourceSecret> {
    text.starts_with('{').then(|| SourceSecret::Object(Zeroizing::new(text.to_owned())))
}

/// Parses a list response. Directory names end with a slash.
pub(super) fn parse_list_response(response: &str) -> Option<Vec<String>> {
    let response: Value = serde_json::from_str(response).ok()?;
    let names = response["data"]["keys"].as_array()?.iter();
    names.map(|name| name.as_str().map(str::to_owned)).collect()
}

/// Extracts the message from an error response, if there is one.
pub(super) fn error_message(response: &str) -> Option<String> {
    let response: Value = serde_json::from_str(response).ok()?;
    let errors: Vec<&str> =
        response["errors"].as_array()?.iter().filter_map(Value::as_str).collect();
    // Collapse indented, multi-line messages into one line.
    let words: Vec<&str> = errors.iter().flat_map(|text| text.split_whitespace()).collect();
    (!words.is_empty()).then(|| words.join(" "))
}

#[cfg(test)]
mod tests {
    use std::fmt::{Debug, Display};

    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(SourceSecret: Debug, Display, Clone, PartialEq);

    const PLAIN: &str = r#"{"data":{"type":"kv","path":"kv/","options":null}}"#;
    const VERSIONED: &str = r#"{"data":{"type":"kv","path":"kv/","options":{"version":"2"}}}"#;

    fn mount(response: &str) -> Mount {
        Mount::parse("kv", response).unwrap()
    }

    #[test]
    fn api_paths_depend_on_kv_version() {
        for (response, list_path, read_path) in [
            (PLAIN, "/v1/kv/a%20b/?list=true", "/v1/kv/a%20b/c"),
            (VERSIONED, "/v1/kv/metadata/a%20b/?list=true", "/v1/kv/data/a%20b/c"),
        ] {
            let mount = mount(response);
            assert_eq!(
                (mount.list_path("a b/").as_str(), mount.read_path("a b/c").as_str()),
                (list_path, read_path)
            );
        }
        let other = Mount::parse("pki", r#"{"data":{"type":"pki"}}"#);
        let path = "pki".to_owned();
        let kind = "pki".to_owned();
        assert_eq!(other, Err(KvError::OtherEngine { path, kind }));
        assert_eq!(Mount::parse("kv", "<html>"), Err(KvError::InvalidResponse));
    }

    #[test]
    fn read_response_keeps_the_object_verbatim() {
        let data = r#"{"user":"a","pass":"b\n\u003c","port":5432,"big":1e400,"on":true,"more":{"x":["y"]},"none":null}"#;
        let versioned = format!(
            r#"{{"request_id":"r","data":{{"data":{data},"metadata":{{"destroyed":false,"version":3}}}}}}"#
        );
        let plain = format!(r#"{{"lease_duration":2764800,"data":{data},"auth":null}}"#);
        for (kind, response) in [(PLAIN, plain), (VERSIONED, versioned)] {
            let Some(SourceSecret::Object(text)) = mount(kind).parse_secret(&response) else {
                panic!("{response}")
            };
            assert_eq!(*text, data);
        }
    }

    #[test]
    fn deleted_value_differs_from_malformed_response() {
        let deletion_reason = |metadata: &str| {
            let response = format!(r#"{{"data":{{"data":null,"metadata":{metadata}}}}}"#);
            match mount(VERSIONED).parse_secret(&response) {
                Some(SourceSecret::Gone(reason)) => Some(reason),
                Some(SourceSecret::Object(_)) | None => None,
            }
        };
        assert_eq!(
            deletion_reason(r#"{"deletion_time":"2026-01-02","destroyed":false}"#),
            Some("it was deleted")
        );
        assert_eq!(deletion_reason(r#"{"destroyed":true}"#), Some("it was destroyed"));
        for response in
            ["", "{}", r#"{"data":null}"#, r#"{"data":{"data":[]}}"#, r#"{"errors":[]}"#]
        {
            assert!(mount(VERSIONED).parse_secret(response).is_none(), "{response}");
        }
        assert!(mount(PLAIN).parse_secret(r#"{"data":null}"#).is_none());
    }

    #[test]
    fn parses_list_and_error_responses() {
        let listed = parse_list_response(r#"{"data":{"keys":["a","b/"]}}"#);
        assert_eq!(listed, Some(vec!["a".to_owned(), "b/".to_owned()]));
        assert_eq!(parse_list_response(r#"{"data":{"keys":[1]}}"#), None);
        let refused =
            error_message(r#"{"errors":["1 error occurred:\n\t* permission denied\n\n"]}"#);
        assert_eq!(refused.as_deref(), Some("1 error occurred: * permission denied"));
        assert_eq!(error_message(r#"{"errors":[]}"#), None);
    }
}
