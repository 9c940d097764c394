//! `--filter` of lists that are chosen from here.

use coffer_core::state::filter::Pairs;

/// A key that the list does not know. Swarm's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid filter '{0}'; known here: {1}")]
pub(crate) struct UnknownFilter(String, String);

/// Takes what was typed, if the list knows the keys.
pub(crate) fn parse_filters(
    typed: &[(String, String)],
    known: &[&str],
) -> Result<Pairs, UnknownFilter> {
    Pairs::of(typed.to_vec(), known).map_err(|key| UnknownFilter(key, known.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_not_known_is_refused_with_those_that_are() {
        let refused =
            parse_filters(&[("bogus".to_owned(), "1".to_owned())], &["id", "name"]).map(drop);
        let expected = "invalid filter 'bogus'; known here: id, name";
        assert_eq!(refused.unwrap_err().to_string(), expected);
    }
}
