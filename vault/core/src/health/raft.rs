//! Warnings about the leader, the managers and their roles.

use super::{HealthFacts, ManagerFacts, NO_LEADER, Topic, Warning};
use crate::limits::{CAUGHT_UP_ENTRIES, STUCK_MS};
use crate::node::membership::{Blocker, MembershipView};
use crate::node::peer_set::Exclusion;

/// Adds at most one warning, which says why this manager is cut off from a working majority.
pub(super) fn warn_about_consensus(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    let name = &facts.hostname;

    let is_superseded = matches!(facts.exclusion, Some(Exclusion::Superseded(_)));
    if facts.conflict_index.is_some() && !is_superseded {
        // The conflict has its own warning, which says to save this manager's data first.
        return;
    }

    if let Some([first, second]) = &facts.dispute {
        warnings.push(Warning::urgent(
            format!("the managers at {first} and {second} each report that the other was removed, so this one ignores both"),
            "someone is using a removed manager's disk. Stop or block the machine that you removed, then restart cofferd here",
            Topic::for_manager("managers-disagree", name),
        ));
        return;
    }

    match &facts.exclusion {
        Some(Exclusion::Superseded(addr)) if facts.has_leader => warnings.push(Warning::urgent(
            format!("there are two clusters with this ID: a manager at {addr} continued without this one"),
            "keep one cluster; on each manager of the other, run coffer cluster leave --force, then join again",
            Topic::for_cluster("two-clusters"),
        )),
        Some(Exclusion::Superseded(addr)) => warnings.push(Warning::urgent(
            format!("the other managers continued without this one: {addr} now belongs to a newer cluster"),
            "run coffer cluster leave --force on this node, then rejoin with the command that coffer cluster join-token manager prints on the new cluster",
            Topic::for_manager("manager-superseded", name),
        )),
        None if facts.has_leader && facts.has_failed_read => warnings.push(Warning::urgent(
            "this manager cannot serve reads: it is behind the leader, or the leader lost its majority",
            "use another manager or --stale; if this persists, check this manager's disk and network",
            Topic::for_manager("reads-failing", name),
        )),
        // The remaining warnings explain why there is no leader.
        Some(Exclusion::Removed(_) | Exclusion::OldDisk(_)) | None if facts.has_leader => {}
        Some(Exclusion::OldDisk(addr)) => warnings.push(Warning::urgent(
            format!("this manager has to rejoin: its disk is an old copy, which lacks keys that the manager at {addr} knows"),
            format!("on a working manager, run coffer node demote {name} and coffer node rm {name}; then run coffer cluster leave --force on this node, and join again"),
            Topic::for_manager("manager-outdated", name),
        )),
        Some(Exclusion::Removed(addr)) => warnings.push(Warning::urgent(
            format!("this manager was removed from the cluster, according to the manager at {addr}"),
            "confirm this with coffer node ls on a working manager; then run coffer cluster leave --force on this node, and join again",
            Topic::for_manager("manager-removed", name),
        )),
        None => warnings.push(Warning::urgent(
            format!(
                "there is no leader{}: changes fail, and so do reads without --stale",
                describe_missing_managers(&facts.missing)
            ),
            format!(
                "{}start managers until more than half of them are running. If their addresses have changed, use --advertise-addr and --manager-addr. If they are lost for good, run: coffer cluster init --force-new-cluster",
                unlock_hint(facts, "each manager that restarted")
            ),
            Topic::for_manager(NO_LEADER, name),
        )),
    }
}

/// Describes the unreachable managers that are needed to elect a leader.
fn describe_missing_managers(hostnames: &[String]) -> String {
    match hostnames {
        [] => String::new(),
        [hostname] => format!(", and {hostname} is unreachable"),
        hostnames => format!(", and {} are unreachable", hostnames.join(", ")),
    }
}

