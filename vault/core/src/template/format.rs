//! Templates for the CLI's `--format`. As in Docker's CLI, their input is a JSON value, and they
//! have `json` and `.Label "key"` instead of `secret`, `config` and `env`.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::functions::Function;
use super::run::{Evaluator, MissingField};
use super::scan::{self, Kind, Piece, Token};
use super::value::Value;
use super::{Fault, Template, TemplateLookup, TemplateResolver, WorkBudget, parse};

/// The text of a valid `--format` template. A syntax tree is not kept, because it may not be
/// printed or compared: other templates are secret.
#[derive(Debug, PartialEq, Eq)]
pub struct FormatTemplate(String);

/// An error from parsing or rendering a `--format` template.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("template parsing error: {0}")]
    Parse(Fault),
    #[error("template: {0}")]
    Render(Fault),
    #[error("template: there is no field {path}; try {available}")]
    NoField { path: String, available: String },
    #[error("template: .Label only works in lists; use {{{{index .Spec.Labels \"key\"}}}}")]
    NoLabels,
}

impl FormatTemplate {
    pub fn parse(text: &str) -> Result<Self, FormatError> {
        parse_tree(text).map_err(FormatError::Parse)?;
        Ok(Self(text.to_owned()))
    }

    /// Renders the template. Without `labels`, `.Label "key"` is an error.
    pub fn render(
        &self,
        fields: &Json,
        labels: Option<&BTreeMap<String, String>>,
    ) -> Result<String, FormatError> {
        let template = parse_tree(&self.0).map_err(FormatError::Parse)?;
        let mut find_label =
            |_: TemplateLookup, key: &str| Some(labels?.get(key)?.clone().into_bytes());
        let resolver: &mut TemplateResolver<'_> = &mut find_label;
        // The template runs on its author's machine, so its work needs no limit.
        let work = WorkBudget { limit: usize::MAX, ..WorkBudget::default() };

        let mut evaluator = Evaluator::new(&template.named, labels.and(Some(resolver)), &work);
        let rendered = evaluator.render(&template.nodes, Value::from_json(fields));
        match (rendered.map_err(|error| error.fault), evaluator.missing_field) {
            (Ok(bytes), _) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            (Err(_), Some(MissingField { path, parent })) => Err(FormatError::NoField {
                path: format!(".{}", path.join(".")),
                available: available_fields(&parent),
            }),
            (Err(Fault::LookupNotAllowed), None) => Err(FormatError::NoLabels),
            (Err(fault), None) => Err(FormatError::Render(fault)),
        }
    }
}

fn parse_tree(text: &str) -> Result<Template, Fault> {
    let mut pieces = scan::scan(text.as_bytes()).map_err(|error| error.fault)?;
    for piece in &mut pieces {
        if let Piece::Action { tokens, .. } = piece {
            bind_functions(tokens)?;
        }
    }

    let (nodes, named) = parse::parse(pieces).map_err(|error| error.fault)?;
    Ok(Template { nodes, named })
}

/// Marks the tokens that name the CLI's functions, and rejects the functions that need a task.
fn bind_functions(tokens: &mut [Token]) -> Result<(), Fault> {
    let mut starts_command = true;
    let mut tokens = tokens.iter_mut().peekable();
    while let Some(token) = tokens.next() {
        let has_key = tokens.peek().is_some_and(|next| matches!(next.kind, Kind::Text(_)));
        let word = if let Kind::Word(word) = &token.kind { word.as_str() } else { "" };
        let is_keyword = ["if", "with", "range"].contains(&word);

        if Function::parse(word).and_then(Function::lookup).is_some() {
            return Err(Fault::Function);
        } else if word == "json" {
            token.kind = Kind::Function(Function::Json);
        } else if starts_command && has_key && token.kind == Kind::Field("Label".to_owned()) {
            // A label is looked up like a variable: by name, and empty if it is missing.
            token.kind = Kind::Function(Function::Env);
        }

        starts_command =
            is_keyword || matches!(token.kind, Kind::Open | Kind::Declare | Kind::Assign);
    }
    Ok(())
}

fn available_fields(value: &Value) -> String {
    if let Value::Json(json) = value
        && let Some(fields) = json.as_object().filter(|fields| !fields.is_empty())
    {
        return fields.keys().map(|name| format!(".{name}")).collect::<Vec<_>>().join(" ");
    }
    "{{json .}}".to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render_sample(format: &str) -> Result<String, FormatError> {
        let fields = json!({
            "ID": "abc", "Name": "db", "Version": {"Index": 7}, "Empty": {},
            "Spec": {"Labels": {"b": "2", "a": "1"}, "Env": ["x", "y"]}, "Self": true, "No": null,
        });
        let labels = BTreeMap::from([("env".to_owned(), "prod".to_owned())]);
        FormatTemplate::parse(format)?.render(&fields, Some(&labels))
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
    fn renders_loops_conditions_and_pipelines() {
        for (format, expected) in [
            ("{{range .Spec.Env}}<{{.}}>{{end}}", "<x><y>"),
            ("{{range $i, $name := .Spec.Env}}{{$i}}{{$name}}{{end}}", "0x1y"),
            ("{{range $key, $value := .Spec.Labels}}{{$key}}={{$value}};{{end}}", "a=1;b=2;"),
            ("{{range .No}}x{{else}}none{{end}}", "none"),
            ("{{if .Empty}}x{{else if eq .Version.Index 7}}y{{end}}", "y"),
            ("{{if .Label \"env\"}}{{printf \"%s!\" (.Label \"env\")}}{{end}}", "prod!"),
            ("{{len .Spec.Env}} {{index .Spec.Env 1}} {{join .Spec.Env \",\"}}", "2 y x,y"),
            ("{{index .No \"a\"}}{{json .No}}", "null"),
            ("{{.Spec.Labels | json}}", "{\"b\":\"2\",\"a\":\"1\"}"),
        ] {
            assert_eq!(render_sample(format), Ok(expected.to_owned()), "format {format:?}");
        }
    }

    #[test]
    fn label_is_a_field_unless_given_a_key() {
        let fields = json!({"Label": "v1", "Size": u64::MAX});
        let render = |format: &str| FormatTemplate::parse(format)?.render(&fields, None);

        let rendered = render("{{.Label}} {{eq .Label \"v1\"}} {{.Size}}");
        assert_eq!(rendered, Ok(format!("v1 true {}", u64::MAX)));
        assert_eq!(render("{{.Label \"env\"}}"), Err(FormatError::NoLabels));
    }

    #[test]
    fn invalid_syntax_and_lookups_are_rejected() {
        for (format, fault) in [
            ("id {{.ID", Fault::Unclosed),
            ("{{}}", Fault::Expression),
            ("{{if .ID}}", Fault::NoEnd),
            ("{{ID}}", Fault::Function),
            ("{{env \"a\"}}", Fault::Function),
            ("{{secret \"a\"}}", Fault::Function),
        ] {
            assert_eq!(FormatTemplate::parse(format), Err(FormatError::Parse(fault)), "{format}");
        }
    }

    #[test]
    fn secret_templates_cannot_call_json() {
        let error = Template::parse(b"{{json .}}").err().unwrap();
        assert_eq!(error.fault, Fault::Function);
    }

    #[test]
    fn unknown_field_error_lists_known_fields() {
        let message = render_sample("{{.Version.Number}}").unwrap_err().to_string();
        assert_eq!(message, "template: there is no field .Version.Number; try .Index");
        let message = render_sample("{{.ID.Deep}}").unwrap_err().to_string();
        assert_eq!(message, "template: there is no field .ID.Deep; try {{json .}}");
    }
}
