//! Renders the templates in a task's secrets, configs, environment and hostname.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::env::consts::{ARCH, OS};
use std::sync::Arc;

use coffer_core::id::TaskId;
use coffer_core::limits::{CONFIG_BYTES_END, SECRET_BYTES_END};
use coffer_core::secret::Class;
use coffer_core::service::assignment::TaskMetadata;
use coffer_core::service::{Grant, TaskSpec};
use coffer_core::template::{
    self, Template, TemplateData, TemplateError, TemplateLookup, WorkBudget,
};
use coffer_memory::{GuardError, Guarded};
use coffer_os::simulation::blocking_or_never;
use ring::digest::{Context, SHA256};
use tokio::sync::Semaphore;

use super::work::Value;

/// The node's details that templates can refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateNode {
    pub node_id: String,
    pub hostname: String,
}

/// An error from rendering a template.
#[derive(Debug, thiserror::Error)]
pub enum RenderError {
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error("cannot render templates: the task's service ID or labels are missing or invalid")]
    Unknown,
    #[error("a rendered {class} template must be smaller than {end} bytes")]
    Long { class: Class, end: usize },
    #[error("cannot allocate memory for the rendered template")]
    Memory(#[from] GuardError),
}

/// A value that the task was granted, at the version that it should have.
pub struct GrantedValue<'a> {
    /// The grant's index in the task's list of grants.
    pub position: usize,
    pub grant: &'a Grant,
    pub version: u32,
    pub value: &'a Value,
}

/// A value as the task sees it, after rendering.
pub struct RenderedValue {
    pub value: Value,
    /// A hash of the versions that the template refers to. It changes when any of them does.
    pub inputs_hash: u64,
    /// The positions of the grants that the template refers to.
    pub inputs: BTreeSet<usize>,
}

/// The task and node that templates are rendered for.
#[derive(Clone)]
pub struct Recipient {
    pub task: TaskId,
    pub spec: Arc<TaskSpec>,
    pub facts: Option<Arc<TaskMetadata>>,
    pub node: TemplateNode,
    /// The operating system and architecture, if they are not this machine's.
    pub platform: Option<(String, String)>,
}

/// A renderer for one task's templates, which all share a single work limit.
pub struct Renderer<'a> {
    recipient: &'a Recipient,
    work: WorkBudget,
    /// The task's environment variables by name, built on first use.
    env: OnceCell<BTreeMap<&'a str, &'a str>>,
}

impl Recipient {
    pub(crate) fn renderer(&self, work: WorkBudget) -> Renderer<'_> {
        Renderer { recipient: self, work, env: OnceCell::new() }
    }

    /// Runs `fill` with a small work limit. If the templates exceed it, runs `fill` again on a
    /// blocking thread with the full limit.
    ///
    /// Expensive templates are rendered one at a time. Together they therefore use at most one core
    /// and the memory of one template, and they delay only each other.
    pub async fn render<T: Send + 'static>(
        self,
        fill: impl Fn(&Renderer<'_>) -> T + Send + 'static,
    ) -> T {
        static EXPENSIVE: Semaphore = Semaphore::const_new(1);
        {
            let renderer = self.renderer(WorkBudget::quick());
            let output = fill(&renderer);
            if !renderer.work.is_exhausted() {
                return output;
            }
        }
        let permit = EXPENSIVE.acquire().await;
        blocking_or_never(move || {
            let _permit = permit;
            fill(&self.renderer(WorkBudget::default()))
        })
        .await
    }
}

