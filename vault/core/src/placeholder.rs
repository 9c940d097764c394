//! Placeholders stand for secrets in a Compose app's settings, until a container starts.
//!
//! A placeholder is `{coffer:TAG:PATH:` and an ending. `TAG:PATH` is called its reference. The
//! ending is a NUL byte and `}`: runc refuses a NUL, so a container that bypasses Coffer's runtime
//! cannot take the placeholder for a password. A shell mangles the NUL, so any short ending counts.

use std::fmt;
use std::ops::Range;

const START: &str = "{coffer:";
const TAG_BYTES: usize = 16;
const ENDING_BYTES_MAX: usize = 8;

/// The random part of a volume's placeholders. It keeps an image from naming the volume's values.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tag(String);

impl Tag {
    pub fn from_entropy(bytes: [u8; 8]) -> Self {
        Self(format!("{:016x}", u64::from_be_bytes(bytes)))
    }

    pub fn parse(text: &str) -> Option<Self> {
        is_tag(text).then(|| Self(text.to_owned()))
    }

    /// Returns the reference to a path in the volume's folder.
    pub fn reference(&self, path: &str) -> String {
        format!("{self}:{path}")
    }

    /// Returns the path in a reference, unless it belongs to another volume.
    pub fn path_in<'a>(&self, reference: &'a str) -> Option<&'a str> {
        reference.strip_prefix(&self.0)?.strip_prefix(':')
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn is_tag(text: &str) -> bool {
    text.len() == TAG_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether a path may contain this character.
pub fn is_path_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-./".contains(c)
}

/// Returns the placeholder for a reference.
pub fn for_reference(reference: &str) -> String {
    format!("{START}{reference}:\0}}")
}

/// Splits a reference into its tag and its path.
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
    let (tag, after_tag) = text.split_at_checked(TAG_BYTES).filter(|(tag, _)| is_tag(tag))?;
    let after_path = after_tag.strip_prefix(':')?.trim_start_matches(is_path_char);

    let ending = after_path.strip_prefix(':').and_then(|ending| {
        let length = ending.bytes().take(ENDING_BYTES_MAX).position(|byte| byte == b'}')?;
        ending.get(length..)?.strip_prefix('}')
    });
    match ending {
        Some(rest) => Some((text.strip_suffix(after_path)?, rest)),
        None => Some((text.get(..=tag.len())?, after_path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: &str = "0123456789abcdef";

    fn filled(text: &str) -> String {
        let tag = Tag::parse(TAG).unwrap();
        let nested = for_reference(&tag.reference("A"));
        let text = fill(&text.replace("TAG", TAG), |reference| match tag.path_in(reference)? {
            "A" => Some("a"),
            "db.env/B" => Some(&nested),
            _ => None,
        });
        text.replace(TAG, "TAG")
    }

    #[test]
    fn placeholder_is_filled_whatever_its_ending() {
        for ending in ["\0", "\\0000", "0000", ""] {
            let text = format!("\u{e4}:{{coffer:TAG:A:{ending}}}@{{coffer:TAG:A:{ending}}}}}");
            assert_eq!(filled(&text), "\u{e4}:a@a}");
        }
    }

    #[test]
    fn value_is_never_read_as_a_placeholder() {
        assert_eq!(filled("{coffer:TAG:db.env/B:\0}"), "{coffer:TAG:A:\0}");
    }

    #[test]
    fn other_text_stays_as_it_is() {
        for text in
            ["{coffer:", "{coffer:A:\0}", "{coffer:TAG:C:\0}", "{coffer:fedcba9876543210:A:}"]
        {
            assert_eq!(filled(text), text);
        }
    }

    #[test]
    fn damaged_placeholder_is_found_but_names_nothing() {
        for rest in ["", "A", "A}", "A:", "A B:\0}", "A:0123456789}"] {
            let text = format!("{START}{TAG}:{rest}");
            assert_eq!(references(&text).map(split).collect::<Vec<_>>(), [(TAG, "")], "{rest:?}");
        }
    }
}
