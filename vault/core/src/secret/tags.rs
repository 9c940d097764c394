//! Version labels and the versions they point to. Most objects only have `current`, which needs no
//! allocation. Other labels are stored compactly.

use std::cmp::Ordering;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use crate::limits::NAME_BYTES_MAX;

/// A version label: `current`, `previous`, `pending`, `standby`, or a user-defined name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionLabel(Text);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Text {
    Current,
    Previous,
    Pending,
    Standby,
    /// A user-defined label.
    Custom(Box<str>),
}

/// An error from parsing a version label.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionLabelError {
    #[error(
        "a version label must have 1 to 64 characters from [a-zA-Z0-9-_.] and must not be a number"
    )]
    Form,
    #[error("the label {0} is reserved: it is set by create, rotate, activate and rollback")]
    Reserved(VersionLabel),
}

impl VersionLabel {
    /// Returns the `current` label, which marks the version that tasks read.
    pub fn current() -> Self {
        Self(Text::Current)
    }

    /// Returns the `previous` label, which marks the version that was active before the current
    /// one.
    pub fn previous() -> Self {
        Self(Text::Previous)
    }

    /// Returns the `pending` label, which marks a version that is waiting to be activated.
    pub fn pending() -> Self {
        Self(Text::Pending)
    }

    /// Returns the `standby` label. It is never stored: `Versioned::standby` computes it.
    pub fn standby() -> Self {
        Self(Text::Standby)
    }

    /// Parses a label, including the reserved ones.
    pub fn parse(text: &str) -> Result<Self, VersionLabelError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        if text.len() > NAME_BYTES_MAX || is_number || !text.bytes().all(is_allowed) {
            return Err(VersionLabelError::Form);
        }
        let reserved = [Self::current(), Self::previous(), Self::pending(), Self::standby()];
        let built_in = reserved.into_iter().find(|label| label.as_str() == text);
        Ok(built_in.unwrap_or_else(|| Self(Text::Custom(text.into()))))
    }

    /// Parses a user-defined label, rejecting the reserved ones.
    pub fn parse_custom(text: &str) -> Result<Self, VersionLabelError> {
        let label = Self::parse(text)?;
        match label.0 {
            Text::Custom(_) => Ok(label),
            Text::Current | Text::Previous | Text::Pending | Text::Standby => {
                Err(VersionLabelError::Reserved(label))
            }
        }
    }

    pub fn as_str(&self) -> &str {
        match &self.0 {
            Text::Current => "current",
            Text::Previous => "previous",
            Text::Pending => "pending",
            Text::Standby => "standby",
            Text::Custom(text) => text,
        }
    }
}

impl Ord for VersionLabel {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl PartialOrd for VersionLabel {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for VersionLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

static CURRENT: VersionLabel = VersionLabel(Text::Current);

/// A map from labels to version numbers. Most objects only have `current`, which is stored inline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tags {
    current: Option<NonZeroU32>,
    /// The other labels, sorted and unique, or `None` if there are none. This is a list because a
    /// map allocates room for eleven entries on the first insert. It is behind a pointer to keep
    /// the field small.
    others: Option<Arc<Vec<(VersionLabel, u32)>>>,
}

impl Tags {
    /// Returns the version number that a label points to.
    pub fn get(&self, label: &VersionLabel) -> Option<u32> {
        self.iter().find(|(existing, _)| *existing == label).map(|(_, number)| number)
    }

    /// Points a label at a version, replacing its old target. Version numbers start at 1.
    pub fn insert(&mut self, label: VersionLabel, number: u32) {
        *self = self.pairs().chain([(label, number)]).collect();
    }

    pub fn remove(&mut self, label: &VersionLabel) {
        *self = self.pairs().filter(|(existing, _)| existing != label).collect();
    }

    /// Keeps only the labels whose version matches `is_kept`.
    pub fn retain(&mut self, is_kept: impl Fn(u32) -> bool) {
        *self = self.pairs().filter(|(_, number)| is_kept(*number)).collect();
    }

    fn pairs(&self) -> impl Iterator<Item = (VersionLabel, u32)> {
        self.iter().map(|(label, number)| (label.clone(), number))
    }

    /// Returns all labels in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = (&VersionLabel, u32)> {
        let others = self.others.as_ref().map_or(&[][..], |others| others.as_slice());
        let (before, after) =
            others.split_at(others.partition_point(|(label, _)| *label < CURRENT));
        let current = self.current.map(|number| (&CURRENT, number.get()));
        before.iter().map(pair).chain(current).chain(after.iter().map(pair))
    }

    pub fn len(&self) -> usize {
        self.iter().count()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn pair((label, number): &(VersionLabel, u32)) -> (&VersionLabel, u32) {
    (label, *number)
}

impl FromIterator<(VersionLabel, u32)> for Tags {
    /// Collects labels. If a label appears twice, the last entry wins.
    fn from_iter<I: IntoIterator<Item = (VersionLabel, u32)>>(labels: I) -> Self {
        let mut current = None;
        let mut others = Vec::new();
        for (label, number) in labels {
            if label == CURRENT {
                current = NonZeroU32::new(number);
                continue;
            }
            others.retain(|(existing, _)| *existing != label);
            others.push((label, number));
        }
        others.sort_unstable();
        others.shrink_to_fit();
        Self { current, others: (!others.is_empty()).then(|| Arc::new(others)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secret::VersionRef;

    // Covers case 3 in docs/attacks.md.
    #[test]
    fn version_labels_must_be_non_numeric_words() {
        for (text, is_label, is_custom) in [
            ("blue", true, true),
            ("v1.2-rc_3", true, true),
            ("current", true, false),
            ("previous", true, false),
            ("pending", true, false),
            ("standby", true, false),
            ("", false, false),
            ("12", false, false),
            ("a b", false, false),
            ("a/b", false, false),
        ] {
            assert_eq!(VersionLabel::parse(text).is_ok(), is_label, "{text}");
            assert_eq!(VersionLabel::parse_custom(text).is_ok(), is_custom, "{text}");
        }
        assert_eq!(VersionRef::parse("12"), Ok(VersionRef::Number(12)));
        assert_eq!(VersionRef::parse("current"), Ok(VersionRef::Label(VersionLabel::current())));
    }

    #[test]
    fn tags_map_labels_to_numbers() {
        let label = |text: &str| VersionLabel::parse(text).unwrap();
        let mut tags = Tags::from_iter([(label("current"), 1), (label("blue"), 1)]);
        tags.insert(label("previous"), 1);
        tags.insert(label("current"), 2);
        let actual: Vec<_> =
            tags.iter().map(|(label, number)| (label.to_string(), number)).collect();
        let expected = [("blue", 1), ("current", 2), ("previous", 1)];
        assert_eq!(actual, expected.map(|(label, number)| (label.to_owned(), number)));
        assert_eq!(tags.get(&VersionLabel::current()), Some(2));
        tags.remove(&label("blue"));
        assert_eq!((tags.get(&label("blue")), tags.len()), (None, 2));
        tags.retain(|number| number == 2);
        assert_eq!(tags, Tags::from_iter([(label("current"), 1), (label("current"), 2)]));
        assert!(!tags.is_empty() && Tags::default().is_empty());
    }
}
