//! Reads request JSON as Go does: field names are case-insensitive, and `null` counts as absent.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};

/// An error from parsing request JSON.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestJsonError {
    #[error("{0}")]
    Bad(String),
    /// A Docker feature that Coffer does not support.
    #[error("{0} is not supported by this swarm")]
    Unsupported(String),
}

pub(crate) fn invalid_request(error: impl std::fmt::Display) -> RequestJsonError {
    RequestJsonError::Bad(error.to_string())
}

/// A JSON object in a request, and its location.
#[derive(Clone, Copy)]
pub struct JsonObject<'a> {
    fields: &'a Map<String, Value>,
    /// The object's location for error messages, such as `TaskTemplate.ContainerSpec`.
    path: &'static str,
}

/// Returns whether a value is a Go zero value. Go clients send zero values for fields that are not
/// set.
fn is_zero_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(values) => values.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero_value),
    }
}

static EMPTY_OBJECT: LazyLock<Map<String, Value>> = LazyLock::new(Map::new);

impl<'a> JsonObject<'a> {
    pub fn from_value(value: &'a Value) -> Result<Self, RequestJsonError> {
        let fields = match value {
            Value::Object(fields) => fields,
            Value::Null => &EMPTY_OBJECT,
            _ => return Err(RequestJsonError::Bad("invalid JSON: expected an object".to_owned())),
        };
        Ok(Self { fields, path: "" })
    }

    fn field(&self, name: &str) -> Option<&'a Value> {
        let exact = self.fields.get(name);
        let find_folded = || self.fields.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        exact.or_else(|| find_folded().map(|(_, value)| value)).filter(|value| !value.is_null())
    }

    fn invalid_type(&self, name: &str, expected: &str) -> RequestJsonError {
        let dot = if self.path.is_empty() { "" } else { "." };
        RequestJsonError::Bad(format!("invalid JSON: {}{dot}{name} must be {expected}", self.path))
    }

    /// Returns whether the field is present and not null.
    pub fn has(&self, name: &str) -> bool {
        self.field(name).is_some()
    }

    pub fn text(&self, name: &str) -> Result<String, RequestJsonError> {
        let Some(value) = self.field(name) else { return Ok(String::new()) };
        value.as_str().map(str::to_owned).ok_or_else(|| self.invalid_type(name, "a string"))
    }

    pub fn flag(&self, name: &str) -> Result<bool, RequestJsonError> {
        let Some(value) = self.field(name) else { return Ok(false) };
        value.as_bool().ok_or_else(|| self.invalid_type(name, "true or false"))
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>, RequestJsonError> {
        let Some(value) = self.field(name) else { return Ok(None) };
        value.as_u64().map(Some).ok_or_else(|| self.invalid_type(name, "a non-negative integer"))
    }

    /// Returns a number, or `default` if it is absent or 0, which Go sends for a field that is not set.
    pub(crate) fn nonzero_or(&self, name: &str, default: u64) -> Result<u64, RequestJsonError> {
        Ok(self.number(name)?.filter(|number| *number != 0).unwrap_or(default))
    }

    pub fn signed_number(&self, name: &str) -> Result<i64, RequestJsonError> {
        let Some(value) = self.field(name) else { return Ok(0) };
        value.as_i64().ok_or_else(|| self.invalid_type(name, "a number"))
    }

    pub fn fraction(&self, name: &str) -> Result<f64, RequestJsonError> {
        let Some(value) = self.field(name) else { return Ok(0.0) };
        value.as_f64().ok_or_else(|| self.invalid_type(name, "a number"))
    }

    /// Returns a nested object, or an empty one if the field is absent.
    pub fn object(&self, name: &'static str) -> Result<Self, RequestJsonError> {
        match self.field(name) {
            None => Ok(Self { fields: &EMPTY_OBJECT, path: name }),
            Some(Value::Object(fields)) => Ok(Self { fields, path: name }),
            Some(_) => Err(self.invalid_type(name, "an object")),
        }
    }

    pub fn objects(&self, name: &'static str) -> Result<Vec<Self>, RequestJsonError> {
        let type_error = || self.invalid_type(name, "a list of objects");
        let values = match self.field(name) {
            None => return Ok(Vec::new()),
            Some(Value::Array(values)) => values,
            Some(_) => return Err(type_error()),
        };
        let object = |value: &'a Value| match value {
            Value::Object(fields) => Ok(Self { fields, path: name }),
            _ => Err(type_error()),
        };
        values.iter().map(object).collect()
    }

    pub fn texts(&self, name: &str) -> Result<Vec<String>, RequestJsonError> {
        let type_error = || self.invalid_type(name, "a list of strings");
        let values = match self.field(name) {
            None => return Ok(Vec::new()),
            Some(Value::Array(values)) => values,
            Some(_) => return Err(type_error()),
        };
        values
            .iter()
            .map(|value| value.as_str().map(str::to_owned).ok_or_else(type_error))
            .collect()
    }

    pub fn labels(&self, name: &str) -> Result<BTreeMap<String, String>, RequestJsonError> {
        let type_error = || self.invalid_type(name, "an object with string values");
        let fields = match self.field(name) {
            None => return Ok(BTreeMap::new()),
            Some(Value::Object(fields)) => fields,
            Some(_) => return Err(type_error()),
        };
        let label = |(key, value): (&String, &Value)| {
            value.as_str().map(|value| (key.clone(), value.to_owned())).ok_or_else(type_error)
        };
        fields.iter().map(label).collect()
    }

    /// Rejects any field that is not in `allowed`, unless it has a zero value.
    pub fn reject_unknown_fields(&self, allowed: &[&str]) -> Result<(), RequestJsonError> {
        let is_allowed = |name: &str| allowed.iter().any(|field| field.eq_ignore_ascii_case(name));
        let mut unknown = self.fields.iter().filter(|(name, _)| !is_allowed(name));
        match unknown.find(|(_, value)| !is_zero_value(value)) {
            Some((name, _)) => Err(RequestJsonError::Unsupported(name.clone())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_are_case_insensitive_and_null_is_absent() {
        let value = json!({ "name": "x", "Count": null, "Labels": { "a": "b" } });
        let json = JsonObject::from_value(&value).unwrap();
        assert_eq!(json.text("Name"), Ok("x".to_owned()));
        assert_eq!(json.number("Count"), Ok(None));
        assert_eq!(json.labels("Labels").unwrap()["a"], "b");
    }

    #[test]
    fn type_error_names_the_field() {
        let value = json!({ "Spec": { "Name": 1 } });
        let spec = JsonObject::from_value(&value).unwrap().object("Spec").unwrap();
        let refused = spec.text("Name").unwrap_err();
        assert_eq!(refused.to_string(), "invalid JSON: Spec.Name must be a string");
    }

    #[test]
    fn unknown_fields_are_rejected_unless_empty() {
        let empty =
            json!({ "Name": "x", "Mounts": [], "Limits": { "NanoCPUs": 0 }, "Init": false });
        assert_eq!(
            JsonObject::from_value(&empty).unwrap().reject_unknown_fields(&["Name"]),
            Ok(())
        );
        let with_mounts = json!({ "Name": "x", "Mounts": [{ "Target": "/x" }] });
        let refused = JsonObject::from_value(&with_mounts)
            .unwrap()
            .reject_unknown_fields(&["Name"])
            .unwrap_err();
        assert_eq!(refused.to_string(), "Mounts is not supported by this swarm");
    }
}
