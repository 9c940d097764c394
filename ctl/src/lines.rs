//! Output formats for streamed items: plain text, JSON or a template.

use coffer_core::template::{FormatError, FormatTemplate};
use serde_json::Value;

/// The output format of a streamed item.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LineFormat {
    Plain,
    Json,
    Filled(FormatTemplate),
}

impl LineFormat {
    /// Parses `--format`.
    pub(crate) fn parse(text: Option<&str>) -> Result<Self, FormatError> {
        match text.map(str::trim) {
            None | Some("") => Ok(Self::Plain),
            Some("json") => Ok(Self::Json),
            Some(template) => {
                let template = template.replace("\\t", "\t").replace("\\n", "\n");
                FormatTemplate::parse(&template).map(Self::Filled)
            }
        }
    }

    /// Renders one line, without a trailing newline.
    pub(crate) fn render(
        &self,
        fields: &Value,
        plain: impl FnOnce() -> String,
    ) -> Result<String, FormatError> {
        match self {
            Self::Plain => Ok(plain()),
            Self::Json => Ok(fields.to_string()),
            Self::Filled(template) => template.render(fields, None),
        }
    }
}

/// The error for a `--format` that is not available.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown format {0}: only 'json' is supported")]
pub(crate) struct UnknownFormat(pub(crate) String);

/// Parses the `--format` of a report that is either a table or JSON.
pub(crate) fn is_json_format(format: Option<&str>) -> Result<bool, UnknownFormat> {
    match format {
        None | Some("" | "table") => Ok(false),
        Some("json") => Ok(true),
        Some(other) => Err(UnknownFormat(other.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn line_renders_in_each_format() {
        for (format, expected) in [
            (None, "plain"),
            (Some(""), "plain"),
            (Some("json"), "{\"ID\":\"x\",\"Index\":7}"),
            (Some("{{.ID}}\\t{{.Index}}"), "x\t7"),
        ] {
            let fields = json!({"ID": "x", "Index": 7});
            let line = LineFormat::parse(format)
                .and_then(|format| format.render(&fields, || "plain".to_owned()));
            assert_eq!(line, Ok(expected.to_owned()), "format {format:?}");
        }
    }
}
