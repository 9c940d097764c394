//! Output formats for `inspect`: a JSON array indented by four spaces, or a template per object.

use coffer_core::template::{FormatError, FormatTemplate};
use serde::Serialize as _;
use serde_json::ser::PrettyFormatter;
use serde_json::{Serializer, Value};

const INDENT: &[u8] = b"    ";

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
            Self::Indented => Ok(pretty_print(&objects) + "\n"),
            Self::OneLine => Ok(Value::from(objects).to_string() + "\n"),
            Self::Lines(template) => {
                objects.iter().map(|fields| Ok(template.render(fields, None)? + "\n")).collect()
            }
        }
    }
}

/// Pretty-prints JSON, keeping empty arrays and objects on one line.
fn pretty_print(objects: &[Value]) -> String {
    let mut text = Vec::new();
    let mut serializer =
        Serializer::with_formatter(&mut text, PrettyFormatter::with_indent(INDENT));
    objects.serialize(&mut serializer).expect("JSON values can be serialized");
    String::from_utf8(text).expect("JSON is UTF-8")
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
