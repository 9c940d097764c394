//! Secrets and configs of a stack: what they are called, and where their values come from.

use std::path::PathBuf;

use coffer_core::secret::Class;
use zeroize::Zeroizing;

use super::given::{ComposeError, Place};
use super::{Around, labelled};
use crate::client::Labels;

/// One secret or config that services of the stack may read.
pub(crate) struct StackValue {
    /// In the file.
    pub(crate) key: String,
    /// In the cluster.
    pub(crate) name: String,
    pub(crate) labels: Labels,
    pub(crate) template_driver: String,
    pub(crate) source: Source,
}

/// Where a value comes from. Has no Debug, on purpose.
pub(crate) enum Source {
    File(PathBuf),
    /// A variable of whoever deploys.
    Environment(String),
    Content(Zeroizing<String>),
    /// A plugin of the managers.
    Driver(String),
    /// It is there already, and is not the stack's.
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
    place: &Place<'_>,
    around: &Around<'_>,
) -> Result<StackValue, ComposeError> {
    place.only(if class == Class::Secret { SECRET } else { CONFIG })?;
    if let Some(options) = place.member("driver_opts") {
        let instead = "a driver gets the secret's name and labels, and no options";
        return Err(ComposeError::NotDone { path: options.path().to_owned(), instead });
    }
    let text = |name: &str| place.member(name).map(|member| member.text()).transpose();
    let mut name = text("name")?;
    let is_external = match place.member("external") {
        // An older form has the name inside.
        Some(external) if external.member("name").is_some() => {
            name = external.member("name").map(|name| name.text()).transpose()?;
            true
        }
        Some(external) => external.truth()?,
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
        return Err(ComposeError::Source { path: place.path().to_owned() });
    };
    if is_external {
        let key = ["labels", "template_driver"].into_iter().find(|key| place.member(key).is_some());
        if let Some(key) = key {
            return Err(ComposeError::External { path: place.path().to_owned(), key });
        }
    }
    let own = if is_external { key.to_owned() } else { format!("{}_{key}", around.stack) };
    Ok(StackValue {
        key: key.to_owned(),
        name: name.unwrap_or(own),
        labels: labelled(place.member("labels"), around.stack)?,
        template_driver: text("template_driver")?.unwrap_or_default(),
        source,
    })
}
