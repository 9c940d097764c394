//! User-defined labels on an object, with limits on their number and total size.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::limits::{LABEL_BYTES_MAX, LABELS_MAX};
use crate::number::saturate;

/// The memory overhead of one label: two `String`s and their map entry.
const PAIR_BYTES: usize = 96;

/// An error for labels that exceed a limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LabelsError {
    #[error("labels total {bytes} bytes, but at most {LABEL_BYTES_MAX} are allowed")]
    Long { bytes: usize },
    #[error("there are {0} labels, but at most {LABELS_MAX} are allowed")]
    Many(usize),
}

static NONE: BTreeMap<String, String> = BTreeMap::new();

/// Key-value pairs, ordered by key. Most objects have no labels, so an empty set is only the size
/// of a pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(
    /// The labels. An empty map is stored as `None`.
    Option<Arc<Pairs>>,
);

#[derive(Debug, PartialEq, Eq)]
struct Pairs {
    map: BTreeMap<String, String>,
    text_bytes: usize,
}

impl Labels {
    /// Checks the labels against the count and size limits.
    pub fn parse(labels: BTreeMap<String, String>) -> Result<Self, LabelsError> {
        let sizes = labels.iter().map(|(key, value)| key.len().saturating_add(value.len()));
        let bytes = sizes.fold(0_usize, usize::saturating_add);
        if bytes > LABEL_BYTES_MAX {
            return Err(LabelsError::Long { bytes });
        }
        if labels.len() > LABELS_MAX {
            return Err(LabelsError::Many(labels.len()));
        }
        let pairs = Pairs { map: labels, text_bytes: bytes };
        Ok(Self((!pairs.map.is_empty()).then(|| Arc::new(pairs))))
    }

    /// Returns the labels, ordered by key.
    pub fn as_map(&self) -> &BTreeMap<String, String> {
        self.0.as_ref().map_or(&NONE, |pairs| &pairs.map)
    }

    /// Returns the labels' approximate memory use.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = self.0.as_ref().map_or(0, |pairs| {
            pairs.map.len().saturating_mul(PAIR_BYTES).saturating_add(pairs.text_bytes)
        });
        saturate::<u64>(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_limits_are_enforced() {
        let with_size = |bytes| Labels::parse([("key".to_owned(), "v".repeat(bytes - 3))].into());
        let largest = with_size(LABEL_BYTES_MAX).unwrap();
        assert_eq!(largest.as_map()["key"].len(), LABEL_BYTES_MAX - 3);
        let bytes = LABEL_BYTES_MAX + 1;
        assert_eq!(with_size(bytes), Err(LabelsError::Long { bytes }));
        let too_many = (0..=LABELS_MAX).map(|number| (number.to_string(), String::new()));
        assert_eq!(Labels::parse(too_many.collect()), Err(LabelsError::Many(LABELS_MAX + 1)));
    }
}
