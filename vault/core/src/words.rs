//! Quoting for names that contain spaces or commas, in hints, options and policy files.

use std::fmt::Display;

/// Quotes `word` for a shell if necessary.
pub fn quoted(word: impl Display) -> String {
    let word = word.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:@+,=".contains(c);
    if word.chars().all(is_plain) { word } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

/// Splits `text` at each separator. A part that is enclosed in `quote` may contain separators, and
/// is returned without its quotes. Any other quote is an ordinary character.
pub fn split(
    text: &str,
    quote: char,
    is_separator: fn(char) -> bool,
) -> impl Iterator<Item = &str> {
    let mut remaining = Some(text);
    std::iter::from_fn(move || {
        let text = remaining?;
        let enclosed = text.strip_prefix(quote).and_then(|inner| inner.split_once(quote));
        let (part, rest) = enclosed
            .filter(|(_, rest)| rest.chars().next().is_none_or(is_separator))
            .unwrap_or_else(|| text.split_at(text.find(is_separator).unwrap_or(text.len())));
        remaining = rest.strip_prefix(is_separator);
        Some(part)
    })
}

/// Lists up to `max` names, followed by a count of the rest.
pub fn truncated_list(names: &[String], max: usize) -> String {
    let omitted = names.len().saturating_sub(max);
    let suffix = if omitted > 0 { format!(" and {omitted} more") } else { String::new() };
    names.iter().take(max).map(String::as_str).collect::<Vec<_>>().join(", ") + &suffix
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_only_when_needed() {
        for (word, expected) in [
            ("unix:///tmp/a-1/coffer.sock", "unix:///tmp/a-1/coffer.sock"),
            ("/a b", "'/a b'"),
            ("it's", "'it'\\''s'"),
        ] {
            assert_eq!(quoted(word), expected, "{word}");
        }
    }

    #[test]
    fn only_enclosing_quotes_protect_separators() {
        for (text, expected) in [
            ("a,,b,", &["a", "", "b", ""][..]),
            ("'a,b',c,'d'", &["a,b", "c", "d"]),
            ("a'b,c'", &["a'b", "c'"]),
            ("'a,b'c", &["'a", "b'c"]),
        ] {
            assert_eq!(split(text, '\'', |c| c == ',').collect::<Vec<_>>(), expected, "{text}");
        }
    }
}
