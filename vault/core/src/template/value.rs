//! Template values, and Go-compatible printing for them.

use std::collections::BTreeMap;
use std::sync::Arc;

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
}

impl Value {
    pub(super) fn text(text: impl AsRef<[u8]>) -> Self {
        Self::Text(text.as_ref().into())
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(is_true) => *is_true,
            Self::Number(number) => *number != 0,
            Self::Text(text) => !text.is_empty(),
            Self::Map(map) => !map.is_empty(),
            Self::Record(_) => true,
        }
    }

    /// Estimates the value's printed size in bytes.
    pub(super) fn estimated_size(&self) -> usize {
        match self {
            Self::Nil | Self::Bool(_) | Self::Number(_) => 20,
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
            Self::Nil | Self::Bool(_) | Self::Number(_) | Self::Text(_) => Err(Fault::Field),
        }
    }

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
        }
    }
}

/// Writes a space before every item except the first.
fn write_separator(index: usize, out: &mut Vec<u8>) {
    if index > 0 {
        out.push(b' ');
    }
}
