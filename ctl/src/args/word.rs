//! Parsers for flags that accept a fixed set of keywords.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use coffer_core::service::Keyword;

/// Returns a parser for the keywords of `T`.
pub(super) fn word<T: Keyword + Send + Sync>() -> impl TypedValueParser<Value = T> {
    word_with_help(&[])
}

/// Like `word`, but attaches a description from `help` to each keyword.
pub(super) fn word_with_help<T: Keyword + Send + Sync>(
    help: &'static [&'static str],
) -> impl TypedValueParser<Value = T> {
    let to_value = |(index, (_, word)): (usize, &'static (T, &'static str))| {
        let value = PossibleValue::new(*word);
        match help.get(index) {
            Some(help) => value.help(*help),
            None => value,
        }
    };
    let values: Vec<_> = T::ALL.iter().enumerate().map(to_value).collect();
    PossibleValuesParser::new(values)
        .map(|text| T::parse_word(&text).expect("clap only accepts the listed values"))
}
