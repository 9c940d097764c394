//! Parses `--secret` with Docker Swarm's syntax: a name, or
//! `source=..,target=..,uid=..,gid=..,mode=..`. A version can follow the name, as in `db@3` or
//! `db@label`.
//!
//! This checks only the syntax. The server checks that the secret exists.

use std::collections::BTreeSet;
use std::num::IntErrorKind;

use coffer_core::name::{Target, VariableName, VariableNameError};
use coffer_core::secret::Class;
use coffer_core::secret::fields::{FieldName, FieldsError};
use coffer_core::service::{self, Grant, RawFileOptions};
use coffer_core::words;

/// A parsed `--secret` or `--config` value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GrantRequest {
    pub(crate) source: String,
    pub(crate) target: String,
    pub(crate) uid: String,
    pub(crate) gid: String,
    pub(crate) mode: u32,
    /// A version number or label, or empty for the current version.
    pub(crate) version: String,
    /// An environment variable that also receives the value.
    pub(crate) variable: Option<VariableName>,
    pub(crate) field: Option<FieldName>,
    pub(crate) is_delivery_only: bool,
}

impl GrantRequest {
    /// Builds the grant, given the resolved object's ID and name.
    pub(crate) fn grant(
        &self,
        class: Class,
        object: (&str, &str),
    ) -> Result<Grant, service::GrantError> {
        let Self { target, uid, gid, mode, version, variable, .. } = self;
        let file = RawFileOptions { target, uid, gid, mode: *mode, version };
        Ok(Grant {
            variable: variable.clone(),
            field: self.field.clone(),
            is_delivery_only: self.is_delivery_only,
            ..Grant::parse(class, object, file)?
        })
    }
}

/// An error from parsing `--secret` or `--config`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GrantError {
    #[error("invalid field '{0}' must be a key=value pair")]
    NotAPair(String),
    #[error("invalid field in {0} request: {1}")]
    UnknownField(Class, String),
    #[error("source is required")]
    SourceMissing,
    #[error("invalid wait-for={0}: the only value is 'delivery'")]
    WaitFor(String),
    #[error("missing version after '@' in '{0}'; expected a number or a label, as in db@3")]
    VersionMissing(String),
    #[error("invalid mode specified: strconv.ParseUint: parsing \"{0}\": invalid syntax")]
    ModeSyntax(String),
    #[error("invalid mode specified: strconv.ParseUint: parsing \"{0}\": value out of range")]
    ModeRange(String),
    #[error(transparent)]
    Field(#[from] FieldsError),
    #[error("the field \"{0}\" cannot be used as a file name: set a target")]
    FieldAsTarget(FieldName),
    #[error(transparent)]
    Variable(#[from] VariableNameError),
}

/// The error for two grants with the same target file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("duplicate {0} target for {1} not allowed")]
pub(crate) struct DuplicateTarget(Class, String);

pub(crate) const MODE_DEFAULT: u32 = 0o444;

/// Parses a `--secret` value.
pub(crate) fn parse(text: &str) -> Result<GrantRequest, GrantError> {
    parse_for_class(Class::Secret, text)
}

/// Parses a `--config` value, which has the same syntax as `--secret`.
pub(crate) fn parse_config(text: &str) -> Result<GrantRequest, GrantError> {
    parse_for_class(Class::Config, text)
}

/// Parses a name or a list of `KEY=VALUE` fields, and fills in the default target.
fn parse_for_class(class: Class, text: &str) -> Result<GrantRequest, GrantError> {
    let mut request = GrantRequest { mode: MODE_DEFAULT, ..GrantRequest::default() };

    // A path may contain `=` and `,` without being a list of fields.
    if text.contains(['=', ',']) && !is_path(text) {
        for field in words::split(text, '"', |c| c == ',') {
            read_field(class, &mut request, field)?;
        }
    } else {
        text.clone_into(&mut request.source);
    }

    // In either form, the source may end in `@VERSION`.
    if let Some((name, version)) = split_version(&request.source) {
        if version.is_empty() {
            return Err(GrantError::VersionMissing(request.source));
        }
        request.version = version.to_owned();
        request.source.truncate(name.len());
    }
    if request.source.is_empty() {
        return Err(GrantError::SourceMissing);
    }

    if request.target.is_empty() {
        request.target = match &request.field {
            Some(field) => default_field_target(field)?,
            None => last_segment(&request.source),
        };
    }
    Ok(request)
}

fn read_field(class: Class, request: &mut GrantRequest, field: &str) -> Result<(), GrantError> {
    let pair = field.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| GrantError::NotAPair(field.to_owned()))?;
    let key = key.to_lowercase();
    match key.as_str() {
        "source" | "src" => value.clone_into(&mut request.source),
        "target" => value.clone_into(&mut request.target),
        "uid" => value.clone_into(&mut request.uid),
        "gid" => value.clone_into(&mut request.gid),
        "mode" => request.mode = parse_mode(value)?,
        "field" => request.field = Some(FieldName::parse(value)?),
        "wait-for" if value == "delivery" => request.is_delivery_only = true,
        "wait-for" => return Err(GrantError::WaitFor(value.to_owned())),
        "env" => request.variable = Some(VariableName::parse(value)?),
        _ => return Err(GrantError::UnknownField(class, key)),
    }
    Ok(())
}

