//! Parses Compose files into stack definitions, rejecting unsupported features.
//!
//! This module does not contact the cluster or read secret values.

mod container;
mod merge;
mod network;
mod service;
mod value;
mod variables;
mod yaml_node;

use std::collections::BTreeMap;
use std::path::Path;

use coffer_core::service::Volume;
use serde_json::{Map, Value};

use crate::client::Labels;
use crate::limits::COMPOSE_BYTES_MAX;
use network::Networks;
pub(crate) use service::StackService;
pub(crate) use value::{Source, StackValue};
pub(crate) use yaml_node::ComposeError;
use yaml_node::YamlNode;

use variables::Variables;

/// The label that holds the stack's name on each of its objects. Docker clients use the same label.
pub(crate) const STACK_LABEL: &str = "com.docker.stack.namespace";

/// The accepted top-level keys. `version` is obsolete and ignored.
const PARTS: &[&str] =
    &["version", "name", "services", "secrets", "configs", "networks", "volumes"];

/// The name and raw text of a Compose file.
pub(crate) struct File {
    /// The path that the user passed, or `-` for standard input.
    pub(crate) name: String,
    pub(crate) text: zeroize::Zeroizing<String>,
}

/// The inputs that come from outside the Compose files.
pub(crate) struct StackContext<'a> {
    /// The stack's name.
    pub(crate) stack: &'a str,
    pub(crate) variables: &'a dyn Fn(&str) -> Option<String>,
}

/// The stack's context, and the top-level objects that its services can refer to by key.
struct TopLevel<'a> {
    context: &'a StackContext<'a>,
    secrets: &'a [StackValue],
    configs: &'a [StackValue],
    volumes: BTreeMap<String, Volume>,
    networks: Networks,
}

/// A parsed stack, with its objects in file order.
pub(crate) struct Stack {
    pub(crate) services: Vec<StackService>,
    pub(crate) secrets: Vec<StackValue>,
    pub(crate) configs: Vec<StackValue>,
    /// Warnings about ignored settings.
    pub(crate) warnings: Vec<String>,
}

/// Merges the files into one document and expands its variables. Later files override earlier ones.
///
/// Relative paths are resolved against `dir`. Set `is_shown` if the document will be printed.
/// Variables in a secret's `content` are then left unexpanded, so that the value is not revealed.
pub(crate) fn merge_files(
    files: &[File],
    dir: &Path,
    variables: &dyn Fn(&str) -> Option<String>,
    is_shown: bool,
) -> Result<(Value, Vec<String>), ComposeError> {
    let mut variables = Variables::new(variables, is_shown);
    let mut merged = Value::Object(Map::new());
    for file in files {
        let mut document = parse(file)?;
        variables.expand_document(&mut document)?;
        merge::normalize(&mut document);
        merge::overlay(&mut merged, document);
    }
    merge::resolve_paths(&mut merged, dir);
    Ok((merged, variables.warnings()))
}

fn parse(file: &File) -> Result<Value, ComposeError> {
    let syntax_error = |reason| ComposeError::Syntax { file: file.name.clone(), reason };
    if file.text.len() > COMPOSE_BYTES_MAX {
        return Err(syntax_error(format!("the file is larger than {COMPOSE_BYTES_MAX} bytes")));
    }
    let options = serde_saphyr::options! {
        // Match Docker: 0440 is octal, and `no` is a string.
        legacy_octal_numbers: true,
        strict_booleans: true,
        // Do not quote the file in error messages, because the snippet could contain part of a
        // secret.
        with_snippet: false,
    };
    let document = serde_saphyr::from_str_with_options(&file.text, options);
    match document.map_err(|error| syntax_error(error.to_string()))? {
        document @ Value::Object(_) => Ok(document),
        _ => Err(syntax_error("top-level object must be a mapping".to_owned())),
    }
}

/// Serializes a document as YAML that `deploy` can read back.
pub(crate) fn to_yaml(document: &Value) -> Result<String, ComposeError> {
    let text = serde_saphyr::to_string(document);
    text.map_err(|error| ComposeError::Syntax { file: "-".to_owned(), reason: error.to_string() })
}

/// Converts a merged document into a stack.
pub(crate) fn read(document: &Value, context: &StackContext<'_>) -> Result<Stack, ComposeError> {
    let root = YamlNode::root(document);
    root.check_keys(PARTS)?;

    let secrets = root.or_default("secrets", |part| value::read_all(part, context))?;
    let configs = root.or_default("configs", |part| value::read_all(part, context))?;

    let mut warnings = Vec::new();
    let networks = root.or_default("networks", YamlNode::members)?;
    let networks = Networks::read(networks, context.stack, &mut warnings)?;
    let mut volumes = BTreeMap::new();
    for (key, node) in root.or_default("volumes", YamlNode::members)? {
        volumes.insert(key.to_owned(), container::volume(key, &node, context)?);
    }

    let top_level = TopLevel { context, secrets: &secrets, configs: &configs, volumes, networks };
    let mut services = Vec::new();
    for (key, node) in root.or_default("services", YamlNode::members)? {
        services.push(service::read(key, &node, &top_level, &mut warnings)?);
    }

    Ok(Stack { services, secrets, configs, warnings })
}

/// Returns the name of a top-level object that is marked as `external`, or `None` if the stack owns
/// the object. `name` is the value of its `name` key.
fn external_name(
    key: &str,
    node: &YamlNode<'_>,
    name: Option<&str>,
) -> Result<Option<String>, ComposeError> {
    match node.member("external") {
        // The legacy syntax is `external: { name: ... }`.
        Some(external) if let Some(name) = external.member("name") => name.text().map(Some),
        Some(external) if external.boolean()? => Ok(Some(name.unwrap_or(key).to_owned())),
        _ => Ok(None),
    }
}

/// Parses an object's labels and adds the stack label.
fn stack_labels(labels: Option<YamlNode<'_>>, stack: &str) -> Result<Labels, ComposeError> {
    let mut labels = labels.as_ref().map(YamlNode::text_map).transpose()?.unwrap_or_default();
    labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    Ok(labels)
}

/// Like `stack_labels`, but validates the labels for use in a service spec.
fn checked_labels(
    labels: Option<YamlNode<'_>>,
    stack: &str,
) -> Result<coffer_core::labels::Labels, ComposeError> {
    let node = labels.clone();
    coffer_core::labels::Labels::parse(stack_labels(labels, stack)?).map_err(|error| match node {
        Some(node) => node.value_error(error),
        None => ComposeError::Refused { path: stack.to_owned(), reason: error.to_string() },
    })
}

#[cfg(test)]
mod tests;
