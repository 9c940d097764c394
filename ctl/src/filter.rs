//! `--filter` for lists that are filtered on the client.

use coffer_core::state::filter::KeyValueFilters;

/// The error for an unsupported filter key. The first part of the message matches Docker Swarm's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid filter '{0}'; supported filters: {1}")]
pub(crate) struct UnknownFilter(String, String);

/// Validates filters against the supported keys.
pub(crate) fn parse_filters(
    filters: &[(String, String)],
    supported: &[&str],
) -> Result<KeyValueFilters, UnknownFilter> {
    KeyValueFilters::new(filters.to_vec(), supported)
        .map_err(|key| UnknownFilter(key, supported.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_key_error_lists_supported_keys() {
        let refused =
            parse_filters(&[("bogus".to_owned(), "1".to_owned())], &["id", "name"]).map(drop);
        let expected = "invalid filter 'bogus'; supported filters: id, name";
        assert_eq!(refused.unwrap_err().to_string(), expected);
    }
}
