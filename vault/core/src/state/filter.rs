//! List filters, using Swarm's keys: `id`, `name`, `names` and `label`. Coffer adds `search` and,
//! for secrets, `expires`.

use std::collections::BTreeMap;

use crate::id::ObjectId;
use crate::labels::Labels;
use crate::limits::FILTERS_MAX;
use crate::name::{Folded, PATH_BYTES_MAX};
use crate::secret::expiry::ExpiryFilter;
use crate::secret::{Class, Secret};
use crate::time::Timestamp;

/// Limits on a search, which reads every name and label once for each word.
const SEARCH_WORDS_MAX: usize = 8;
const SEARCH_BYTES_MAX: usize = PATH_BYTES_MAX;

/// An error from parsing list filters. The message for an unknown filter matches Swarm's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("invalid filter '{0}'")]
    Unknown(String),
    #[error("too many filters: {count}, the limit is {FILTERS_MAX}")]
    TooMany { count: usize },
    #[error(
        "invalid 'expires' filter: expected soon, past, any, never, a duration such as 30d, or a date such as 2030-01-31"
    )]
    Expires,
    #[error("a search can have at most {SEARCH_WORDS_MAX} words and {SEARCH_BYTES_MAX} bytes")]
    Search,
}

/// A set of list filters. An object must match at least one of the ID and name filters, if there
/// are any, and all of the label and search filters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    id_prefixes: Vec<String>,
    name_prefixes: Vec<Folded>,
    names: Vec<Folded>,
    labels: Vec<(String, Option<String>)>,
    expires: Vec<ExpiryFilter>,
    /// Lowercase words, each of which must occur in the name or in a label's `key=value`.
    words: Vec<String>,
}

impl Filters {
    /// Parses the `key=value` filters of a request to list secrets or configs.
    pub fn parse<'a>(
        class: Class,
        pairs: impl ExactSizeIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, FilterError> {
        if pairs.len() > FILTERS_MAX {
            return Err(FilterError::TooMany { count: pairs.len() });
        }
        let mut filters = Self::default();
        for (key, value) in pairs {
            match (key, class) {
                ("id", _) => filters.id_prefixes.push(value.to_owned()),
                ("name", _) if value.contains('/') => {
                    filters.name_prefixes.push(Folded::first_path(value));
                }
                // Without a slash, the prefix can match plain names as well as paths.
                ("name", _) => {
                    filters.name_prefixes.extend([Folded::of(value), Folded::first_path(value)]);
                }
                // As in Swarm, configs have no exact-name filter.
                ("names", Class::Secret) => filters.names.push(Folded::of(value)),
                ("expires", Class::Secret) => {
                    filters.expires.push(ExpiryFilter::parse(value).ok_or(FilterError::Expires)?);
                }
                ("search", _) => filters.add_search(value)?,
                ("label", _) => filters.labels.push(match value.split_once('=') {
                    Some((label, required)) => (label.to_owned(), Some(required.to_owned())),
                    None => (value.to_owned(), None),
                }),
                _ => return Err(FilterError::Unknown(key.to_owned())),
            }
        }
        Ok(filters)
    }

    fn add_search(&mut self, text: &str) -> Result<(), FilterError> {
        if text.len() > SEARCH_BYTES_MAX {
            return Err(FilterError::Search);
        }
        self.words.extend(text.split_whitespace().map(|word| lowercase(word.to_owned())));
        if self.words.len() > SEARCH_WORDS_MAX { Err(FilterError::Search) } else { Ok(()) }
    }

    /// Returns sorted, disjoint prefixes that together cover every name that can match. Only a
    /// single `name` filter narrows them.
    pub fn ranges(&self) -> Vec<Folded> {
        let is_single = self.name_prefixes.iter().filter(|prefix| prefix.is_path()).count() == 1;
        if is_single && self.id_prefixes.is_empty() && self.names.is_empty() {
            return self.name_prefixes.clone();
        }
        vec![Folded::of(""), Folded::first_path("")]
    }

    /// Returns whether a secret matches one of the `expires` filters, if there are any.
    pub fn matches_expiry(&self, secret: &Secret, now: Timestamp) -> bool {
        self.expires.is_empty()
            || self.expires.iter().any(|filter| filter.admits(secret.deadline(), now))
    }

    /// Returns whether an object matches the ID, name, label and search filters.
    pub fn matches(&self, id: ObjectId, name: &Folded, labels: &Labels) -> bool {
        let is_unfiltered =
            self.id_prefixes.is_empty() && self.name_prefixes.is_empty() && self.names.is_empty();
        let by_id = self.id_prefixes.iter().any(|prefix| id.as_str().starts_with(prefix));
        let by_prefix = || self.name_prefixes.iter().any(|prefix| name.starts_with(prefix));
        let by_name = || self.names.contains(name);
        let has_label =
            |(key, value): &(String, Option<String>)| match (labels.as_map().get(key), value) {
                (Some(actual), Some(expected)) => actual == expected,
                (actual, None) => actual.is_some(),
                (None, Some(_)) => false,
            };
        (is_unfiltered || by_id || by_prefix() || by_name())
            && self.labels.iter().all(has_label)
            && self.matches_search(name, labels)
    }

