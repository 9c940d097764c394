//! Parses the names and sources of a stack's secrets and configs.

use std::path::PathBuf;

use zeroize::Zeroizing;

use super::yaml_node::{ComposeError, YamlNode};
use super::{StackContext, stack_labels};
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

    let mut name = node.optional("name", YamlNode::text)?;
    let is_external = match node.member("external") {
        // The legacy syntax is `external: { name: ... }`.
        Some(external) if external.member("name").is_some() => {
            name = external.optional("name", YamlNode::text)?;
            true
        }
        Some(external) => external.boolean()?,
        None => false,
    };

    let sources = [
        node.optional("file", YamlNode::text)?.map(|file| Source::File(file.into())),
        node.optional("environment", YamlNode::text)?.map(Source::Environment),
        node.optional("content", YamlNode::text)?
            .map(|content| Source::Content(Zeroizing::new(content))),
        is_external.then_some(Source::External),
    ];
    let mut sources = sources.into_iter().flatten();
    let (Some(source), None) = (sources.next(), sources.next()) else {
        return Err(ComposeError::Source { path: node.path().to_owned() });
    };

    if is_external {
        let key = ["labels", "template_driver"].into_iter().find(|key| node.member(key).is_some());
        if let Some(key) = key {
            return Err(ComposeError::External { path: node.path().to_owned(), key });
        }
    }

    let default_name =
        if is_external { key.to_owned() } else { format!("{}_{key}", context.stack) };
    Ok(StackValue {
        key: key.to_owned(),
        name: name.unwrap_or(default_name),
        labels: stack_labels(node.member("labels"), context.stack)?,
        template_driver: node.or_default("template_driver", YamlNode::text)?,
        source,
    })
}
