//! Validated subtree IDs and file names.
//!
//! This module checks only the syntax of names, and does not interpret them.

use std::borrow::Borrow;

/// The longest file name that the kernel can look up, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// The ID of a task's subtree. It is random, so that one task cannot guess the ID of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubtreeId(u64);

impl SubtreeId {
    /// Creates an ID from eight fresh random bytes.
    pub fn from_random(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }

    /// Returns the ID as a number, for use in audit records and saved state.
    pub fn number(self) -> u64 {
        self.0
    }

    /// Returns the name of the subtree's directory under the hidden root.
    pub(crate) fn segment(self) -> String {
        format!("{:016x}", self.0)
    }

    /// Parses a directory name under the hidden root.
    pub(crate) fn from_segment(segment: &[u8]) -> Option<Self> {
        let text = str::from_utf8(segment).ok().filter(|text| text.len() == 16)?;
        let id = Self(u64::from_str_radix(text, 16).ok()?);
        // Accept only the canonical form. Uppercase digits or a sign would create aliases.
        (id.segment() == text).then_some(id)
    }
}

/// An error from parsing a file name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileNameError {
    /// The name is empty.
    #[error("file name is empty")]
    Empty,
    /// The name is too long for the kernel to look up.
    #[error("file name is {bytes} bytes long; the limit is {NAME_BYTES_MAX}")]
    TooLong {
        /// The name's length in bytes.
        bytes: usize,
    },
    /// The name starts or ends with a slash, or has two in a row.
    #[error("file name has a leading, trailing or repeated slash")]
    Slash,
    /// The name contains NUL, a newline, or another character that a listing cannot display.
    #[error("file name has a control character at byte {at}")]
    Control {
        /// The offset of the first control character.
        at: usize,
    },
    /// A component is `.`, which refers to the directory itself.
    #[error("file name is a single dot")]
    Dot,
    /// Names that start with two dots are reserved for the file system.
    #[error("file name starts with two dots")]
    TwoDots,
}

/// A file's relative path in a subtree. It is 1 to 255 bytes long and has no control characters. No
/// component is empty, is `.`, or starts with `..`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileName(String);

impl FileName {
    /// Validates `text` as a file name.
    pub fn parse(text: &str) -> Result<Self, FileNameError> {
        if text.is_empty() {
            return Err(FileNameError::Empty);
        }
        if text.len() > NAME_BYTES_MAX {
            return Err(FileNameError::TooLong { bytes: text.len() });
        }
        if let Some(offset) = text.find(char::is_control) {
            return Err(FileNameError::Control { at: offset });
        }
        for part in text.split('/') {
            match part {
                "" => return Err(FileNameError::Slash),
                "." => return Err(FileNameError::Dot),
                _ if part.starts_with("..") => return Err(FileNameError::TwoDots),
                _ => {}
            }
        }
        Ok(Self(text.to_owned()))
    }

    /// Returns the full path of each parent directory, outermost first.
    pub(crate) fn directories(&self) -> impl Iterator<Item = &str> {
        self.0.match_indices('/').filter_map(|(offset, _)| self.0.get(..offset))
    }

    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for FileName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Covers case 3 in docs/attacks.md.
    #[test]
    fn invalid_file_names_are_rejected() {
        let long_name = "n".repeat(256);
        for (text, expected) in [
            ("token", None),
            (".hidden", None),
            ("a b", None),
            ("", Some(FileNameError::Empty)),
            (".", Some(FileNameError::Dot)),
            ("..", Some(FileNameError::TwoDots)),
            ("..data", Some(FileNameError::TwoDots)),
            ("a/b", None),
            ("/a", Some(FileNameError::Slash)),
            ("a/", Some(FileNameError::Slash)),
            ("a/./b", Some(FileNameError::Dot)),
            ("a/../b", Some(FileNameError::TwoDots)),
            ("a\0b", Some(FileNameError::Control { at: 1 })),
            ("a\n", Some(FileNameError::Control { at: 1 })),
            ("\u{85}", Some(FileNameError::Control { at: 0 })),
            (&long_name, Some(FileNameError::TooLong { bytes: 256 })),
        ] {
            let error = FileName::parse(text).err();
            assert_eq!(error, expected, "{text:?}");
        }
        assert_eq!(FileName::parse(&"n".repeat(255)).unwrap().as_str().len(), 255);
    }

    #[test]
    fn subtree_id_parses_only_in_canonical_form() {
        let id = SubtreeId::from_random([0xab, 1, 2, 3, 4, 5, 6, 0xcd]);
        let segment = id.segment();
        assert_eq!(SubtreeId::from_segment(segment.as_bytes()), Some(id));
        for alias in [segment.to_uppercase(), format!("0{segment}"), "+".repeat(16), String::new()]
        {
            assert_eq!(SubtreeId::from_segment(alias.as_bytes()), None, "{alias:?}");
        }
    }
}
