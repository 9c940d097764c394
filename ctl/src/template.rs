//! The subset of Go templates that `--format` supports: fields, `.Label "key"`, `index` and `json`.
//!
//! Anything else is rejected with an explanation. Templates can only look up values.

use serde_json::Value;

use crate::client::Labels;

/// A parsed template.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Template(Vec<Part>);

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Literal(String),
    Field(Path),
    Json(Path),
    Index(Path, String),
    Label(String),
}

/// The field names in `.A.B`. Empty for a bare dot.
#[derive(Debug, PartialEq, Eq)]
struct Path(Vec<String>);

/// An error from parsing or rendering a template.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TemplateError {
    #[error("template parsing error: unclosed action after '{0}'")]
    Unclosed(String),
    #[error(
        "template parsing error: '{{{{{0}}}}}' is not supported: use {{{{.Field}}}}, {{{{.Label \"key\"}}}}, {{{{index .Field \"key\"}}}}, {{{{json .}}}} and plain text"
    )]
    Unsupported(String),
    #[error("template: there is no field {path}; try {available}")]
    NoField { path: String, available: String },
    #[error("template: .Label only works in lists; use {{{{index .Spec.Labels \"key\"}}}}")]
    NoLabels,
}

/// The data that a template is rendered with.
pub(crate) struct TemplateData<'a> {
    pub(crate) fields: &'a Value,
    /// The labels for `.Label`, if the command supports it.
    pub(crate) labels: Option<&'a Labels>,
}

impl Template {
    pub(crate) fn parse(text: &str) -> Result<Self, TemplateError> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((literal, tail)) = rest.split_once("{{") {
            parts.push(Part::Literal(literal.to_owned()));
            let unclosed = || TemplateError::Unclosed(literal.to_owned());
            let (action, tail) = tail.split_once("}}").ok_or_else(unclosed)?;
            let part = parse_action(action.trim());
            parts.push(part.ok_or_else(|| TemplateError::Unsupported(action.to_owned()))?);
            rest = tail;
        }
        parts.push(Part::Literal(rest.to_owned()));
        Ok(Self(parts))
    }

    pub(crate) fn render(&self, data: &TemplateData<'_>) -> Result<String, TemplateError> {
        self.0.iter().map(|part| render_part(part, data)).collect()
    }
}

fn parse_action(action: &str) -> Option<Part> {
    if let Some(path) = strip_keyword(action, "json") {
        return parse_path(path).map(Part::Json);
    }
    if let Some(key) = strip_keyword(action, ".Label") {
        return parse_quoted(key).map(Part::Label);
    }
    if let Some(arguments) = strip_keyword(action, "index") {
        let (path, key) = arguments.split_once(char::is_whitespace)?;
        return Some(Part::Index(parse_path(path)?, parse_quoted(key.trim())?));
    }
    parse_path(action).map(Part::Field)
}

fn strip_keyword<'a>(action: &'a str, word: &str) -> Option<&'a str> {
    let rest = action.strip_prefix(word)?;
    rest.starts_with(char::is_whitespace).then(|| rest.trim())
}

fn parse_path(text: &str) -> Option<Path> {
    let names = text.strip_prefix('.')?;
    if names.is_empty() {
        return Some(Path(Vec::new()));
    }
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    names.split('.').all(is_name).then(|| Path(names.split('.').map(str::to_owned).collect()))
}

/// Parses a Go string literal. Double-quoted strings are parsed as JSON, because the common escape
/// sequences are the same in both.
fn parse_quoted(text: &str) -> Option<String> {
    match text.strip_prefix('`').and_then(|rest| rest.strip_suffix('`')) {
        Some(raw) => Some(raw.to_owned()),
        None => serde_json::from_str(text).ok(),
    }
}

fn render_part(part: &Part, data: &TemplateData<'_>) -> Result<String, TemplateError> {
    Ok(match part {
        Part::Literal(text) => text.clone(),
        Part::Field(path) => format_value(path.find(data.fields)?),
        Part::Json(path) => path.find(data.fields)?.to_string(),
        Part::Index(path, key) => {
            path.find(data.fields)?.get(key.as_str()).map_or_default(format_value)
        }
        Part::Label(key) => {
            let labels = data.labels.ok_or(TemplateError::NoLabels)?;
            labels.get(key).cloned().unwrap_or_default()
        }
    })
}

