//! Template values, and Go-compatible printing for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value as Json;

use super::Fault;

/// A template value. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Nil,
    Bool(bool),
    Number(i64),
    Text(Arc<[u8]>),
    Map(Arc<BTreeMap<String, Self>>),
    /// A struct with a fixed set of fields.
    Record(Arc<[(&'static str, Self)]>),
    /// Input to `--format` that has no other variant: an object, an array, null or a large number.
    Json(Arc<Json>),
}

impl Value {
    pub(super) fn text(text: impl AsRef<[u8]>) -> Self {
        Self::Text(text.as_ref().into())
    }

    pub(super) fn record<const N: usize>(fields: [(&'static str, Self); N]) -> Self {
        Self::Record(fields.into())
    }

    pub(super) fn from_json(json: &Json) -> Self {
        let scalar = match json {
            Json::Bool(is_true) => Some(Self::Bool(*is_true)),
            Json::Number(number) => number.as_i64().map(Self::Number),
            Json::String(text) => Some(Self::text(text)),
            Json::Null | Json::Array(_) | Json::Object(_) => None,
        };
        scalar.unwrap_or_else(|| Self::Json(Arc::new(json.clone())))
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(is_true) => *is_true,
            Self::Number(number) => *number != 0,
            Self::Text(text) => !text.is_empty(),
            Self::Map(map) => !map.is_empty(),
            Self::Record(_) => true,
            Self::Json(json) => json.is_number() || !json_entries(json).is_empty(),
        }
    }

    /// Estimates the value's printed size in bytes.
    pub(super) fn estimated_size(&self) -> usize {
        match self {
            Self::Nil | Self::Bool(_) | Self::Number(_) => 20,
            // Only `--format` has these, and its work is not limited.
            Self::Json(_) => 0,
            Self::Text(text) => text.len(),
            Self::Map(map) => {
                let pairs =
                    map.iter().map(|(key, value)| key.len().saturating_add(value.estimated_size()));
                pairs.fold(20, usize::saturating_add)
            }
            Self::Record(fields) => fields
                .iter()
                .map(|(_, value)| value.estimated_size())
                .fold(20, usize::saturating_add),
        }
    }

    pub(super) fn field(&self, name: &str) -> Result<Self, Fault> {
        match self {
            Self::Record(fields) => {
                let entry = fields.iter().find(|(field, _)| *field == name);
                entry.map(|(_, value)| value.clone()).ok_or(Fault::Field)
            }
            Self::Map(map) => map.get(name).cloned().ok_or(Fault::Label),
            Self::Json(json) => json.get(name).map(Self::from_json).ok_or(Fault::Field),
            Self::Nil | Self::Bool(_) | Self::Number(_) | Self::Text(_) => Err(Fault::Field),
        }
    }

    /// Appends the value as Go's `%v` formats it.
    pub(super) fn print(&self, out: &mut Vec<u8>) {
        match self {
            Self::Nil => out.extend(b"<no value>"),
            Self::Bool(is_true) => out.extend(is_true.to_string().as_bytes()),
            Self::Number(number) => out.extend(number.to_string().as_bytes()),
            Self::Text(text) => out.extend(text.iter()),
            Self::Map(map) => {
                out.extend(b"map[");
                for (index, (key, value)) in map.iter().enumerate() {
                    write_separator(index, out);
                    out.extend(key.as_bytes());
                    out.push(b':');
                    value.print(out);
                }
                out.push(b']');
            }
            Self::Record(fields) => {
                out.push(b'{');
                for (index, (_, value)) in fields.iter().enumerate() {
                    write_separator(index, out);
                    value.print(out);
                }
                out.push(b'}');
            }
            Self::Json(json) => out.extend(json_text(json).as_bytes()),
        }
    }
}

/// Returns an array's elements with their indexes, or an object's fields sorted by name.
pub(super) fn json_entries(json: &Json) -> Vec<(Value, Value)> {
    if let Json::Array(elements) = json {
        return (0..).map(Value::Number).zip(elements.iter().map(Value::from_json)).collect();
    }
    let fields: BTreeMap<_, _> = json.as_object().into_iter().flatten().collect();
    fields.into_iter().map(|(name, field)| (Value::text(name), Value::from_json(field))).collect()
}

/// Formats JSON the way Go prints it after decoding it.
fn json_text(json: &Json) -> String {
    match json {
        Json::Null => "<no value>".to_owned(),
        Json::Bool(_) | Json::Number(_) => json.to_string(),
        Json::String(text) => text.clone(),
        Json::Array(elements) => {
            format!("[{}]", elements.iter().map(json_text).collect::<Vec<_>>().join(" "))
        }
        Json::Object(fields) => {
            let mut pairs: Vec<_> =
                fields.iter().map(|(name, field)| format!("{name}:{}", json_text(field))).collect();
            pairs.sort();
            format!("map[{}]", pairs.join(" "))
        }
    }
}

/// Writes a space before every item except the first.
fn write_separator(index: usize, out: &mut Vec<u8>) {
    if index > 0 {
        out.push(b' ');
    }
}
