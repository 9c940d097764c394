//! Bounds the size of listings, which repeat a service's tags for each instance and check.

use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::sync::Arc;

use super::Instance;
use crate::labels::Labels;

/// The maximum memory for the tags and metadata in one response. Exceeding it is not an error,
/// because a proxy that fails to read one team's service stops following all others.
const TAG_BYTES_MAX: usize = 8 << 20;

/// Keeps the instances that have all of these tags.
pub fn retain_tagged(instances: &mut Vec<Instance>, tags: &[String]) {
    let tags: BTreeSet<_> = tags.iter().map(|tag| tag.to_ascii_lowercase()).collect();
    let matches =
        map_cached_by_tags(instances, |instance| tags.iter().all(|tag| instance.has_tag(tag)));
    let mut matches = matches.into_iter();
    instances.retain(|_| matches.next() == Some(true));
}

/// Keeps as many instances of one service as fit in a response, preferring healthy ones.
pub fn truncate(instances: &mut Vec<Instance>) {
    if count_within(instances, TAG_BYTES_MAX) < instances.len() {
        instances.sort_by_key(Instance::health);
        instances.truncate(count_within(instances, TAG_BYTES_MAX));
    }
}

/// Makes a listing that is grouped by service fit in a response. Each service loses the tags and
/// metadata that exceed an equal share.
pub fn shrink(instances: &mut [Instance]) {
    if count_within(instances, TAG_BYTES_MAX) == instances.len() {
        return;
    }
    let is_same = |a: &Instance, b: &Instance| a.service.eq_ignore_ascii_case(&b.service);
    let share = TAG_BYTES_MAX.checked_div(instances.chunk_by(is_same).count()).unwrap_or(0);
    for service in instances.chunk_by_mut(is_same) {
        let keep_count = count_within(service, share);
        for instance in service.iter_mut().skip(keep_count) {
            (instance.tags, instance.meta) = (Arc::default(), Labels::default());
        }
    }
}

/// Returns how many of the first instances have tags and metadata that fit in `bytes`.
fn count_within(instances: &[Instance], bytes: usize) -> usize {
    let sizes = map_cached_by_tags(instances, tag_bytes).into_iter();
    let fitting = sizes.scan(bytes, |left, size| left.checked_sub(size).map(|rest| *left = rest));
    fitting.count()
}

/// Returns a result for each instance, but computes it only once for the tasks of a service, which
/// share their tags. There may be thousands of both.
fn map_cached_by_tags<T: Clone>(
    instances: &[Instance],
    compute: impl Fn(&Instance) -> T,
) -> Vec<T> {
    let runs = instances.chunk_by(|a, b| !a.tags.is_empty() && Arc::ptr_eq(&a.tags, &b.tags));
    runs.filter_map(|run| Some(repeat_n(compute(run.first()?), run.len()))).flatten().collect()
}

fn tag_bytes(instance: &Instance) -> usize {
    const TAG_OVERHEAD_BYTES: usize = 48;
    let meta = instance.meta.as_map().iter().flat_map(|(key, value)| [key, value]);
    let sizes = instance
        .tags
        .iter()
        .chain(meta)
        .map(|text| json_bytes(text).saturating_add(TAG_OVERHEAD_BYTES));
    sizes.fold(0, usize::saturating_add).saturating_mul(instance.checks.len().max(1))
}

/// Returns the maximum size of a string after JSON escaping.
pub(super) fn json_bytes(text: &str) -> usize {
    let escaped_len = |byte| match byte {
        ..b' ' => 6,
        b'"' | b'\\' => 2,
        _ => 1,
    };
    text.bytes().map(escaped_len).sum()
}
