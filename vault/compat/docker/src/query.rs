//! Query-string parsing.

use coffer_core::state::filter::KeyValueFilters;
use coffer_pki::url::percent_decoded;
use serde_json::Value;

use crate::http_error::HttpError;

/// The maximum number of filters in one request. More would be either a mistake or an attack.
const FILTERS_MAX: usize = 1_000;

/// A request's query parameters, in order.
#[derive(Debug, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(text: &str) -> Result<Self, HttpError> {
        let decode = |text: &str| {
            percent_decoded(&text.replace('+', " "))
                .ok_or_else(|| HttpError::bad_request("invalid query"))
        };
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok::<_, HttpError>((decode(name)?, decode(value)?))
        });
        Ok(Self(pairs.collect::<Result<_, _>>()?))
    }

    /// Returns a parameter's value, or an empty string if it is missing.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Parses a boolean as Docker does: anything that is not empty or explicitly false is true.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let value = self.text(name).trim().to_lowercase();
        !["", "0", "no", "false", "none"].contains(&value.as_str())
    }

    /// Returns the object version that an update is based on.
    pub(crate) fn version(&self, kind: &str) -> Result<u64, HttpError> {
        match self.text("version").parse() {
            // No object has version 0, and the underlying API would treat it as "any version".
            Ok(0) => Err(HttpError::out_of_sequence()),
            Ok(version) => Ok(version),
            Err(_) => Err(HttpError::bad_request(format!("invalid {kind} version"))),
        }
    }

    /// Parses filters in the form `{"name":{"a":true}}`, or `{"name":["a"]}` from older clients.
    /// Returns one pair of a name and a value for each value that is not set to `false`.
    pub(crate) fn filters(&self) -> Result<Vec<(String, String)>, HttpError> {
        let text = self.text("filters");
        if text.is_empty() {
            return Ok(Vec::new());
        }

        let invalid = || HttpError::bad_request("invalid filter");
        let Ok(Value::Object(object)) = serde_json::from_str(text) else { return Err(invalid()) };

        let mut filters = Vec::new();
        for (name, json) in object {
            let values: Vec<String> = match json {
                Value::Object(flags) => {
                    let enabled = flags.into_iter().filter(|(_, is_set)| *is_set != false);
                    enabled.map(|(value, _)| value).collect()
                }
                Value::Array(items) => {
                    let texts = items.iter().map(|value| value.as_str().map(str::to_owned));
                    texts.collect::<Option<_>>().ok_or_else(invalid)?
                }
                _ => return Err(invalid()),
            };
            filters.extend(values.into_iter().map(|value| (name.clone(), value)));
        }

        if filters.len() > FILTERS_MAX {
            return Err(HttpError::bad_request(format!("more than {FILTERS_MAX} filters")));
        }
        Ok(filters)
    }

    /// Rejects filter values that are not in `allowed`, since returning an empty list would hide
    /// the mistake. The error text matches Swarm's.
    pub(crate) fn require_one_of(&self, filter: &str, allowed: &[&str]) -> Result<(), HttpError> {
        let mut filters = self.filters()?.into_iter();
        match filters.find(|(name, value)| name == filter && !allowed.contains(&value.as_str())) {
            Some((_, value)) => {
                Err(HttpError::bad_request(format!("Invalid {filter} filter: '{value}'")))
            }
            None => Ok(()),
        }
    }

    /// Parses the filters for an endpoint whose results are filtered in this crate. Rejects filter
    /// names that are not in `allowed`.
    pub(crate) fn parse_filters(&self, allowed: &[&str]) -> Result<KeyValueFilters, HttpError> {
        let filters = KeyValueFilters::new(self.filters()?, allowed);
        filters.map_err(|name| HttpError::bad_request(format!("invalid filter '{name}'")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_form_url_decoded() {
        let query = Query::parse("a=1%202&b=x+y&force&none=0").unwrap();
        assert_eq!((query.text("a"), query.text("b"), query.text("c")), ("1 2", "x y", ""));
        assert!(!query.flag("force") && query.flag("a") && !query.flag("none"));
        for malformed in ["a=%", "a=%2", "a=%zz", "a=%ff"] {
            assert!(Query::parse(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn both_docker_filter_formats_are_accepted() {
        for text in [r#"{"name":{"a":true,"b":true}}"#, r#"{"name":["a","b"]}"#] {
            let query = Query(vec![("filters".to_owned(), text.to_owned())]);
            let pair = |value: &str| ("name".to_owned(), value.to_owned());
            assert_eq!(query.filters(), Ok(vec![pair("a"), pair("b")]), "{text}");
        }
        for text in ["[]", "1", r#"{"name":"a"}"#, r#"{"name":[1]}"#, "{"] {
            let query = Query(vec![("filters".to_owned(), text.to_owned())]);
            assert!(query.filters().is_err(), "{text}");
        }
    }
}
