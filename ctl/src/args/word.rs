//! Flags that take one of a few words.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use coffer_core::service::Word;

/// One of the words of a specification.
pub(super) fn word<T: Word + Send + Sync>() -> impl TypedValueParser<Value = T> {
    explained(&[])
}

/// The same; `help` says what each of them means.
pub(super) fn explained<T: Word + Send + Sync>(
    help: &'static [&'static str],
) -> impl TypedValueParser<Value = T> {
    let value = |(at, (_, word)): (usize, &'static (T, &'static str))| {
        let value = PossibleValue::new(*word);
        match help.get(at) {
            Some(help) => value.help(*help),
            None => value,
        }
    };
    let values: Vec<_> = T::ALL.iter().enumerate().map(value).collect();
    PossibleValuesParser::new(values)
        .map(|text| T::parse_word(&text).expect("the parser takes no other"))
}