/// Returns whether an argument starts with a path, rather than with `KEY=`.
pub(crate) fn is_path(text: &str) -> bool {
    text.split('=').next().is_some_and(|start| start.contains('/'))
}

/// Splits `NAME@VERSION`, or returns `None` if there is no version. A path may contain `@`, so its
/// version follows the last `@` in its last segment.
pub(crate) fn split_version(text: &str) -> Option<(&str, &str)> {
    if !text.contains('/') {
        return text.split_once('@');
    }
    text.rsplit_once('@').filter(|(name, version)| !name.ends_with('/') && !version.contains('/'))
}

/// Returns the default target for a whole secret or config.
pub(crate) fn last_segment(name: &str) -> String {
    name.rsplit('/').next().unwrap_or(name).to_owned()
}

/// Returns the default target for a field, which is its name.
pub(crate) fn default_field_target(field: &FieldName) -> Result<String, GrantError> {
    let is_file_name = !field.as_str().contains('/') && Target::parse(field.as_str()).is_ok();
    if is_file_name { Ok(field.to_string()) } else { Err(GrantError::FieldAsTarget(field.clone())) }
}

/// Splits `NAME,field=FIELD` into its parts. The field is optional.
pub(crate) fn split_field(text: &str) -> (&str, Option<&str>) {
    text.split_once(",field=").map_or((text, None), |(name, field)| (name, Some(field)))
}

/// Parses a file mode. As in Swarm, the prefix selects the base: `0440` is octal, and `440` is
/// decimal.
pub(crate) fn parse_mode(text: &str) -> Result<u32, GrantError> {
    let lower = text.to_lowercase();
    let prefixes = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)];
    let prefixed = prefixes.into_iter().find_map(|(prefix, base)| {
        lower.strip_prefix(prefix).filter(|digits| !digits.is_empty()).map(|digits| (digits, base))
    });
    let (digits, base) = prefixed.unwrap_or((lower.as_str(), 10));
    if !digits.chars().all(|digit| digit.is_digit(base)) {
        return Err(GrantError::ModeSyntax(text.to_owned()));
    }
    u32::from_str_radix(digits, base).map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow => GrantError::ModeRange(text.to_owned()),
        _ => GrantError::ModeSyntax(text.to_owned()),
    })
}

