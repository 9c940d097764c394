//! Bounds the size of listings, which repeat a service's tags for each instance and check.

use std::sync::Arc;

use super::Instance;
use crate::labels::Labels;

/// The maximum memory for the tags and metadata in one response.
pub const TAG_BYTES_MAX: usize = 8 << 20;

/// Returns whether the tags and metadata of all instances fit in one response.
pub fn fits(instances: &[Instance]) -> bool {
    instances.iter().map(tag_bytes).try_fold(TAG_BYTES_MAX, usize::checked_sub).is_some()
}

/// Makes a listing fit by dropping the tags and metadata of the instances that exceed an equal
/// share. An error would let one tenant hide the services of all others.
pub fn shrink(instances: &mut [Instance]) {
    if fits(instances) {
        return;
    }
    let share = TAG_BYTES_MAX.checked_div(instances.len()).unwrap_or(0);
    for instance in instances.iter_mut().filter(|instance| tag_bytes(instance) > share) {
        (instance.tags, instance.meta) = (Arc::default(), Labels::default());
    }
}

fn tag_bytes(instance: &Instance) -> usize {
    const TAG_OVERHEAD_BYTES: usize = 48;
    let meta = usize::try_from(instance.meta.memory_bytes()).unwrap_or(usize::MAX);
    let tags = instance.tags.iter().map(|tag| tag.len().saturating_add(TAG_OVERHEAD_BYTES));
    tags.fold(meta, usize::saturating_add).saturating_mul(instance.checks.len().max(1))
}
