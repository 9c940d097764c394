//! A client for the local Docker Engine, which must be a manager of the source swarm.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_core::secret::Class;
use hyper::header::{CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use tokio::net::UnixStream;
use zeroize::Zeroizing;

use crate::client::Labels;
use crate::http::{self, HttpError};

/// A Docker Engine, identified by its socket path.
pub(super) struct Engine(PathBuf);

/// A secret or config in the source swarm.
pub(super) struct SwarmValue {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) labels: Labels,
    /// A config's value. Docker never returns the value of a secret.
    pub(super) data: Zeroizing<Vec<u8>>,
    /// Why this object cannot be imported. It is set for templates and driver-backed secrets,
    /// because tasks see something other than the stored value.
    pub(super) blocker: Option<&'static str>,
}

/// An error from a Docker Engine request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EngineError {
    #[error(
        "invalid Docker host '{0}': expected a local socket such as unix:///var/run/docker.sock"
    )]
    Host(String),
    #[error("the Docker Engine at {}: {reason}", .socket.display())]
    Http { socket: PathBuf, reason: HttpError },
    #[error("Error response from the Docker Engine: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("unexpected response from the Docker Engine")]
    InvalidResponse,
}

impl Engine {
    /// Parses `--docker-host`.
    pub(super) fn parse(host: &str) -> Result<Self, EngineError> {
        let path = host.strip_prefix("unix://").filter(|path| !path.is_empty());
        path.map(|path| Self(path.into())).ok_or_else(|| EngineError::Host(host.to_owned()))
    }

    /// Sends a request and returns the JSON response, or `Null` if the body is empty.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, EngineError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "docker")
            .header(USER_AGENT, http::AGENT)
            .header(CONTENT_TYPE, "application/json")
            .body(body.map_or_default(Value::to_string))
            .expect("paths are percent-encoded");

        let response = http::send(UnixStream::connect(&self.0), request)
            .await
            .map_err(|reason| EngineError::Http { socket: self.0.clone(), reason })?;

        let parsed = match response.text() {
            "" => Ok(Value::Null),
            text => serde_json::from_str::<Value>(text).map_err(|_| EngineError::InvalidResponse),
        };
        if response.status.is_success() {
            return parsed;
        }

        // An error that does not come from Docker itself may have a body that is not JSON.
        let error = parsed.unwrap_or_default();
        let text = error["message"].as_str().unwrap_or(response.status.as_str()).to_owned();
        Err(EngineError::Refused { status: response.status, text })
    }

    /// Returns this machine's node ID in the source swarm.
    pub(super) async fn node_id(&self) -> Result<String, EngineError> {
        let info = self.send(Method::GET, "/info", None).await?;
        let id = info["Swarm"]["NodeID"].as_str().filter(|id| !id.is_empty());
        id.map(str::to_owned).ok_or(EngineError::InvalidResponse)
    }

    /// Lists the source swarm's secrets or configs, sorted by name.
    pub(super) async fn list(&self, class: Class) -> Result<Vec<SwarmValue>, EngineError> {
        let response = self.send(Method::GET, &format!("/{class}s"), None).await?;
        let objects = response.as_array().ok_or(EngineError::InvalidResponse)?.iter();
        let mut objects: Vec<SwarmValue> =
            objects.map(parse_object).collect::<Option<_>>().ok_or(EngineError::InvalidResponse)?;
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }
}

#[derive(Deserialize)]
struct Object {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Spec")]
    spec: Spec,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Spec {
    name: String,
    labels: Option<Labels>,
    data: Option<String>,
    templating: Option<Driver>,
    driver: Option<Driver>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Driver {
    name: String,
}

fn parse_object(value: &Value) -> Option<SwarmValue> {
    let Object { id, spec } = Object::deserialize(value).ok()?;
    let is_set = |driver: Option<Driver>| driver.is_some_and(|driver| !driver.name.is_empty());
    let blocker = if is_set(spec.templating) {
        Some(
            "it is a template that renders differently for each task: create it with --template-driver",
        )
    } else if is_set(spec.driver) {
        Some(
            "its value comes from a plugin, and secret drivers are not supported: store the value with 'coffer secret create'",
        )
    } else {
        None
    };
    let data = Zeroizing::new(STANDARD.decode(spec.data.unwrap_or_default()).ok()?);
    Some(SwarmValue { id, name: spec.name, labels: spec.labels.unwrap_or_default(), data, blocker })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn docker_host_must_be_a_unix_socket() {
        Engine::parse("unix:///run/docker.sock").unwrap();
        for host in ["", "unix://", "tcp://10.0.0.1:2376", "/run/docker.sock"] {
            assert_eq!(Engine::parse(host).err(), Some(EngineError::Host(host.to_owned())));
        }
    }

    #[test]
    fn listed_objects_keep_labels_and_report_import_obstacles() {
        for (spec, data, blocker) in [
            (json!({"Name": "n", "Labels": {"a": "b"}}), "", ""),
            (json!({"Name": "n", "Labels": {"a": "b"}, "Data": "YSA9IDE="}), "a = 1", ""),
            (
                json!({"Name": "n", "Labels": {"a": "b"}, "Templating": {"Name": "golang"}}),
                "",
                "template",
            ),
            (json!({"Name": "n", "Labels": {"a": "b"}, "Driver": {"Name": "x"}}), "", "plugin"),
        ] {
            let object = parse_object(&json!({"ID": "i", "Spec": spec})).unwrap();
            assert_eq!((object.id.as_str(), object.name.as_str()), ("i", "n"));
            assert_eq!(object.labels, Labels::from([("a".to_owned(), "b".to_owned())]));
            assert_eq!(*object.data, data.as_bytes());
            let reason = object.blocker.unwrap_or_default();
            assert!(
                reason.contains(blocker) && reason.is_empty() == blocker.is_empty(),
                "{reason}"
            );
        }
        assert!(parse_object(&json!({"ID": "i", "Spec": {}})).is_none());
    }
}
