//! Labels of an object: the user's own words, bounded as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::limits::{LABEL_BYTES_MAX, LABELS_MAX};

/// Memory that a pair takes beside its text: two strings and their place in the map.
const PAIR_BYTES: usize = 96;

/// Labels that are too many.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LabelsError {
    #[error("labels have {bytes} bytes, at most {LABEL_BYTES_MAX} are kept")]
    Long { bytes: usize },
    #[error("there are {0} labels, at most {LABELS_MAX} are kept")]
    Many(usize),
}

static NONE: BTreeMap<String, String> = BTreeMap::new();

/// Key and value pairs, ordered by key. Most objects have none: those take one word.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(
    /// Never an empty map.
    Option<Arc<Pairs>>,
);

#[derive(Debug, PartialEq, Eq)]
struct Pairs {
    map: BTreeMap<String, String>,
    text_bytes: usize,
}

impl Labels {
    /// Takes labels whose keys and values fit the bound together.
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

    /// The pairs, ordered by key.
    pub fn as_map(&self) -> &BTreeMap<String, String> {
        self.0.as_ref().map_or(&NONE, |pairs| &pairs.map)
    }

    /// About how much memory they take.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = self.0.as_ref().map_or(0, |pairs| {
            pairs.map.len().saturating_mul(PAIR_BYTES).saturating_add(pairs.text_bytes)
        });
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_kept_up_to_their_bound_and_no_further() {
        let of = |bytes| Labels::parse([("key".to_owned(), "v".repeat(bytes - 3))].into());
        let most = of(LABEL_BYTES_MAX).unwrap();
        assert_eq!(most.as_map()["key"].len(), LABEL_BYTES_MAX - 3);
        let bytes = LABEL_BYTES_MAX + 1;
        assert_eq!(of(bytes), Err(LabelsError::Long { bytes }));
        let many = (0..=LABELS_MAX).map(|number| (number.to_string(), String::new()));
        assert_eq!(Labels::parse(many.collect()), Err(LabelsError::Many(LABELS_MAX + 1)));
    }
}
