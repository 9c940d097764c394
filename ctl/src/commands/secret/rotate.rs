//! `rotate`: atomically adds a new version to one or more objects.

use std::num::NonZeroU8;
use std::path::Path;
use std::time::Duration;

use coffer_core::secret::Class;

use super::wait::{self, Goal};
use super::{SecretError, expiry, fields, generate, newline, round};
use crate::args::RotateArgs;
use crate::client::{Client, Content, Rotation};
use crate::exit::Failure;
use crate::grant;
use crate::host::Host;
use crate::out;
use crate::plaintext::Plaintext;

const STDIN: &str = "-";
/// The version number that the managers return if an object already had the value.
pub(super) const UNCHANGED: u32 = 0;

/// Rotates the objects and prints their new version numbers.
pub(super) async fn rotate(host: &Host, class: Class, args: RotateArgs) -> Result<(), Failure> {
    // Pair each name with the file that holds its new value, if there is one.
    let sources = if has_no_files(&args) {
        args.typed.iter().map(|name| (name.as_str(), None)).collect()
    } else {
        parse_sources(class, &args.typed)?
    };
    if args.if_version.is_some() && sources.len() > 1 {
        return Err(SecretError::IfVersionWithSeveral(class).into());
    }

    let values = read_values(class, &args, &sources)?;

    let client = Client::connect(host).await?;
    // A secret that has a schedule gets its generated value from a round instead.
    let is_generated = args.content.generate.is_some();
    if is_generated && Box::pin(round::start_if_scheduled(&client, &args)).await? {
        return Ok(());
    }

    // Create a pending or labeled version even if the value is unchanged, because a later
    // `activate` command or a service that follows the label expects that version to exist.
    let needs_version = !args.activate || !args.label.is_empty();
    let rotation = Rotation {
        content: content_from_args(&args),
        is_active: args.activate,
        canary: args.canary.map_or(0, NonZeroU8::get),
        label: args.label,
        expires: expiry::date_ns(&client, args.expires).await?,
        expected: args.if_version,
        only_changed: !args.force && !needs_version,
        force: args.force,
    };

    let numbers = client.rotate_secrets(class, values, rotation).await?;
    let rotated: Vec<_> = sources.iter().map(|(name, _)| *name).zip(numbers).collect();
    rotated.iter().try_for_each(|(name, number)| out::text(format_result(name, *number)))?;

    let goal = Goal { canary: args.canary.is_some() && !args.detach, holders: args.wait };
    let timeout = Duration::from_nanos(args.timeout);
    Ok(Box::pin(wait::until(&client, class, &rotated, goal, timeout)).await?)
}

/// Returns whether the flags supply the values, so that every argument is a name.
fn has_no_files(args: &RotateArgs) -> bool {
    args.content.generate.is_some() || !args.field_rm.is_empty()
}

fn read_values(
    class: Class,
    args: &RotateArgs,
    sources: &[(&str, Option<&str>)],
) -> Result<Vec<(String, Plaintext)>, Failure> {
    let mut values = Vec::new();
    for (name, file) in sources {
        let value = match args.content.generate {
            Some(length) => generate(class, length)?,
            None if !args.field_rm.is_empty() => fields::removal_patch(&args.field_rm),
            None => Plaintext::read_or_prompt(class, name, file.map(Path::new))?,
        };
        values.push(((*name).to_owned(), value));
    }

    if !has_no_files(args) && !args.content.json {
        newline::trim_or_warn(&mut values, args.content.trim_newline)?;
    }
    fields::wrap(&mut values, args.content.field.as_ref())?;
    Ok(values)
}

fn content_from_args(args: &RotateArgs) -> Content {
    if args.merge || args.content.field.is_some() || !args.field_rm.is_empty() {
        Content::Patch
    } else if args.content.json {
        Content::Object
    } else {
        Content::Raw
    }
}

/// Formats the result for one object.
pub(crate) fn format_result(name: &str, number: u32) -> String {
    match number {
        UNCHANGED => format!("{name} already has this value: nothing was changed\n"),
        _ => format!("{name} version {number}\n"),
    }
}

/// Parses `NAME FILE`, a single `NAME`, or a list of `NAME=FILE` pairs. Only the first form accepts
/// a path that contains `=`.
fn parse_sources(
    class: Class,
    arguments: &[String],
) -> Result<Vec<(&str, Option<&str>)>, SecretError> {
    let sources = match arguments {
        [name] if !name.contains('=') => vec![(name.as_str(), None)],
        [name, file] if !name.contains('=') || (grant::is_path(name) && !file.contains('=')) => {
            vec![(name.as_str(), Some(file.as_str()))]
        }
        [first, ..] if !first.contains('=') => return Err(SecretError::RotateForm(class)),
        pairs => pairs.iter().map(|pair| parse_pair(pair)).collect::<Result<_, _>>()?,
    };
    match sources.iter().filter(|(_, file)| *file == Some(STDIN)).count() {
        0 | 1 => Ok(sources),
        count => Err(SecretError::StdinTwice(count)),
    }
}

fn parse_pair(pair: &str) -> Result<(&str, Option<&str>), SecretError> {
    match pair.split_once('=') {
        Some((name, file)) if !name.is_empty() && !file.is_empty() => Ok((name, Some(file))),
        _ => Err(SecretError::RotatePair(pair.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_name_and_file_arguments() {
        let pair = |text: &str| Err(SecretError::RotatePair(text.to_owned()));
        let form_error = || Err(SecretError::RotateForm(Class::Secret));
        for (arguments, expected) in [
            (&["a"][..], Ok(vec![("a", None)])),
            (&["a", "f"], Ok(vec![("a", Some("f"))])),
            (&["a", "-"], Ok(vec![("a", Some("-"))])),
            (&["a", "b=f"], Ok(vec![("a", Some("b=f"))])),
            (&["a=f"], Ok(vec![("a", Some("f"))])),
            (&["a=f=g", "b=-"], Ok(vec![("a", Some("f=g")), ("b", Some("-"))])),
            (&["a", "f", "g"], form_error()),
            (&["a", "f", "b=g"], form_error()),
            (&["a=f", "b"], pair("b")),
            (&["a=f", "b="], pair("b=")),
            (&["=f"], pair("=f")),
            (&["a=-", "b=f", "c=-"], Err(SecretError::StdinTwice(2))),
        ] {
            let arguments: Vec<String> = arguments.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(parse_sources(Class::Secret, &arguments), expected, "{arguments:?}");
        }
    }
}
