//! Compose files, Docker's form for stacks: read into what is to be made, and refused where that cannot be.
//!
//! Nothing is asked of the cluster here, and no value is read yet.

mod container;
mod given;
mod merge;
mod network;
mod service;
mod value;
mod variables;

use std::collections::BTreeMap;
use std::path::Path;

use coffer_core::secret::Class;
use serde_json::{Map, Value};

use crate::client::Labels;
use crate::limits::COMPOSE_BYTES_MAX;
use container::Beside;
pub(crate) use given::ComposeError;
use given::Place;
use network::Networks;
pub(crate) use service::StackService;
pub(crate) use value::{Source, StackValue};

use variables::Variables;

/// On each part of a stack: the stack's name. Docker's clients look for it, too.
pub(crate) const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Top-level parts that are read; `version` says nothing any more.
const PARTS: &[&str] =
    &["version", "name", "services", "secrets", "configs", "networks", "volumes"];

/// One file as it was written.
pub(crate) struct File {
    /// As it was named; `-` for standard input.
    pub(crate) name: String,
    pub(crate) text: zeroize::Zeroizing<String>,
}

/// What stands outside the files.
pub(crate) struct Around<'a> {
    /// The stack's name.
    pub(crate) stack: &'a str,
    pub(crate) variables: &'a dyn Fn(&str) -> Option<String>,
}

/// All that files say of one stack, in their order.
pub(crate) struct Stack {
    pub(crate) services: Vec<StackService>,
    pub(crate) secrets: Vec<StackValue>,
    pub(crate) configs: Vec<StackValue>,
    /// What was passed over, and what it means.
    pub(crate) warnings: Vec<String>,
}

/// Reads files, the later ones over the earlier ones, into one document with its variables filled in.
///
/// Paths are relative to one folder. A secret's `content` keeps its variables if it is only to be shown.
pub(crate) fn merged(
    files: &[File],
    folder: &Path,
    variables: &dyn Fn(&str) -> Option<String>,
    is_shown: bool,
) -> Result<(Value, Vec<String>), ComposeError> {
    let mut variables = Variables::new(variables, is_shown);
    let mut whole = Value::Object(Map::new());
    for file in files {
        let mut document = parse(file)?;
        variables.fill(&mut document)?;
        merge::normalize(&mut document);
        merge::over(&mut whole, document);
    }
    merge::anchor(&mut whole, folder);
    Ok((whole, variables.warnings()))
}

fn parse(file: &File) -> Result<Value, ComposeError> {
    let refused = |reason| ComposeError::Syntax { file: file.name.clone(), reason };
    if file.text.len() > COMPOSE_BYTES_MAX {
        return Err(refused(format!("it has more than {COMPOSE_BYTES_MAX} bytes")));
    }
    let options = serde_saphyr::options! {
        // As Docker reads it: 0440 is octal, and `no` a text.
        legacy_octal_numbers: true,
        strict_booleans: true,
        // A piece of the file may be a piece of a secret.
        with_snippet: false,
    };
    let document = serde_saphyr::from_str_with_options(&file.text, options);
    match document.map_err(|error| refused(error.to_string()))? {
        document @ Value::Object(_) => Ok(document),
        _ => Err(refused("top-level object must be a mapping".to_owned())),
    }
}

/// The form of a document for people and for another `deploy`.
pub(crate) fn shown(document: &Value) -> Result<String, ComposeError> {
    let text = serde_saphyr::to_string(document);
    text.map_err(|error| ComposeError::Syntax { file: "-".to_owned(), reason: error.to_string() })
}

/// Reads what a document asks for.
pub(crate) fn read(document: &Value, around: &Around<'_>) -> Result<Stack, ComposeError> {
    let root = Place::root(document);
    root.only(PARTS)?;
    let mut warnings = Vec::new();
    let values = |class: Class, part: &str| -> Result<Vec<StackValue>, ComposeError> {
        let members = root.member(part).map(|part| part.members()).transpose()?;
        let members = members.unwrap_or_default().into_iter();
        members.map(|(key, place)| value::read(class, key, &place, around)).collect()
    };
    let secrets = values(Class::Secret, "secrets")?;
    let configs = values(Class::Config, "configs")?;
    let members = |part: &str| {
        let members = root.member(part).map(|part| part.members()).transpose()?;
        Ok::<_, ComposeError>(members.unwrap_or_default())
    };
    let networks = Networks::read(members("networks")?, around.stack, &mut warnings)?;
    let mut beside = Beside { volumes: BTreeMap::new(), networks };
    for (key, place) in members("volumes")? {
        beside.volumes.insert(key.to_owned(), container::volume(key, &place, around)?);
    }
    let mut services = Vec::new();
    for (key, place) in members("services")? {
        let known = [&secrets[..], &configs[..]];
        services.push(service::read(key, &place, (known, &beside), around, &mut warnings)?);
    }
    Ok(Stack { services, secrets, configs, warnings })
}

/// The labels of one part of a stack.
fn labelled(labels: Option<Place<'_>>, stack: &str) -> Result<Labels, ComposeError> {
    let pairs = labels.map(|labels| labels.pairs()).transpose()?.unwrap_or_default();
    let mut labels: Labels =
        pairs.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect();
    labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    Ok(labels)
}

/// The same for what a service is.
fn checked_labels(
    labels: Option<Place<'_>>,
    stack: &str,
) -> Result<coffer_core::labels::Labels, ComposeError> {
    let place = labels.clone();
    coffer_core::labels::Labels::parse(labelled(labels, stack)?).map_err(|error| match place {
        Some(place) => place.refused(error),
        None => ComposeError::Refused { path: stack.to_owned(), reason: error.to_string() },
    })
}

#[cfg(test)]
mod tests;