impl Renderer<'_> {
    pub fn spec(&self) -> &TaskSpec {
        &self.recipient.spec
    }

    fn data(&self) -> Result<TemplateData<'_>, RenderError> {
        let Recipient { task, facts, node, platform, .. } = self.recipient;
        let (os, architecture) = platform.as_ref().map_or((OS, ARCH), |(os, arch)| (os, arch));
        Ok(TemplateData {
            task: *task,
            facts: facts.as_deref().ok_or(RenderError::Unknown)?,
            node_id: &node.node_id,
            hostname: &node.hostname,
            os,
            architecture,
        })
    }

    /// Renders non-secret text.
    pub fn render_text(&self, text: &str) -> Result<String, RenderError> {
        // Most strings are not templates.
        if !text.contains("{{") {
            return Ok(text.to_owned());
        }
        Ok(template::render_text(text, &self.data()?, &self.work)?)
    }

    /// Renders the environment. Only the values may contain templates.
    pub fn render_env(&self) -> Result<Vec<String>, RenderError> {
        let entry = |entry: &String| {
            let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
            Ok(format!("{name}={}", self.render_text(value)?))
        };
        self.recipient.spec.env.iter().map(entry).collect()
    }

    /// Renders a secret or config if it is a template. `granted_values` lists the values that the
    /// template may refer to. The result has the creation time of its newest input.
    pub fn render_value(
        &self,
        class: Class,
        value: &Value,
        granted_values: &[GrantedValue<'_>],
    ) -> Result<RenderedValue, RenderError> {
        if !value.is_template {
            // A plain value has no inputs, which a hash of 0 stands for.
            return Ok(RenderedValue {
                value: value.clone(),
                inputs_hash: 0,
                inputs: BTreeSet::new(),
            });
        }

        // Each value that the template looks up counts as one of its inputs. The hash covers their
        // IDs and versions, not their contents.
        let mut created_at = value.created_at;
        let mut inputs = BTreeSet::new();
        let mut hasher = Context::new(&SHA256);
        let mut look_up = |lookup: TemplateLookup, name: &str| match lookup {
            TemplateLookup::Value(input_class) => {
                let granted = granted_values.iter().find(|GrantedValue { grant, .. }| {
                    grant.class == input_class && grant.target.as_str() == name
                })?;
                inputs.insert(granted.position);
                created_at = created_at.max(granted.value.created_at);
                hasher.update(granted.grant.object.as_str().as_bytes());
                hasher.update(&granted.version.to_le_bytes());
                Some(granted.value.content.expose().to_vec())
            }
            TemplateLookup::Variable => self.variable(name).map(Vec::from),
        };

        let template = Template::parse_within(value.content.expose(), &self.work)?;
        // Intermediate buffers are wiped when they are freed.
        let rendered = template.render(&self.data()?, Some(&mut look_up), &self.work)?;

        // The size limits are exclusive.
        let end = if class.is_secret() { SECRET_BYTES_END } else { CONFIG_BYTES_END };
        if rendered.len() >= end {
            return Err(RenderError::Long { class, end });
        }

        let content = Guarded::copy_of(&rendered)?;
        let value = Value { created_at, is_template: false, content: Arc::new(content) };
        let digest = hasher.finish();
        let inputs_hash = digest.as_ref().first_chunk().copied().map_or(0, u64::from_le_bytes);
        Ok(RenderedValue { value, inputs_hash, inputs })
    }

    /// Returns one of the task's environment variables. If it is set twice, the last value wins.
    fn variable(&self, name: &str) -> Option<&str> {
        let entries = self.recipient.spec.env.iter().filter_map(|entry| entry.split_once('='));
        self.env.get_or_init(|| entries.collect()).get(name).copied()
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::{ObjectId, ServiceId};
    use coffer_core::labels::Labels;
    use coffer_core::name::{SecretName, Target};
    use coffer_core::secret::{VersionLabel, VersionRef};
    use coffer_core::service::Purpose;
    use coffer_core::time::Timestamp;

    use super::*;

    fn value(text: &str, secs: u64, is_template: bool) -> Value {
        let content = Guarded::filled(text.len(), |buffer| buffer.copy_from_slice(text.as_bytes()));
        let created_at = Timestamp::from_nanos(secs * 1_000_000_000);
        Value { created_at, is_template, content: Arc::new(content.unwrap()) }
    }

    fn grant(class: Class, target: &str) -> Grant {
        Grant {
            is_delivery_only: false,
            class,
            object: ObjectId::from_entropy([1; 17]),
            name: SecretName::parse("db").unwrap(),
            target: Target::parse(target).unwrap(),
            version: VersionRef::Label(VersionLabel::current()),
            uid: None,
            gid: None,
            mode: 0o444,
            purpose: Purpose::File,
            variable: None,
            field: None,
        }
    }

    #[test]
    fn rendered_config_includes_secrets_and_takes_newest_timestamp() {
        let spec = TaskSpec {
            env: vec!["AT=a".into(), "AT=db.internal".into(), "HOST={{.Node.Hostname}}-1".into()],
            ..TaskSpec::default()
        };
        let labels = Labels::parse(BTreeMap::new()).unwrap();
        let service = ServiceId::from_entropy([4; 17]);
        let facts = TaskMetadata {
            service,
            service_name: "web".to_owned(),
            labels,
            slot: 2,
            team: String::new(),
        };
        let node = TemplateNode { node_id: "n".to_owned(), hostname: "one".to_owned() };
        let task = TaskId::from_entropy([5; 17]);
        let spec = Arc::new(spec);
        let facts = Some(Arc::new(facts));
        let recipient = Recipient { task, spec, facts, node, platform: None };
        let renderer = recipient.renderer(WorkBudget::default());
        let password = grant(Class::Secret, "password");
        let plain = grant(Class::Config, "plain");
        let values = [value("{{raw}}", 7, true), value("plain", 3, false)];
        let granted_values = |version| {
            let password =
                GrantedValue { position: 0, grant: &password, version, value: &values[0] };
            [password, GrantedValue { position: 1, grant: &plain, version: 1, value: &values[1] }]
        };
        let text = "{{env \"AT\"}} {{secret \"password\"}} {{config \"plain\"}}{{env \"NO\"}}";
        let render = |version| {
            renderer
                .render_value(Class::Config, &value(text, 5, true), &granted_values(version))
                .unwrap()
        };
        let first = render(1);
        assert_eq!(first.value.content.expose(), b"db.internal {{raw}} plain");
        assert_eq!(first.value.created_at, Timestamp::from_nanos(7_000_000_000));
        assert_eq!(
            first.inputs_hash,
            render(1).inputs_hash,
            "the hash should be stable across daemons"
        );
        assert_ne!(first.inputs_hash, render(2).inputs_hash);
        let result = renderer.render_value(
            Class::Config,
            &value("{{config \"password\"}}", 5, true),
            &granted_values(1),
        );
        let error = result.err().unwrap().to_string();
        assert_eq!(error, "line 1 of a template: no granted config has this target");
        let long_template = "{{$a := secret \"password\"}}{{range 99999}}{{$a}}{{end}}";
        let result = renderer.render_value(
            Class::Secret,
            &value(long_template, 5, true),
            &granted_values(1),
        );
        assert!(matches!(result, Err(RenderError::Long { end: SECRET_BYTES_END, .. })));
        assert_eq!(renderer.render_env().unwrap()[2], "HOST=one-1");
        let without_facts = Recipient { facts: None, ..recipient.clone() };
        let without_facts = without_facts.renderer(WorkBudget::default());
        assert!(matches!(without_facts.render_env(), Err(RenderError::Unknown)));
        assert_eq!(without_facts.render_text("as it is").unwrap(), "as it is");
    }
}