/// Rejects requests that share a target file.
pub(crate) fn refuse_duplicates(
    class: Class,
    requests: &[GrantRequest],
) -> Result<(), DuplicateTarget> {
    let mut targets = BTreeSet::new();
    match requests.iter().find(|request| !targets.insert(&request.target)) {
        Some(request) => Err(DuplicateTarget(class, request.source.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(source: &str, target: &str, mode: u32) -> GrantRequest {
        let [source, target, empty] = [source, target, ""].map(str::to_owned);
        let uid = empty.clone();
        let gid = empty;
        let version = String::new();
        let variable = None;
        GrantRequest {
            is_delivery_only: false,
            source,
            target,
            uid,
            gid,
            mode,
            version,
            variable,
            field: None,
        }
    }

    #[test]
    fn parses_name_or_field_list() {
        for (text, expected) in [
            ("db", request("db", "db", 0o444)),
            ("source=db", request("db", "db", 0o444)),
            ("SRC=db,Target=pw", request("db", "pw", 0o444)),
            ("source=db,target=a=b", request("db", "a=b", 0o444)),
            ("source=db,target=", request("db", "db", 0o444)),
            ("source=db,mode=0440", request("db", "db", 0o440)),
            ("source=db,mode=440", request("db", "db", 0o670)),
            ("source=db,mode=0x1ff", request("db", "db", 0o777)),
            ("source=db,mode=0o400", request("db", "db", 0o400)),
            ("source=db,mode=0b100", request("db", "db", 0o4)),
            ("source=db,mode=0", request("db", "db", 0)),
        ] {
            assert_eq!(parse(text), Ok(expected), "--secret {text}");
        }
    }

    #[test]
    fn version_suffix_applies_only_to_source() {
        for (text, target, version) in [
            ("db@3", "db", "3"),
            ("source=db@3", "db", "3"),
            ("source=db@blue,target=a@b", "a@b", "blue"),
            ("target=pw,src=db@current", "pw", "current"),
            ("db@3@4", "db", "3@4"),
        ] {
            let expected =
                GrantRequest { version: version.to_owned(), ..request("db", target, 0o444) };
            assert_eq!(parse(text), Ok(expected), "--secret {text}");
        }
    }

    #[test]
    fn uid_and_gid_are_kept_verbatim() {
        let parsed = parse("source=db,uid=1000,gid=users").unwrap();
        assert_eq!((parsed.uid.as_str(), parsed.gid.as_str()), ("1000", "users"));
    }

    #[test]
    fn env_field_names_a_valid_variable() {
        let variable = Some(VariableName::parse("DB").unwrap());
        for (text, target) in [("source=db,env=DB", "db"), ("ENV=DB,source=db,target=pw", "pw")] {
            let expected =
                GrantRequest { variable: variable.clone(), ..request("db", target, 0o444) };
            assert_eq!(parse(text), Ok(expected), "--secret {text}");
        }
        for text in ["source=db,env=", "source=db,env=2", "source=db,env=A=b"] {
            assert_eq!(
                parse(text),
                Err(GrantError::Variable(VariableNameError)),
                "--secret {text}"
            );
        }
        assert_eq!(parse_config("source=db,env=DB").unwrap().variable, variable);
    }

    #[test]
    fn parse_errors_match_docker() {
        for (text, expected) in [
            ("source=db,x", "invalid field 'x' must be a key=value pair"),
            ("db,target=x", "invalid field 'db' must be a key=value pair"),
            ("=db", "invalid field '=db' must be a key=value pair"),
            ("source=db,", "invalid field '' must be a key=value pair"),
            ("source=db,bogus=1", "invalid field in secret request: bogus"),
            ("target=x", "source is required"),
            ("source=", "source is required"),
            ("", "source is required"),
            ("@3", "source is required"),
            ("db@", "missing version after '@' in 'db@'; expected a number or a label, as in db@3"),
            (
                "source=a,mode=rw",
                "invalid mode specified: strconv.ParseUint: parsing \"rw\": invalid syntax",
            ),
            (
                "source=a,mode=",
                "invalid mode specified: strconv.ParseUint: parsing \"\": invalid syntax",
            ),
            (
                "source=a,mode=-1",
                "invalid mode specified: strconv.ParseUint: parsing \"-1\": invalid syntax",
            ),
            (
                "source=a,mode=0+4",
                "invalid mode specified: strconv.ParseUint: parsing \"0+4\": invalid syntax",
            ),
            (
                "source=a,mode=089",
                "invalid mode specified: strconv.ParseUint: parsing \"089\": invalid syntax",
            ),
            (
                "source=a,mode=4294967296",
                "invalid mode specified: strconv.ParseUint: parsing \"4294967296\": value out of range",
            ),
        ] {
            let refused = parse(text).map_err(|error| error.to_string());
            assert_eq!(refused, Err(expected.to_owned()), "--secret {text}");
        }
    }

    #[test]
    fn duplicate_targets_are_rejected() {
        let [a, b] = [request("a", "x", 0o444), request("b", "x", 0o444)];
        let distinct = request("a", "y", 0o444);
        assert_eq!(refuse_duplicates(Class::Secret, &[a.clone(), distinct]), Ok(()));
        let refused = refuse_duplicates(Class::Secret, &[a, b]).unwrap_err();
        assert_eq!(refused.to_string(), "duplicate secret target for b not allowed");
    }
}
