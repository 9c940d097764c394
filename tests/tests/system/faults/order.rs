//! Checks a history using the log index and version in each response. These determine the order of
//! the calls, which then only has to be consistent with the clients' clocks.

use std::collections::BTreeMap;

use super::history::{Call, CallResult};

/// Returns one line for each violation in a history.
pub fn violations(calls: &[Call]) -> Vec<String> {
    let mut found = Vec::new();
    indexes(calls, &mut found);
    let mut keys: BTreeMap<usize, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        keys.entry(call.key).or_default().push(call);
    }
    for (key, calls) in keys {
        versions(key, &calls, &mut found);
        values(key, &calls, &mut found);
    }
    found
}

type Wrong = Vec<String>;

/// Calls `look` for each call, in order of start time. The second argument is the call with the
/// highest `of` value among those that completed before this call started.
fn after(
    calls: &[&Call],
    mut look: impl FnMut(&Call, Option<(&Call, u64)>),
    of: impl Fn(CallResult) -> u64,
) {
    let mut ends: Vec<(&Call, CallResult)> =
        calls.iter().filter_map(|call| Some((*call, call.answer()?))).collect();
    ends.sort_by_key(|(call, _)| call.end);
    let mut starts = calls.to_vec();
    starts.sort_by_key(|call| call.start);
    let mut highest: Option<(&Call, u64)> = None;
    let mut next = 0;
    for call in starts {
        while let Some((ended, answer)) = ends.get(next).filter(|(one, _)| one.end < call.start) {
            if highest.is_none_or(|(_, high)| of(*answer) > high) {
                highest = Some((ended, of(*answer)));
            }
            next += 1;
        }
        look(call, highest);
    }
}

/// Checks that log indexes never go backward: a call's response must not have a lower index than
/// any response received before the call started, regardless of key.
fn indexes(calls: &[Call], found: &mut Wrong) {
    let calls: Vec<&Call> = calls.iter().collect();
    let look = |call: &Call, highest: Option<(&Call, u64)>| {
        let (Some(answer), Some((before, high))) = (call.answer(), highest) else { return };
        if answer.index < high {
            found.push(format!("stale: {call:?} came after {before:?}"));
        }
    };
    after(&calls, look, |answer| answer.index);
}

/// Checks that a key's version never goes backward, and that each write creates a version newer
/// than all known ones.
fn versions(key: usize, calls: &[&Call], found: &mut Wrong) {
    let look = |call: &Call, highest: Option<(&Call, u64)>| {
        let (Some(answer), Some((before, high))) = (call.answer(), highest) else { return };
        let version = u64::from(answer.version);
        if version < high || (call.is_write() && version == high) {
            found.push(format!("old version of key {key}: {call:?} came after {before:?}"));
        }
    };
    after(calls, look, |answer| u64::from(answer.version));
}

/// Checks that versions and values map one to one, that no acknowledged version is lost, and that
/// every value was written by a client.
fn values(key: usize, calls: &[&Call], found: &mut Wrong) {
    let mut of_version: BTreeMap<u32, u64> = BTreeMap::new();
    let mut of_value: BTreeMap<u64, u32> = BTreeMap::new();
    for call in calls {
        let Some(answer) = call.answer() else { continue };
        let value = call.value();
        let other = *of_version.entry(answer.version).or_insert(value);
        if other != value {
            found.push(format!(
                "version {} of key {key} is {other} and {value}: {call:?}",
                answer.version
            ));
        }
        let other = *of_value.entry(value).or_insert(answer.version);
        if other != answer.version {
            found.push(format!(
                "doubled: value {value} of key {key} is also version {other}: {call:?}"
            ));
        }
    }
    let writes: BTreeMap<u64, &Call> =
        calls.iter().filter(|call| call.is_write()).map(|call| (call.value(), *call)).collect();
    for (value, version) in &of_value {
        match writes.get(value) {
            None => found.push(format!("key {key}: nobody wrote {value}, version {version}")),
            Some(write) => {
                let early = calls.iter().find(|call| {
                    !call.is_write() && call.value() == *value && call.end < write.start
                });
                found.extend(early.map(|call| format!("read before it was written: {call:?}")));
            }
        }
    }
    // A version that appears in no response must come from a write with an unknown outcome.
    let newest = of_version.keys().last().copied().unwrap_or(0);
    let missing = (1..=newest).filter(|version| !of_version.contains_key(version)).count();
    let open = writes.values().filter(|write| !of_value.contains_key(&write.value())).count();
    if missing > open {
        found.push(format!(
            "key {key}: {missing} versions that nobody wrote, {open} unknown writes"
        ));
    }
}
