//! Output formats for `inspect`: a JSON array indented by four spaces, or a template per object.

use coffer_core::template::{FormatError, FormatTemplate};
use serde_json::Value;

const INDENT: &str = "    ";

/// The output format of `inspect`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InspectFormat {
    Indented,
    OneLine,
    Lines(FormatTemplate),
}

impl InspectFormat {
    /// Parses `--format`.
    pub(crate) fn parse(format: Option<&str>) -> Result<Self, FormatError> {
        match format {
            None | Some("") => Ok(Self::Indented),
            Some("json") => Ok(Self::OneLine),
            Some(template) => FormatTemplate::parse(template).map(Self::Lines),
        }
    }

    /// Renders all objects.
    pub(crate) fn render(&self, objects: Vec<Value>) -> Result<String, FormatError> {
        match self {
            Self::Indented => Ok(pretty_print(&objects.into(), "") + "\n"),
            Self::OneLine => Ok(Value::from(objects).to_string() + "\n"),
            Self::Lines(template) => {
                objects.iter().map(|fields| Ok(template.render(fields, None)? + "\n")).collect()
            }
        }
    }
}

/// Pretty-prints JSON, keeping empty arrays and objects on one line.
fn pretty_print(value: &Value, margin: &str) -> String {
    let inner = format!("{margin}{INDENT}");
    let lines: Vec<String> = match value {
        Value::Array(elements) => elements
            .iter()
            .map(|element| format!("{inner}{}", pretty_print(element, &inner)))
            .collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, field)| {
                format!("{inner}{}: {}", Value::from(key.as_str()), pretty_print(field, &inner))
            })
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
    };
    match (lines.is_empty(), value) {
        (false, Value::Array(_)) => format!("[\n{}\n{margin}]", lines.join(",\n")),
        (false, _) => format!("{{\n{}\n{margin}}}", lines.join(",\n")),
        (true, _) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn objects_render_in_each_format() {
        let objects =
            || vec![json!({"ID": "x", "Labels": {}, "In": {"N": 1, "L": ["a\"b", true]}})];
        let indented = "[\n    {\n        \"ID\": \"x\",\n        \"Labels\": {},\n        \"In\": {\n            \
                        \"N\": 1,\n            \"L\": [\n                \"a\\\"b\",\n                true\n            \
                        ]\n        }\n    }\n]\n";
        for (format, expected) in [
            (None, indented),
            (
                Some("json"),
                "[{\"ID\":\"x\",\"Labels\":{},\"In\":{\"N\":1,\"L\":[\"a\\\"b\",true]}}]\n",
            ),
            (Some("{{.In.N}}"), "1\n"),
            (Some("{{range .In.L}}<{{.}}>{{end}}"), "<a\"b><true>\n"),
        ] {
            let rendered = InspectFormat::parse(format).and_then(|format| format.render(objects()));
            assert_eq!(rendered, Ok(expected.to_owned()), "format {format:?}");
        }
    }

    #[test]
    fn no_objects_render_as_empty_array() {
        assert_eq!(InspectFormat::Indented.render(Vec::new()), Ok("[]\n".to_owned()));
    }
}
