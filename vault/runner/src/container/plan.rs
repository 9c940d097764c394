//! The container description sent to a helper, with the engine requests already prepared.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use coffer_proto::processes as wire;
use serde_json::{Map, Value, json};

use super::engine::image_name;
use super::{ContainerSpec, Engine};
use crate::limits::SPEC_BYTES_MAX;
use crate::message::{self, DecodeError};
use crate::spec::SpecError;

/// The paths of the secrets and configs inside a container.
const SECRETS: &str = "/run/secrets";
const CONFIGS: &str = "/run/configs";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub engine: PathBuf,
    pub name: String,
    pub repository: String,
    pub tag: String,
    /// The JSON body of the request that creates the container.
    pub body: String,
    pub staging_dir: PathBuf,
    pub links: Vec<(String, String)>,
    pub test: Vec<String>,
    pub uses_image_test: bool,
}

impl Plan {
    pub(super) fn from_spec(
        engine: &Engine,
        spec: &ContainerSpec,
        has_configs: bool,
    ) -> Result<Self, SpecError> {
        let plan = Self {
            engine: engine.local.socket().to_owned(),
            name: spec.name.clone(),
            repository: spec.image.0.clone(),
            tag: spec.image.1.clone(),
            body: build_create_request(spec, has_configs).to_string(),
            staging_dir: spec.staging_dir.clone(),
            links: spec.links.clone(),
            test: spec.test.clone(),
            uses_image_test: spec.uses_image_test,
        };
        let size = plan.encode("").len();
        if size > SPEC_BYTES_MAX { Err(SpecError::TooLarge { size }) } else { Ok(plan) }
    }

    /// Returns the image name to use in engine requests.
    pub(super) fn image(&self) -> String {
        image_name(&self.repository, &self.tag)
    }

    pub(super) fn has_tty(&self) -> bool {
        serde_json::from_str::<Value>(&self.body).is_ok_and(|body| body["Tty"] == true)
    }

