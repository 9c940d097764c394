//! Parses the names and sources of a stack's secrets and configs.

use std::path::PathBuf;

use zeroize::Zeroizing;

use super::yaml_node::{ComposeError, YamlNode};
use super::{StackContext, external_name, stack_labels};
use crate::client::Labels;

/// A secret or config declared in a Compose file.
pub(crate) struct StackValue {
    /// The key in the Compose file.
    pub(crate) key: String,
    /// The name in the cluster.
    pub(crate) name: String,
    pub(crate) labels: Labels,
    pub(crate) template_driver: String,
    pub(crate) source: Source,
}

/// The source of a value. Deliberately does not implement `Debug`.
pub(crate) enum Source {
    File(PathBuf),
    /// A variable in the caller's environment.
    Environment(String),
    Content(Zeroizing<String>),
    /// An existing object that the stack does not own.
    External,
}

const KEYS: &[&str] =
    &["name", "file", "environment", "content", "external", "labels", "template_driver"];

/// Parses the top-level `secrets` or `configs`.
pub(super) fn read_all(
    part: &YamlNode<'_>,
    context: &StackContext<'_>,
) -> Result<Vec<StackValue>, ComposeError> {
    part.members()?.iter().map(|(key, node)| read(key, node, context)).collect()
}

/// Parses one top-level secret or config.
fn read(
    key: &str,
    node: &YamlNode<'_>,
    context: &StackContext<'_>,
) -> Result<StackValue, ComposeError> {
    if let Some(driver) = node.member("driver").or_else(|| node.member("driver_opts")) {
        let instead = "provide the value with file, environment or content, or mark it as external";
        return Err(driver.unsupported_error(instead));
    }
    node.check_keys(KEYS)?;

    let name = node.optional("name", YamlNode::text)?;
    // If the object is external, this is its name in the cluster.
    let external = external_name(key, node, name.as_deref())?;

    // The value must have exactly one source.
    let file = node.optional("file", YamlNode::text)?;
    let variable = node.optional("environment", YamlNode::text)?;
    let content = node.optional("content", YamlNode::text)?.map(Zeroizing::new);
    let source = match (file, variable, content, &external) {
        (Some(file), None, None, None) => Source::File(file.into()),
        (None, Some(variable), None, None) => Source::Environment(variable),
        (None, None, Some(content), None) => Source::Content(content),
        (None, None, None, Some(_)) => Source::External,
        _ => return Err(ComposeError::Source { path: node.path().to_owned() }),
    };

    // The stack does not create an external object, so it cannot choose its settings.
    for setting in ["labels", "template_driver"] {
        if external.is_some() && node.member(setting).is_some() {
            return Err(ComposeError::External { path: node.path().to_owned(), key: setting });
        }
    }

    Ok(StackValue {
        key: key.to_owned(),
        name: external.or(name).unwrap_or_else(|| format!("{}_{key}", context.stack)),
        labels: stack_labels(node.member("labels"), context.stack)?,
        template_driver: node.or_default("template_driver", YamlNode::text)?,
        source,
    })
}
