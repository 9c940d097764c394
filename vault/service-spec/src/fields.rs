//! Helpers for building JSON objects.

use coffer_core::time::Timestamp;
use serde_json::Value;

/// Builds an object, omitting empty fields as Go's `omitempty` does.
pub fn omit_empty(fields: Vec<(&str, Value)>) -> Value {
    let is_present = |value: &Value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => !values.is_empty(),
        _ => true,
    };
    let fields = fields.into_iter().filter(|(_, value)| is_present(value));
    Value::Object(fields.map(|(name, value)| (name.to_owned(), value)).collect())
}

/// Formats nanoseconds since the Unix epoch as Go does.
pub(crate) fn format_time(nanos: i64) -> String {
    Timestamp::from_nanos(u64::try_from(nanos).unwrap_or(0)).short()
}

pub(crate) fn null_if_zero(number: u64) -> Value {
    Some(number).filter(|number| *number != 0).into()
}
