//! Warnings about managers whose data differs from the others'.

use std::collections::BTreeMap;

use super::{HealthFacts, ManagerFacts, Topic, Warning};
use crate::node::membership::has_majority;

/// A digest of a manager's state as of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateDigest {
    pub index: u64,
    /// The version of `cofferd` that computed it. Other versions may encode the same state
    /// differently.
    pub version: String,
    pub digest: Vec<u8>,
}

/// Warns if the reporting manager has stopped because its log conflicts with the leader's.
pub(super) fn warn_about_log_conflict(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let Some(index) = facts.conflict_index else { return };
    let name = &facts.hostname;
    // A manager erases its data after a demotion only if two others confirm it.
    let must_rejoin = facts.managers.len() < 3 || facts.exclusion.is_some();
    warnings.push(Warning::urgent(
        format!("manager {name} has stopped serving: it has changes up to log index {index} that the leader lacks, probably because another manager's disk was restored from a copy"),
        format!(
            "{}. If there is no leader, start the other managers. Only if most managers have stopped like this one, keep one's data with coffer cluster init --force-new-cluster",
            if must_rejoin { rejoin_hint(name) } else { repair_hint(name) }
        ),
        Topic::for_manager("log-conflict", name),
    ));
}

/// Warns about managers that have another history and reject the reporting manager. They cannot
/// report that themselves, and may not even know it.
pub(super) fn warn_about_other_histories(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    for manager in facts.managers.iter().filter(|manager| manager.has_other_history) {
        let name = &manager.hostname;
        warnings.push(Warning::urgent(
            format!("manager {name} has a different history than this one, probably because a disk was restored from a copy"),
            format!("send no requests to {name}, even if it reports no problem. To keep this manager's data, {}", rejoin_hint(name)),
            Topic::for_manager("other-history", name),
        ));
    }
}

/// Warns if the managers' states differ at the log index for which most of them have a digest.
pub(super) fn warn_about_state_mismatch(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let Some(Comparison { index, groups }) = compare_states(&facts.managers) else { return };
    if groups.len() == 1 {
        return;
    }

    // The managers within each group agree. At most one group can hold a majority of the voters.
    let voters = facts.managers.iter().filter(|manager| manager.is_voter).count();
    let (majority, minorities): (Vec<_>, Vec<_>) = groups.into_iter().partition(|group| {
        has_majority(group.iter().filter(|manager| manager.is_voter).count(), voters)
    });
    let mut names: Vec<_> =
        minorities.iter().flatten().map(|manager| manager.hostname.as_str()).collect();
    names.sort_unstable();

    // Without a majority, nothing says whose data is right.
    if majority.is_empty() {
        warnings.push(Warning::urgent(
            format!("managers {} have different data at log index {index}, and no majority agrees", names.join(", ")),
            "run coffer backup save --stale -r RECIPIENT FILE on each, and compare their secrets. Then demote and promote each manager whose data is wrong",
            Topic::for_cluster("states-differ"),
        ));
        return;
    }

    for name in names {
        warnings.push(Warning::urgent(
            format!(
                "the data of manager {name} differs from the other managers' at log index {index}"
            ),
            repair_hint(name),
            Topic::for_manager("state-differs", name),
        ));
    }
}

/// The managers that have a digest for one log index, grouped by that digest.
struct Comparison<'a> {
    index: u64,
    groups: Vec<Vec<&'a ManagerFacts>>,
}

/// Compares the digests at the latest log index that the most managers have in common.
fn compare_states(managers: &[ManagerFacts]) -> Option<Comparison<'_>> {
    let mut rounds = BTreeMap::<_, BTreeMap<&[u8], Vec<&ManagerFacts>>>::new();
    for manager in managers.iter().filter(|manager| !manager.has_conflict) {
        for StateDigest { index, version, digest } in &manager.digests {
            rounds.entry((*index, version)).or_default().entry(digest).or_default().push(manager);
        }
    }

    let ((index, _), by_digest) =
        rounds.into_iter().max_by_key(|(_, by_digest)| by_digest.values().flatten().count())?;
    Some(Comparison { index, groups: by_digest.into_values().collect() })
}

fn repair_hint(name: &str) -> String {
    format!(
        "{}. Then replace its data: coffer node demote {name}, and coffer node promote {name}",
        save_hint(name)
    )
}

fn rejoin_hint(name: &str) -> String {
    format!(
        "{}. Then run coffer node demote {name} and coffer node rm {name} there, if it lists {name}. Finally, run coffer cluster leave --force on {name}, and join again",
        save_hint(name)
    )
}

fn save_hint(name: &str) -> String {
    format!(
        "first save the data of {name}: there, run coffer backup save --stale -r RECIPIENT FILE. On another manager, recover lost values from that file with coffer backup restore --only NAME"
    )
}