/// Warns about managers that are down or behind, and about the managers as a group.
pub(super) fn warn_about_managers(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    // Election timeouts can differ, so judge every manager's silence by the longest one.
    let longest_timeout =
        facts.managers.iter().filter_map(|manager| manager.election_timeout).max();

    for manager in &facts.managers {
        // Managers with different data have their own warnings. Demoting one at once would erase
        // its data.
        if manager.has_conflict || manager.has_other_history {
            continue;
        }

        let name = &manager.hostname;
        let lag = manager.matched.map_or(0, |matched| facts.last_index.saturating_sub(matched));
        if manager.is_down(longest_timeout.unwrap_or_default()) {
            // Use the node ID in the hint, because a machine that was wiped and then rejoined
            // appears twice under the same hostname.
            let id = manager.node.map_or_else(|| name.clone(), |id| id.to_string());
            warnings.push(Warning::urgent(
                format!("manager {name} is unreachable"),
                format!(
                    "{}check cofferd on {name}; if it is gone for good: coffer node demote {id}, then coffer node rm {id}",
                    unlock_hint(facts, name)
                ),
                Topic::for_manager("manager-unreachable", name),
            ));
        } else if manager.is_voter && manager.stuck_ms.is_some_and(|ms| ms >= STUCK_MS) {
            warnings.push(Warning::urgent(
                format!("manager {name} responds, but is not catching up with the leader"),
                format!("check the cofferd log on {name} and on the leader, and the disk and network of both"),
                Topic::for_manager("manager-stuck", name),
            ));
        } else if lag > CAUGHT_UP_ENTRIES {
            warnings.push(Warning::advisory(
                format!("manager {name} is {lag} entries behind"),
                format!("wait for it to catch up; if this persists, check the disk and network on {name}"),
                Topic::for_manager("manager-behind", name),
            ));
        }
    }

    if facts.managers.iter().filter(|manager| manager.is_voter).count() == 2 {
        warnings.push(Warning::advisory(
            "two managers are no safer than one: if either is lost, the cluster cannot accept changes",
            "add a third manager: coffer cluster join-token manager",
            Topic::for_cluster("two-managers"),
        ));
    }

    if facts.is_rotating {
        warnings.push(Warning::advisory(
            "values are being re-encrypted under a new data key",
            "no action is needed",
            Topic::for_cluster("re-encrypting"),
        ));
    }
}

pub(super) fn warn_about_election_timeouts(managers: &[ManagerFacts], warnings: &mut Vec<Warning>) {
    let timeouts: Vec<_> = managers
        .iter()
        .filter_map(|manager| Some((manager.election_timeout?, &manager.hostname)))
        .collect();
    if timeouts.array_windows().all(|[(first, _), (second, _)]| first == second) {
        return;
    }

    let list: Vec<_> =
        timeouts.iter().map(|(timeout, name)| format!("{timeout} on {name}")).collect();
    warnings.push(Warning::advisory(
        format!("the managers have different election timeouts: {}", list.join(", ")),
        "give every manager the same --election-timeout, and restart them one at a time",
        Topic::for_cluster("election-timeouts"),
    ));
}

/// Warns about changes of role or key that are waiting for a manager.
pub(super) fn warn_about_membership(membership_view: &MembershipView, warnings: &mut Vec<Warning>) {
    for record in &membership_view.records {
        let name = &record.name;
        let id = record.id;

        if let Some(blocker) = membership_view.role_blocker(record) {
            let (change, undo) = match record.raft_peer.demotion {
                Some(_) => ("demotion", "promote"),
                None => ("promotion", "demote"),
            };
            warnings.push(Warning::advisory(
                format!("the {change} of {name} has not finished: {blocker}"),
                format!("it will continue automatically; to cancel it: coffer node {undo} {id}"),
                Topic::for_manager("role-change", name),
            ));
        }

        if let Some(blocker @ Blocker::Voters(_)) = membership_view.key_blocker(record) {
            warnings.push(Warning::advisory(
                format!("manager {name} still uses its old peer key: {blocker}"),
                "until the key is replaced, an old copy of its disk can impersonate that manager",
                Topic::for_manager("old-peer-key", name),
            ));
        }

        if membership_view.has_missed_removal(record) {
            warnings.push(Warning::advisory(
                format!("manager {name} has not seen the removal of another manager yet"),
                format!("start {name} while the other managers are running, or demote it"),
                Topic::for_manager("removal-unseen", name),
            ));
        }
    }
}

/// Returns a hint to unlock the managers, or an empty string if autolock is off. The hint is needed
/// because a locked manager appears to be down.
fn unlock_hint(facts: &HealthFacts, managers: &str) -> String {
    if facts.has_autolock {
        format!("{managers} may be locked: run coffer cluster unlock there. Otherwise ")
    } else {
        String::new()
    }
}

pub(super) fn warn_about_unlock_key(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    if facts.is_unlock_key_pending {
        warnings.push(Warning::advisory(
            "a new unlock key is pending: the command that created it did not finish",
            "run coffer cluster unlock-key, which shows the key and activates it, and store the key",
            Topic::for_cluster("unlock-key-pending"),
        ));
    }
}
