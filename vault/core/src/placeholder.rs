//! Placeholders stand for secrets in a Compose app's settings, until a container starts.
//!
//! A placeholder is `{coffer:CODE:PATH:` and an ending. `CODE:PATH` is called its reference. The
//! ending is a NUL byte and `}`: runc refuses a NUL, so a container that bypasses Coffer's runtime
//! cannot take the placeholder for a password. A shell mangles the NUL, so any short ending counts.

use std::fmt;
use std::ops::Range;

use data_encoding::HEXLOWER;
use ring::hmac::{self, HMAC_SHA256};
use subtle::ConstantTimeEq as _;

const START: &str = "{coffer:";
const TAG_DIGITS: usize = 32;
const CODE_DIGITS: usize = 16;
const ENDING_BYTES_MAX: usize = 8;

/// The random key from which a volume derives each path's code. It is never in an app's files, so a
/// container that knows one placeholder cannot name another value.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tag(String);

impl Tag {
    pub fn from_entropy(bytes: [u8; 16]) -> Self {
        Self(HEXLOWER.encode(&bytes))
    }

    pub fn parse(text: &str) -> Option<Self> {
        (text.len() == TAG_DIGITS && is_hex(text)).then(|| Self(text.to_owned()))
    }

    /// Returns the reference to a path in the volume's folder.
    pub fn reference(&self, path: &str) -> String {
        let key = hmac::Key::new(HMAC_SHA256, self.0.as_bytes());
        let digits = HEXLOWER.encode(hmac::sign(&key, path.as_bytes()).as_ref());
        format!("{digits:.CODE_DIGITS$}:{path}")
    }

    /// Returns the path in a reference, unless it is forged or belongs to another volume.
    pub fn path_in<'a>(&self, reference: &'a str) -> Option<&'a str> {
        let (_, path) = split(reference);
        bool::from(self.reference(path).as_bytes().ct_eq(reference.as_bytes())).then_some(path)
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether a path may contain this character.
pub fn is_path_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-./".contains(c)
}

/// Returns the placeholder for a reference.
pub fn for_reference(reference: &str) -> String {
    format!("{START}{reference}:\0}}")
}

/// Splits a reference into its code and its path.
pub fn split(reference: &str) -> (&str, &str) {
    reference.split_once(':').unwrap_or((reference, ""))
}

/// Returns the references of the placeholders in a text. That of a damaged one has an empty path.
pub fn references(text: &str) -> impl Iterator<Item = &str> {
    find_all(text).map(|(_, reference)| reference)
}

/// Replaces the placeholders that `value_of` knows. It makes one pass, so a value is never read as
/// a placeholder.
pub fn fill<'a>(text: &str, value_of: impl Fn(&str) -> Option<&'a str>) -> String {
    let mut filled = String::new();
    let mut copied = 0;

    for (range, reference) in find_all(text) {
        let Some(value) = value_of(reference) else { continue };
        filled.extend([text.get(copied..range.start).unwrap_or_default(), value]);
        copied = range.end;
    }
    filled + text.get(copied..).unwrap_or_default()
}

fn find_all(text: &str) -> impl Iterator<Item = (Range<usize>, &str)> {
    text.match_indices(START).filter_map(|(start, _)| {
        let (reference, rest) = parse(text.get(start..)?.strip_prefix(START)?)?;
        Some((start..text.len().saturating_sub(rest.len()), reference))
    })
}

/// Parses the text after [`START`], and returns the reference and what follows the placeholder.
fn parse(text: &str) -> Option<(&str, &str)> {
    let (code, after_code) = text.split_at_checked(CODE_DIGITS).filter(|(code, _)| is_hex(code))?;
    let after_path = after_code.strip_prefix(':')?.trim_start_matches(is_path_char);

    let ending = after_path.strip_prefix(':').and_then(|ending| {
        let length = ending.bytes().take(ENDING_BYTES_MAX).position(|byte| byte == b'}')?;
        ending.get(length..)?.strip_prefix('}')
    });
    match ending {
        Some(rest) => Some((text.strip_suffix(after_path)?, rest)),
        None => Some((text.get(..=code.len())?, after_path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: &str = "0123456789abcdef";

    fn filled(text: &str) -> String {
        let nested = for_reference(&format!("{CODE}:A"));
        let text =
            fill(&text.replace("CODE", CODE), |reference| match reference.strip_prefix(CODE)? {
                ":A" => Some("a"),
                ":db.env/B" => Some(&nested),
                _ => None,
            });
        text.replace(CODE, "CODE")
    }

    #[test]
    fn reference_is_valid_only_for_its_path_and_volume() {
        let [tag, other] = [[1; 16], [2; 16]].map(Tag::from_entropy);
        let reference = tag.reference("web.env/KEY");
        assert_eq!(references(&for_reference(&reference)).collect::<Vec<_>>(), [&reference]);

        assert_eq!(tag.path_in(&reference), Some("web.env/KEY"));
        assert_eq!(tag.path_in(&reference.replace("web", "db")), None);
        assert_eq!(other.path_in(&reference), None);
    }

    #[test]
    fn placeholder_is_filled_whatever_its_ending() {
        for ending in ["\0", "\\0000", "0000", ""] {
            let text = format!("\u{e4}:{{coffer:CODE:A:{ending}}}@{{coffer:CODE:A:{ending}}}}}");
            assert_eq!(filled(&text), "\u{e4}:a@a}");
        }
    }

    #[test]
    fn value_is_never_read_as_a_placeholder() {
        assert_eq!(filled("{coffer:CODE:db.env/B:\0}"), "{coffer:CODE:A:\0}");
    }

    #[test]
    fn other_text_stays_as_it_is() {
        for text in
            ["{coffer:", "{coffer:A:\0}", "{coffer:CODE:C:\0}", "{coffer:fedcba9876543210:A:}"]
        {
            assert_eq!(filled(text), text);
        }
    }

    #[test]
    fn damaged_placeholder_is_found_but_names_nothing() {
        for rest in ["", "A", "A}", "A:", "A B:\0}", "A:0123456789}"] {
            let text = format!("{START}{CODE}:{rest}");
            assert_eq!(references(&text).map(split).collect::<Vec<_>>(), [(CODE, "")], "{rest:?}");
        }
    }
}
