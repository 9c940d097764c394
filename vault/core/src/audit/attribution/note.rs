//! Sanitizes untrusted text for audit records.

/// The maximum length of a note in bytes, including escapes.
const NOTE_BYTES_MAX: usize = 255;

/// Untrusted text in an audit record, such as a login's claims or the reason for a request. It is
/// short and contains only printable ASCII.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Note(String);

impl Note {
    pub const NONE: Self = Self(String::new());

    /// Escapes everything except printable ASCII, as in `\n` and `\u{202e}`, and truncates the
    /// result. This is idempotent.
    pub fn new(text: &str) -> Self {
        let mut note = String::new();
        for c in text.chars() {
            let before = note.len();
            if c == ' ' || c.is_ascii_graphic() {
                note.push(c);
            } else {
                note.extend(c.escape_default());
            }
            if note.len() > NOTE_BYTES_MAX {
                note.truncate(before);
                break;
            }
        }
        Self(note)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_is_escaped_and_truncated() {
        let long = "a".repeat(254) + "\nb";
        let truncated = "a".repeat(254);
        for (text, expected) in [
            ("sub=\"repo:a/b\"", "sub=\"repo:a/b\""),
            ("a\nb\u{1b}[2J\u{202e}", "a\\nb\\u{1b}[2J\\u{202e}"),
            (&long, &truncated),
        ] {
            assert_eq!(Note::new(text).as_str(), expected);
            assert_eq!(Note::new(expected).as_str(), expected, "sanitizing is idempotent");
        }
    }
}
