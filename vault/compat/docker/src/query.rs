//! What stands behind the question mark.

use coffer_core::state::filter::Pairs;
use coffer_pki::url::percent_decoded;
use serde_json::Value;

use crate::refused::Refused;

/// Filters in one request; more are a mistake, or an attack.
const FILTERS_MAX: usize = 1_000;

/// The names and values of a request's query, in their order.
#[derive(Debug, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(text: &str) -> Result<Self, Refused> {
        let decode = |text: &str| {
            percent_decoded(&text.replace('+', " ")).ok_or_else(|| Refused::bad("invalid query"))
        };
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Ok::<_, Refused>((decode(name)?, decode(value)?))
        });
        Ok(Self(pairs.collect::<Result<_, _>>()?))
    }

    /// Empty where it is not there.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// As Docker reads it: whatever is not a no.
    pub(crate) fn flag(&self, name: &str) -> bool {
        let value = self.text(name).trim().to_lowercase();
        !["", "0", "no", "false", "none"].contains(&value.as_str())
    }

    /// The index that a change is to be based on.
    pub(crate) fn version(&self, of: &str) -> Result<u64, Refused> {
        match self.text("version").parse() {
            // No object has it, and the calls behind take it for any.
            Ok(0) => Err(Refused::out_of_sequence()),
            Ok(version) => Ok(version),
            Err(_) => Err(Refused::bad(format!("invalid {of} version"))),
        }
    }

    /// `{"name":{"a":true}}`, or in an old client's form `{"name":["a"]}`.
    pub(crate) fn filters(&self) -> Result<Vec<(String, String)>, Refused> {
        let text = self.text("filters");
        if text.is_empty() {
            return Ok(Vec::new());
        }
        let invalid = || Refused::bad("invalid filter");
        let Ok(Value::Object(given)) = serde_json::from_str(text) else { return Err(invalid()) };
        let mut filters = Vec::new();
        for (name, values) in given {
            let values: Vec<String> = match values {
                Value::Object(values) => values
                    .into_iter()
                    .filter(|(_, is_set)| *is_set != false)
                    .map(|one| one.0)
                    .collect(),
                Value::Array(values) => {
                    let texts = values.iter().map(|value| value.as_str().map(str::to_owned));
                    texts.collect::<Option<_>>().ok_or_else(invalid)?
                }
                _ => return Err(invalid()),
            };
            filters.extend(values.into_iter().map(|value| (name.clone(), value)));
        }
        if filters.len() > FILTERS_MAX {
            return Err(Refused::bad(format!("more than {FILTERS_MAX} filters")));
        }
        Ok(filters)
    }

    /// Refuses a value of this filter that is none of these: an empty list would hide the mistake. The text is Swarm's.
    pub(crate) fn require_one_of(&self, filter: &str, words: &[&str]) -> Result<(), Refused> {
        let mut filters = self.filters()?.into_iter();
        match filters.find(|(name, value)| name == filter && !words.contains(&value.as_str())) {
            Some((_, value)) => Err(Refused::bad(format!("Invalid {filter} filter: '{value}'"))),
            None => Ok(()),
        }
    }

    /// The filters of a list that is made here and knows these names.
    pub(crate) fn wanted(&self, known: &[&str]) -> Result<Pairs, Refused> {
        let wanted = Pairs::of(self.filters()?, known);
        wanted.map_err(|name| Refused::bad(format!("invalid filter '{name}'")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_read_as_browsers_write_it() {
        let query = Query::parse("a=1%202&b=x+y&force&none=0").unwrap();
        assert_eq!((query.text("a"), query.text("b"), query.text("c")), ("1 2", "x y", ""));
        assert!(!query.flag("force") && query.flag("a") && !query.flag("none"));
        for broken in ["a=%", "a=%2", "a=%zz", "a=%ff"] {
            assert!(Query::parse(broken).is_err(), "{broken}");
        }
    }

    #[test]
    fn filters_come_in_both_of_dockers_forms() {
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
