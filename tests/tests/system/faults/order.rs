//! Checks a history using the log index and version in each response. These determine the order of
//! the calls, which then only has to be consistent with the clients' clocks.

use std::collections::BTreeMap;

use super::history::{Call, CallResult};

/// Returns one line for each violation in a history.
pub fn violations(calls: &[Call]) -> Vec<String> {
    let mut violations = Vec::new();
    check_indexes(calls, &mut violations);
    let mut keys: BTreeMap<usize, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        keys.entry(call.key).or_default().push(call);
    }
    for (key, calls) in keys {
        check_versions(key, &calls, &mut violations);
        check_values(key, &calls, &mut violations);
    }
    violations
}

type Violations = Vec<String>;

/// Calls `visit` for each call, in order of start time. The second argument is the call with the
/// highest `rank` value among those that completed before this call started.
fn for_each_with_predecessor(
    calls: &[&Call],
    mut visit: impl FnMut(&Call, Option<(&Call, u64)>),
    rank: impl Fn(CallResult) -> u64,
) {
    let mut by_end: Vec<(&Call, CallResult)> =
        calls.iter().filter_map(|call| Some((*call, call.result()?))).collect();
    by_end.sort_by_key(|(call, _)| call.end);
    let mut by_start = calls.to_vec();
    by_start.sort_by_key(|call| call.start);
    let mut highest: Option<(&Call, u64)> = None;
    let mut next = 0;
    for call in by_start {
        while let Some((earlier, result)) =
            by_end.get(next).filter(|(earlier, _)| earlier.end < call.start)
        {
            if highest.is_none_or(|(_, max)| rank(*result) > max) {
                highest = Some((earlier, rank(*result)));
            }
            next += 1;
        }
        visit(call, highest);
    }
}

/// Checks that log indexes never go backward: a call's response must not have a lower index than
/// any response received before the call started, regardless of key.
fn check_indexes(calls: &[Call], violations: &mut Violations) {
    let calls: Vec<&Call> = calls.iter().collect();
    let check = |call: &Call, highest: Option<(&Call, u64)>| {
        let (Some(result), Some((earlier, max))) = (call.result(), highest) else { return };
        if result.index < max {
            violations.push(format!("stale: {call:?} came after {earlier:?}"));
        }
    };
    for_each_with_predecessor(&calls, check, |result| result.index);
}

/// Checks that a key's version never goes backward, and that each write creates a version newer
/// than all known ones.
fn check_versions(key: usize, calls: &[&Call], violations: &mut Violations) {
    let check = |call: &Call, highest: Option<(&Call, u64)>| {
        let (Some(result), Some((earlier, max))) = (call.result(), highest) else { return };
        let version = u64::from(result.version);
        if version < max || (call.is_write() && version == max) {
            violations.push(format!("old version of key {key}: {call:?} came after {earlier:?}"));
        }
    };
    for_each_with_predecessor(calls, check, |result| u64::from(result.version));
}

/// Checks that versions and values map one to one, that no acknowledged version is lost, and that
/// every value was written by a client.
fn check_values(key: usize, calls: &[&Call], violations: &mut Violations) {
    let mut value_by_version: BTreeMap<u32, u64> = BTreeMap::new();
    let mut version_by_value: BTreeMap<u64, u32> = BTreeMap::new();
    for call in calls {
        let Some(result) = call.result() else { continue };
        let value = call.value();
        let first_value = *value_by_version.entry(result.version).or_insert(value);
        if first_value != value {
            violations.push(format!(
                "version {} of key {key} is {first_value} and {value}: {call:?}",
                result.version
            ));
        }

        let first_version = *version_by_value.entry(value).or_insert(result.version);
        if first_version != result.version {
            violations.push(format!(
                "doubled: value {value} of key {key} is also version {first_version}: {call:?}"
            ));
        }
    }

    let writes: BTreeMap<u64, &Call> =
        calls.iter().filter(|call| call.is_write()).map(|call| (call.value(), *call)).collect();
    for (value, version) in &version_by_value {
        match writes.get(value) {
            None => violations.push(format!("key {key}: nobody wrote {value}, version {version}")),
            Some(write) => {
                let early_read = calls.iter().find(|call| {
                    !call.is_write() && call.value() == *value && call.end < write.start
                });
                violations
                    .extend(early_read.map(|call| format!("read before it was written: {call:?}")));
            }
        }
    }

    // A version that appears in no response must come from a write with an unknown outcome.
    let newest = value_by_version.keys().last().copied().unwrap_or(0);
    let missing = (1..=newest).filter(|version| !value_by_version.contains_key(version)).count();
    let unknown_writes =
        writes.values().filter(|write| !version_by_value.contains_key(&write.value())).count();
    if missing > unknown_writes {
        violations.push(format!(
            "key {key}: {missing} versions that nobody wrote, {unknown_writes} unknown writes"
        ));
    }
}
