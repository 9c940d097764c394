//! Formats an error and its causes on one line.

/// Joins an error and its causes with colons, outermost first.
pub fn chain(error: &dyn std::error::Error) -> String {
    let cause = error.source().map(chain);
    cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
