//! Shell-style word splitting for `--entrypoint` and `--args`. Handles quotes and escapes, but
//! performs no expansion.

use super::ParseArgError;

/// An argument split into words. An empty argument has no words and clears the setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Words(pub(crate) Vec<String>);

/// Splits `text` at whitespace that is not quoted or escaped, and removes the quotes and escapes.
/// Fails on an unclosed quote or a trailing backslash.
pub(crate) fn parse(text: &str) -> Result<Words, ParseArgError> {
    let mut words = Vec::new();
    // The current word, which is `None` between words.
    let mut word: Option<String> = None;
    let mut open_quote = None;
    let mut chars = text.chars();

    while let Some(c) = chars.next() {
        match (c, open_quote) {
            (_, Some(opening)) if c == opening => open_quote = None,
            // A backslash has no special meaning inside single quotes.
            ('\\', None | Some('"')) => {
                word.get_or_insert_default().push(chars.next().ok_or(ParseArgError::Words)?);
            }
            ('"' | '\'', None) => {
                open_quote = Some(c);
                // Start a word now, so that `""` yields an empty one.
                word.get_or_insert_default();
            }
            (space, None) if space.is_whitespace() => words.extend(word.take()),
            (other, _) => word.get_or_insert_default().push(other),
        }
    }

    words.extend(word);
    if open_quote.is_some() { Err(ParseArgError::Words) } else { Ok(Words(words)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_words_like_a_shell() {
        for (text, expected) in [
            ("", &[][..]),
            ("  a  b ", &["a", "b"]),
            ("nginx -g 'daemon off;'", &["nginx", "-g", "daemon off;"]),
            ("a\"b c\"d ''", &["ab cd", ""]),
            ("a\\ b \"\\\"\" '\\'", &["a b", "\"", "\\"]),
        ] {
            let expected = expected.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(parse(text), Ok(Words(expected)), "{text}");
        }
        for text in ["'a", "\"a", "a\\"] {
            assert_eq!(parse(text), Err(ParseArgError::Words), "{text}");
        }
    }
}
