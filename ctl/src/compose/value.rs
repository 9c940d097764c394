//! Parses the names and sources of a stack's secrets and configs.

use std::path::PathBuf;

use coffer_core::secret::Class;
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
    /// The name of a secret driver plugin, which runs on the managers and provides the value.
    Driver(String),
    /// An existing object that the stack does not own.
    External,
}

const SECRET: &[&str] = &[
    "name",
    "file",
    "environment",
    "content",
    "external",
    "labels",
    "driver",
    "driver_opts",
    "template_driver",
];
const CONFIG: &[&str] =
    &["name", "file", "environment", "content", "external", "labels", "template_driver"];

pub(super) fn read(
    class: Class,
    key: &str,
    node: &YamlNode<'_>,
    context: &StackContext<'_>,
) -> Result<StackValue, ComposeError> {
    node.check_keys(if class == Class::Secret { SECRET } else { CONFIG })?;
    if let Some(options) = node.member("driver_opts") {
        let instead = "drivers receive only the secret's name and labels";
        return Err(ComposeError::Unsupported { path: options.path().to_owned(), instead });
    }
    let text = |name: &str| node.member(name).map(|member| member.text()).transpose();
    let mut name = text("name")?;
    let is_external = match node.member("external") {
        // The legacy syntax is `external: { name: ... }`.
        Some(external) if external.member("name").is_some() => {
            name = external.member("name").map(|name| name.text()).transpose()?;
            true
        }
        Some(external) => external.boolean()?,
        None => false,
    };
    let sources = [
        text("file")?.map(|file| Source::File(file.into())),
        text("environment")?.map(Source::Environment),
        text("content")?.map(|content| Source::Content(Zeroizing::new(content))),
        text("driver")?.map(Source::Driver),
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
        template_driver: text("template_driver")?.unwrap_or_default(),
        source,
    })
}
