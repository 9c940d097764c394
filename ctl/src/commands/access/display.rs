//! Text and JSON formatting of bindings.

use serde_json::{Value, json};

use crate::client::Binding;
use crate::human;

/// Formats a binding as `developer over shop-*`, followed by its expiry if it has one.
pub(super) fn format_binding(binding: &Binding) -> String {
    let Binding { role, names, until, .. } = binding;
    match *until {
        0 => format!("{role} over {names}"),
        until => format!("{role} over {names} until {}", human::rfc3339_seconds(until)),
    }
}

/// Formats an expiry for a table cell.
pub(super) fn expiry_cell(until: i64) -> String {
    if until == 0 { "never".to_owned() } else { human::rfc3339_seconds(until) }
}

/// Returns the UTC date of a timestamp, or `None` for 0.
pub(super) fn day(time: i64) -> Option<String> {
    let text = (time != 0).then(|| human::rfc3339_seconds(time))?;
    text.split_once('T').map(|(day, _)| day.to_owned())
}

/// Converts an expiry to JSON, using `null` for no expiry.
pub(super) fn expiry_field(until: i64) -> Value {
    (until != 0).then(|| human::rfc3339(until)).into()
}

/// Converts bindings to JSON.
pub(super) fn bindings_to_json(bindings: &[Binding]) -> Value {
    let to_json = |Binding { identity, role, names, until }: &Binding| json!({"Identity": identity, "Role": role, "Names": names, "Until": expiry_field(*until)});
    bindings.iter().map(to_json).collect()
}