    fn matches_search(&self, name: &Folded, labels: &Labels) -> bool {
        if self.words.is_empty() {
            return true;
        }
        let mut text = String::with_capacity(256);
        text.push_str(name.as_str());
        for (key, value) in labels.as_map() {
            text.extend([" ", key.as_str(), "=", value.as_str()]);
        }
        let text = lowercase(text);
        self.words.iter().all(|word| text.contains(word.as_str()))
    }
}

fn lowercase(mut text: String) -> String {
    text.make_ascii_lowercase();
    if text.is_ascii() { text } else { text.chars().flat_map(char::to_lowercase).collect() }
}

/// Key-value filters that are applied to a list just before it is displayed. As in Docker, an item
/// must match at least one of the values given for every key.
pub struct KeyValueFilters(Vec<(String, String)>);

impl KeyValueFilters {
    /// Creates the filters. Returns the first key that is not listed in `allowed` as an error.
    pub fn new(pairs: Vec<(String, String)>, allowed: &[&str]) -> Result<Self, String> {
        match pairs.iter().find(|(key, _)| !allowed.contains(&key.as_str())) {
            Some((key, _)) => Err(key.clone()),
            None => Ok(Self(pairs)),
        }
    }

    /// Returns whether `matches` accepts any of the values given for a key. Also returns true if no
    /// value was given for that key.
    pub fn matches(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        let mut values = self.0.iter().filter(|(filter_key, _)| filter_key == key).peekable();
        values.peek().is_none() || values.any(|(_, value)| matches(value))
    }

    /// Returns whether every label filter, written as `KEY` or `KEY=VALUE`, matches.
    pub fn matches_labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        let mut filters = self.0.iter().filter(|(filter_key, _)| filter_key == key);
        filters.all(|(_, label)| match label.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|actual| actual == value),
            None => labels.contains_key(label),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters_match(pairs: &[(&str, &str)]) -> bool {
        let filters = Filters::parse(Class::Secret, pairs.iter().copied()).unwrap();
        let id = ObjectId::parse("abc0000000000000000000000").unwrap();
        let labels = BTreeMap::from([("env".to_owned(), "prod".to_owned())]);
        filters.matches(id, &Folded::of("Db-password"), &Labels::parse(labels).unwrap())
    }

    #[test]
    fn every_key_must_match_at_least_one_value() {
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let labels = BTreeMap::from([pair(&("env", "prod")), pair(&("old", ""))]);
        for (input, expected) in [
            (&[][..], true),
            (&[("name", "we")], true),
            (&[("name", "x"), ("name", "w")], true),
            (&[("name", "x")], false),
            (&[("name", "web"), ("label", "env=prod"), ("label", "old")], true),
            (&[("label", "env=prod"), ("label", "new")], false),
            (&[("label", "env=test")], false),
        ] {
            let pairs =
                KeyValueFilters::new(input.iter().map(pair).collect(), &["name", "label"]).unwrap();
            let is_match = pairs.matches("name", |name| "web".starts_with(name))
                && pairs.matches_labels("label", &labels);
            assert_eq!(is_match, expected, "{input:?}");
        }
    }

    #[test]
    fn any_name_or_id_and_all_labels_must_match() {
        for (pairs, expected) in [
            (&[][..], true),
            (&[("id", "abc")], true),
            (&[("id", "x")], false),
            (&[("name", "DB")], true),
            (&[("name", "password")], false),
            (&[("names", "db")], false),
            (&[("names", "db-PASSWORD")], true),
            (&[("id", "x"), ("name", "db")], true),
            (&[("label", "env")], true),
            (&[("label", "env=prod")], true),
            (&[("label", "env=")], false),
            (&[("label", "nobody=prod")], false),
            (&[("label", "nobody")], false),
            (&[("label", "env"), ("label", "x")], false),
            (&[("name", "db"), ("label", "env=dev")], false),
            (&[("search", "")], true),
            (&[("search", "PASS v=Pro")], true),
            (&[("search", "pass dev")], false),
            (&[("search", "passwordenv")], false),
            (&[("search", "pass"), ("name", "x")], false),
        ] {
            assert_eq!(filters_match(pairs), expected, "{pairs:?}");
        }
    }

    #[test]
    fn unknown_filter_is_rejected_with_swarms_message() {
        let pairs = [("bogus", "x")];
        let refused = Filters::parse(Class::Secret, pairs.into_iter()).unwrap_err();
        assert_eq!(refused.to_string(), "invalid filter 'bogus'");
        let names = Filters::parse(Class::Config, [("names", "x")].into_iter());
        assert_eq!(names, Err(FilterError::Unknown("names".into())));
    }

    #[test]
    fn search_size_is_limited() {
        let parse = |text: String| Filters::parse(Class::Config, [("search", &*text)].into_iter());
        for (part, limit) in [("a ", SEARCH_WORDS_MAX), ("a", SEARCH_BYTES_MAX)] {
            parse(part.repeat(limit)).unwrap();
            assert_eq!(parse(part.repeat(limit + 1)), Err(FilterError::Search));
        }
    }

    #[test]
    fn filter_count_is_limited() {
        let parse = |count| Filters::parse(Class::Secret, vec![("name", "a"); count].into_iter());
        parse(FILTERS_MAX).unwrap();
        assert_eq!(parse(FILTERS_MAX + 1), Err(FilterError::TooMany { count: FILTERS_MAX + 1 }));
    }
}
