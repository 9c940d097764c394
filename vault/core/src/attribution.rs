//! What the audit keeps of a caller beside its user and process: who it was, by which login, by which binding.

use crate::access::{Binding, Rights};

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

/// As text, since it is read long after the identity and the binding may be gone. What does not apply is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attribution {
    pub identity: String,
    pub login: String,
    pub binding: String,
    /// What changed about access, or why a call was refused.
    pub detail: String,
    /// What the state adds to the record of a command. The note of its actor goes before this one.
    pub note: Note,
}

impl Attribution {
    /// Of a caller, and the binding that allowed its call. Nothing if there is nothing to say, as of root.
    pub fn of(rights: &Rights, binding: Option<&Binding>, detail: String) -> Option<Self> {
        let attribution = Self {
            identity: rights.identity().map_or_else(String::new, |one| one.name.to_string()),
            login: rights.session().map_or_else(String::new, ToString::to_string),
            binding: binding.map_or_else(String::new, ToString::to_string),
            detail,
            note: Note::NONE,
        };
        Some(attribution).filter(|one| *one != Self::default())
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
