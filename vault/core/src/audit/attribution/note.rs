//! Foreign text, made fit for an audit record.

/// Bytes of a note, escapes included.
const NOTE_BYTES_MAX: usize = 255;

/// Text of somebody else's choosing in an audit record: the claims of a login, the reason of a request. It is short, and
/// printable ASCII.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Note(String);

impl Note {
    pub const NONE: Self = Self(String::new());

    /// Escapes all but printable ASCII, as in `\n` and `\u{202e}`, and cuts the rest off. A note's own text stays as it is.
    pub fn new(text: &str) -> Self {
        let mut note = String::new();
        for letter in text.chars() {
            let before = note.len();
            if letter == ' ' || letter.is_ascii_graphic() {
                note.push(letter);
            } else {
                note.extend(letter.escape_default());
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
    fn a_note_is_short_and_printable_whatever_it_is_made_of() {
        let (long, cut) = ("a".repeat(254) + "\nb", "a".repeat(254));
        for (text, expected) in [
            ("sub=\"repo:a/b\"", "sub=\"repo:a/b\""),
            ("a\nb\u{1b}[2J\u{202e}", "a\\nb\\u{1b}[2J\\u{202e}"),
            (&long, &cut),
        ] {
            assert_eq!(Note::new(text).as_str(), expected);
            assert_eq!(Note::new(expected).as_str(), expected, "read back");
        }
    }
}