impl Path {
    fn find<'a>(&self, fields: &'a Value) -> Result<&'a Value, TemplateError> {
        self.0.iter().try_fold(fields, |value, name| {
            value.get(name).ok_or_else(|| TemplateError::NoField {
                path: format!(".{}", self.0.join(".")),
                available: known_fields(value),
            })
        })
    }
}

fn known_fields(value: &Value) -> String {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            fields.keys().map(|name| format!(".{name}")).collect::<Vec<_>>().join(" ")
        }
        _ => "{{json .}}".to_owned(),
    }
}

/// Formats a value the way Go prints it.
fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "<no value>".to_owned(),
        Value::Bool(flag) => flag.to_string(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
        Value::Array(elements) => {
            format!("[{}]", elements.iter().map(format_value).collect::<Vec<_>>().join(" "))
        }
        Value::Object(fields) => {
            let mut pairs: Vec<_> = fields
                .iter()
                .map(|(key, value)| format!("{key}:{}", format_value(value)))
                .collect();
            pairs.sort();
            format!("map[{}]", pairs.join(" "))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render_sample(format: &str) -> Result<String, TemplateError> {
        let fields = json!({
            "ID": "abc", "Name": "db", "Version": {"Index": 7}, "Empty": {},
            "Spec": {"Labels": {"b": "2", "a": "1"}, "Env": ["x", "y"]}, "Self": true, "No": null,
        });
        let labels = Labels::from([("env".to_owned(), "prod".to_owned())]);
        Template::parse(format)?.render(&TemplateData { fields: &fields, labels: Some(&labels) })
    }

    #[test]
    fn renders_fields_and_labels() {
        for (format, expected) in [
            ("", ""),
            ("plain }} text", "plain }} text"),
            ("{{.ID}}", "abc"),
            ("{{ .ID }}: {{.Name}}!", "abc: db!"),
            ("{{.Version.Index}}", "7"),
            ("{{.Label \"env\"}}", "prod"),
            ("{{.Label `env`}}", "prod"),
            ("{{.Label \"none\"}}", ""),
            ("{{.Spec.Labels}}", "map[a:1 b:2]"),
            ("{{index .Spec.Labels \"a\"}}", "1"),
            ("{{index .Spec.Labels \"none\"}}", ""),
            ("{{.Spec.Env}}", "[x y]"),
            ("{{json .Version}}", "{\"Index\":7}"),
            ("{{json .Name}}", "\"db\""),
            ("{{.Self}} {{.No}} {{.Empty}}", "true <no value> map[]"),
        ] {
            assert_eq!(render_sample(format), Ok(expected.to_owned()), "format {format:?}");
        }
    }

    #[test]
    fn unsupported_actions_are_rejected() {
        for format in [
            "{{if .ID}}x{{end}}",
            "{{.ID | upper}}",
            "{{ID}}",
            "{{}}",
            "{{.ID.}}",
            "{{..}}",
            "{{range .}}{{end}}",
            "{{.Label env}}",
            "{{json}}",
            "{{index .ID}}",
            "{{- .ID}}",
        ] {
            let is_rejected = matches!(render_sample(format), Err(TemplateError::Unsupported(_)));
            assert!(is_rejected, "format {format:?} gave {:?}", render_sample(format));
        }
    }

    #[test]
    fn unclosed_action_is_rejected() {
        assert_eq!(render_sample("id {{.ID"), Err(TemplateError::Unclosed("id ".to_owned())));
    }

    #[test]
    fn unknown_field_error_lists_known_fields() {
        let message = render_sample("{{.Version.Number}}").unwrap_err().to_string();
        assert_eq!(message, "template: there is no field .Version.Number; try .Index");
        let message = render_sample("{{.ID.Deep}}").unwrap_err().to_string();
        assert_eq!(message, "template: there is no field .ID.Deep; try {{json .}}");
    }

    #[test]
    fn parse_error_lists_supported_syntax() {
        let message = render_sample("{{if .X}}").unwrap_err().to_string();
        assert_eq!(
            message,
            "template parsing error: '{{if .X}}' is not supported: use {{.Field}}, {{.Label \"key\"}}, {{index .Field \"key\"}}, {{json .}} and plain text"
        );
    }
}
