//! Environment variables, as a process has them and as `cofferd` sends them.

use std::collections::BTreeMap;

/// Returns the part before the `=`.
pub fn variable_name(entry: &str) -> &str {
    entry.split('=').next().unwrap_or_default()
}

/// Decodes a volume's variables from `cofferd`. Returns `None` if it is not meant for variables.
pub fn decode_variables(json: &[u8]) -> Result<Option<BTreeMap<String, String>>, String> {
    // The parser's own error could quote a value.
    serde_json::from_slice(json)
        .unwrap_or_else(|_| Err("the variables from cofferd are incomplete".to_owned()))
}
