//! Running totals of memory by name prefix, so that checking a team's quota does not visit its
//! secrets. They do not depend on the bindings, so a new team's total is there at once.

use std::sync::Arc;

use imbl::OrdMap;

use super::Secret;
use crate::access::Names;

/// The depth and length up to which a prefix has a total. The memory budget does not count the
/// totals, so a long name must not create many of them.
const LEVELS_MAX: usize = 4;
const PREFIX_BYTES_MAX: usize = 64;

/// The memory of the objects under each prefix that a pattern can have, such as `shop-` or
/// `prod/shop/`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrefixTotals(OrdMap<Arc<str>, u64>);

impl PrefixTotals {
    /// Returns the memory of the objects that match a pattern, or `None` if it has no total.
    pub(crate) fn memory_bytes(&self, names: &Names) -> Option<u64> {
        let prefix = names.as_str().strip_suffix('*')?;
        let has_total = prefixes(prefix).last() == Some(prefix);
        has_total.then(|| self.0.get(prefix).copied().unwrap_or(0))
    }

    pub(crate) fn add(&mut self, object: &Secret) {
        let bytes = object.memory_bytes();
        for prefix in prefixes(object.name.folded().as_str()) {
            match self.0.get_mut(prefix) {
                Some(total) => *total = total.saturating_add(bytes),
                None => drop(self.0.insert(prefix.into(), bytes)),
            }
        }
    }

    pub(crate) fn subtract(&mut self, object: &Secret) {
        let bytes = object.memory_bytes();
        for prefix in prefixes(object.name.folded().as_str()) {
            match self.0.get_mut(prefix) {
                Some(total) if *total > bytes => *total = total.saturating_sub(bytes),
                Some(_) | None => drop(self.0.remove(prefix)),
            }
        }
    }
}

/// Returns the prefixes of a folded name that have a total, shortest first.
fn prefixes(name: &str) -> impl Iterator<Item = &str> {
    let separators: &[char] = if name.contains('/') { &['/'] } else { &['-', '_', '.'] };
    name.match_indices(separators)
        .take(LEVELS_MAX)
        .filter_map(|(index, _)| name.get(..=index))
        .filter(|prefix| prefix.len() <= PREFIX_BYTES_MAX)
}