    /// Encodes the plan with the registry credentials. The credentials are not stored in the plan,
    /// so that a plan is safe to print.
    pub(super) fn encode(&self, registry: &str) -> Vec<u8> {
        let Self { engine, name, repository, tag, body, staging_dir, links, test, uses_image_test } =
            self.clone();
        let link = |(from, to)| wire::Link { from, to };
        message::encode(&wire::ContainerPlan {
            engine: engine.into_os_string().into_vec(),
            name,
            repository,
            tag,
            body,
            staging_dir: staging_dir.into_os_string().into_vec(),
            links: links.into_iter().map(link).collect(),
            test,
            uses_own_test: uses_image_test,
            registry: registry.to_owned(),
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<(Self, String), DecodeError> {
        let message: wire::ContainerPlan = message::decode(bytes)?;
        let path = |bytes| PathBuf::from(OsString::from_vec(bytes));
        let plan = Self {
            engine: path(message.engine),
            name: message.name,
            repository: message.repository,
            tag: message.tag,
            body: message.body,
            staging_dir: path(message.staging_dir),
            links: message.links.into_iter().map(|link| (link.from, link.to)).collect(),
            test: message.test,
            uses_image_test: message.uses_own_test,
        };
        Ok((plan, message.registry))
    }

    /// Returns the paths at which the secrets and configs are staged for the engine.
    pub(super) fn staged_paths(staging_dir: &Path) -> [PathBuf; 2] {
        [staging_dir.join("secrets"), staging_dir.join("configs")]
    }
}

/// Builds the request that creates the container. The engine's restart policy is disabled, because
/// the cluster decides whether to replace a task.
fn build_create_request(spec: &ContainerSpec, has_configs: bool) -> Value {
    let mut body = match &spec.settings {
        Value::Object(settings) => settings.clone(),
        _ => Map::new(),
    };

    // Mount the task's secrets and configs in addition to the mounts in its settings.
    let mut host_config = body.remove("HostConfig").unwrap_or_else(|| json!({}));
    let [secrets, configs] = Plan::staged_paths(&spec.staging_dir);
    let mut mounts = vec![read_only_bind(&secrets, SECRETS)];
    if has_configs {
        mounts.push(read_only_bind(&configs, CONFIGS));
    }
    mounts.extend(host_config["Mounts"].as_array().into_iter().flatten().cloned());
    host_config["Mounts"] = mounts.into();
    host_config["RestartPolicy"] = json!({"Name": "no"});
    body.insert("HostConfig".to_owned(), host_config);

    let (repository, tag) = &spec.image;
    body.insert("Image".to_owned(), image_name(repository, tag).into());
    body.insert("Env".to_owned(), json!(spec.env));
    body.insert("Labels".to_owned(), json!(spec.labels));
    body.insert("User".to_owned(), json!(spec.user));
    // Disable the engine's health check. The task's own check, if any, is used instead.
    body.insert("Healthcheck".to_owned(), json!({"Test": ["NONE"]}));

    // An empty list would clear the image's default.
    for (key, words) in [("Entrypoint", &spec.entrypoint), ("Cmd", &spec.arguments)] {
        if !words.is_empty() {
            body.insert(key.to_owned(), json!(words));
        }
    }
    if let Some(workdir) = &spec.workdir {
        body.insert("WorkingDir".to_owned(), workdir.to_string_lossy().into());
    }
    if let Some(hostname) = &spec.hostname {
        body.insert("Hostname".to_owned(), json!(hostname));
    }

    Value::Object(body)
}

fn read_only_bind(source: &Path, target: &str) -> Value {
    json!({
        "Type": "bind",
        "Source": source.to_string_lossy(),
        "Target": target,
        "ReadOnly": true,
        "BindOptions": {"Propagation": "rprivate"},
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn spec() -> ContainerSpec {
        ContainerSpec {
            name: "web.1.x".to_owned(),
            image: ("nginx".to_owned(), "1.27".to_owned()),
            entrypoint: Vec::new(),
            arguments: vec!["-g".to_owned(), "daemon off;".to_owned()],
            workdir: None,
            user: "nginx".to_owned(),
            env: vec!["A=b".to_owned()],
            hostname: Some("h".to_owned()),
            labels: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
            settings: json!({"HostConfig": {"Mounts": [1], "Memory": 5}}),
            links: vec![("/etc/nginx.conf".to_owned(), "/run/configs/1-nginx.conf".to_owned())],
            staging_dir: "/run/coffer/ways/x".into(),
            test: vec!["true".to_owned()],
            uses_image_test: true,
        }
    }

    #[test]
    fn create_request_contains_only_specified_settings() {
        let bind = |name: &str| {
            json!({
                "Type": "bind", "Source": format!("/run/coffer/ways/x/{name}"),
                "Target": format!("/run/{name}"), "ReadOnly": true,
                "BindOptions": {"Propagation": "rprivate"},
            })
        };
        let mut expected = json!({
            "Image": "nginx:1.27",
            "Cmd": ["-g", "daemon off;"],
            "Env": ["A=b"],
            "Labels": {"k": "v"},
            "User": "nginx",
            "Hostname": "h",
            "Healthcheck": {"Test": ["NONE"]},
            "HostConfig": {"Mounts": [bind("secrets"), 1], "Memory": 5, "RestartPolicy": {"Name": "no"}},
        });
        assert_eq!(build_create_request(&spec(), false), expected);
        expected["HostConfig"]["Mounts"] = json!([bind("secrets"), bind("configs"), 1]);
        assert_eq!(build_create_request(&spec(), true), expected);
        assert_eq!(image_name("a/b", "sha256:00"), "a/b@sha256:00");
    }

    #[test]
    fn plan_round_trips() {
        let plan = Plan::from_spec(&Engine::at("/run/docker.sock".into()), &spec(), true).unwrap();
        assert_eq!(Plan::decode(&plan.encode("shown")), Ok((plan, "shown".to_owned())));
    }
}
