//! Strict JSON parsing. Objects with duplicate keys are rejected, because parsers disagree on their
//! meaning.

use serde_json::{Map, Value};

/// Parses an object, rejecting duplicate keys at any depth.
pub(crate) fn parse_object(bytes: &[u8]) -> Option<Map<String, Value>> {
    let value: Value = serde_json::from_slice(bytes).ok()?;
    let has_unique_keys = count_raw_members(bytes) == count_parsed_members(&value);
    if let (Value::Object(object), true) = (value, has_unique_keys) { Some(object) } else { None }
}

/// Counts the object members in valid JSON text, where each colon outside a string marks exactly
/// one member.
fn count_raw_members(json: &[u8]) -> usize {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let colons = json.iter().filter(|byte| {
        is_in_string ^= **byte == b'"' && !is_escaped;
        is_escaped = **byte == b'\\' && !is_escaped;
        **byte == b':' && !is_in_string
    });
    colons.count()
}

/// Counts the object members in a parsed value. The parser's depth limit bounds the recursion.
fn count_parsed_members(value: &Value) -> usize {
    match value {
        Value::Object(members) => {
            members.values().map(count_parsed_members).fold(members.len(), usize::saturating_add)
        }
        Value::Array(elements) => elements.iter().map(count_parsed_members).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_keys_are_rejected_even_when_escaped() {
        for (text, is_accepted) in [
            (r#"{"a":"b:\":\\","c":[{"a":1},{"a":{}}]}"#, true),
            (r#"{"a":1,"a":1}"#, false),
            (r#"{"a":1,"\u0061":2}"#, false),
            (r#"{"b":[{"a":"\\","a":2}]}"#, false),
            ("[]", false),
            ("{} {}", false),
        ] {
            assert_eq!(parse_object(text.as_bytes()).is_some(), is_accepted, "{text}");
        }
    }
}
