//! The Docker Engine of this machine, which is a manager of the old swarm: what is asked of it.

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

/// The way to it.
pub(super) struct Engine(PathBuf);

/// A secret or config of the old swarm.
pub(super) struct Listed {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) labels: Labels,
    /// A config's value. That of a secret is never told.
    pub(super) data: Zeroizing<Vec<u8>>,
    /// Why its tasks do not read what it was made with.
    pub(super) obstacle: Option<&'static str>,
}

/// Why it gave no answer that can be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EngineError {
    #[error(
        "invalid Docker host '{0}': expected the engine of this machine, as in unix:///var/run/docker.sock"
    )]
    Host(String),
    #[error("the Docker Engine at {}: {reason}", .socket.display())]
    Http { socket: PathBuf, reason: HttpError },
    #[error("Error response from the Docker Engine: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("the answer of the Docker Engine is not understood")]
    Answer,
}

impl Engine {
    /// Reads `--docker-host`.
    pub(super) fn parse(host: &str) -> Result<Self, EngineError> {
        let path = host.strip_prefix("unix://").filter(|path| !path.is_empty());
        path.map(|path| Self(path.into())).ok_or_else(|| EngineError::Host(host.to_owned()))
    }

    /// Asks it something. Without an answer there is `Null`.
    pub(super) async fn ask(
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
            .body(body.map_or_else(String::new, Value::to_string))
            .expect("paths are quoted");
        let failed = |reason| EngineError::Http { socket: self.0.clone(), reason };
        let answer = http::ask(UnixStream::connect(&self.0), request).await.map_err(failed)?;
        let said = match answer.text() {
            "" => Ok(Value::Null),
            text => serde_json::from_str::<Value>(text).map_err(|_| EngineError::Answer),
        };
        if answer.status.is_success() {
            return said;
        }
        let said = said.unwrap_or_default();
        let text = said["message"].as_str().unwrap_or(answer.status.as_str()).to_owned();
        Err(EngineError::Refused { status: answer.status, text })
    }

    /// What this machine is called in the old swarm.
    pub(super) async fn node_id(&self) -> Result<String, EngineError> {
        let info = self.ask(Method::GET, "/info", None).await?;
        let id = info["Swarm"]["NodeID"].as_str().filter(|id| !id.is_empty());
        id.map(str::to_owned).ok_or(EngineError::Answer)
    }

    /// All secrets or configs of the old swarm, in the order of their names.
    pub(super) async fn list(&self, class: Class) -> Result<Vec<Listed>, EngineError> {
        let answer = self.ask(Method::GET, &format!("/{class}s"), None).await?;
        let all = answer.as_array().ok_or(EngineError::Answer)?.iter();
        let mut all: Vec<Listed> =
            all.map(listed).collect::<Option<_>>().ok_or(EngineError::Answer)?;
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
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

fn listed(value: &Value) -> Option<Listed> {
    let Object { id, spec } = Object::deserialize(value).ok()?;
    let is_set = |driver: Option<Driver>| driver.is_some_and(|driver| !driver.name.is_empty());
    let obstacle = if is_set(spec.templating) {
        Some("a template, which every task reads otherwise: create it with --template-driver")
    } else if is_set(spec.driver) {
        Some("its value comes from a plugin: create it with --driver")
    } else {
        None
    };
    let data = Zeroizing::new(STANDARD.decode(spec.data.unwrap_or_default()).ok()?);
    Some(Listed { id, name: spec.name, labels: spec.labels.unwrap_or_default(), data, obstacle })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_engine_of_this_machine_is_meant() {
        Engine::parse("unix:///run/docker.sock").unwrap();
        for host in ["", "unix://", "tcp://10.0.0.1:2376", "/run/docker.sock"] {
            assert_eq!(Engine::parse(host).err(), Some(EngineError::Host(host.to_owned())));
        }
    }

    #[test]
    fn what_is_listed_has_its_labels_and_says_what_cannot_be_read() {
        for (spec, data, obstacle) in [
            (json!({"Name": "n", "Labels": {"a": "b"}}), "", ""),
            (json!({"Name": "n", "Labels": {"a": "b"}, "Data": "YSA9IDE="}), "a = 1", ""),
            (
                json!({"Name": "n", "Labels": {"a": "b"}, "Templating": {"Name": "golang"}}),
                "",
                "template",
            ),
            (json!({"Name": "n", "Labels": {"a": "b"}, "Driver": {"Name": "x"}}), "", "plugin"),
        ] {
            let found = listed(&json!({"ID": "i", "Spec": spec})).unwrap();
            assert_eq!((found.id.as_str(), found.name.as_str()), ("i", "n"));
            assert_eq!(found.labels, Labels::from([("a".to_owned(), "b".to_owned())]));
            assert_eq!(*found.data, data.as_bytes());
            let told = found.obstacle.unwrap_or_default();
            assert!(told.contains(obstacle) && told.is_empty() == obstacle.is_empty(), "{told}");
        }
        assert!(listed(&json!({"ID": "i", "Spec": {}})).is_none());
    }
}
