//! Warnings about limits that teams can fill, each with the command that frees the space.

use super::{SERVICES_SHOWN, Topic, Warning, truncated_list};
use crate::acme::limits::{ALL_TEAMS_BYTES_MAX, CREATOR_BYTES_MAX};
use crate::catalog::registration::INSTANCES_MAX;
use crate::kv::MOUNTS_MAX;
use crate::limits::{BINDINGS_MAX, IDENTITIES_MAX, NODES_MAX, TASKS_MAX, TOKENS_MAX};
use crate::number::saturate;
use crate::state::State;
use crate::workload::limits::{ALL_TEAMS_RECORD_BYTES_MAX, OWNER_RECORD_BYTES_MAX};

/// It is below 90, because the last tenth of several limits is reserved for root.
const WARN_PERCENT: usize = 80;

/// A limit that is nearly reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FullLimit {
    subject: String,
    percent: usize,
    remedy: String,
}

impl FullLimit {
    fn check(subject: &str, used: usize, max: usize, remedy: &str) -> Option<Self> {
        let percent = used.saturating_mul(100).checked_div(max)?;
        (percent >= WARN_PERCENT).then(|| Self {
            subject: subject.to_owned(),
            percent,
            remedy: remedy.to_owned(),
        })
    }

    /// Checks the largest owner's share, or else the total, of space that is divided among owners.
    fn check_shares<'a>(
        subject: &str,
        usage: impl Iterator<Item = (&'a str, usize)>,
        owner_max: usize,
        total_max: usize,
        remedy: fn(&str) -> String,
    ) -> Option<Self> {
        let usage: Vec<_> = usage.collect();
        let &(owner, used) = usage.iter().max_by_key(|(_, bytes)| bytes)?;
        let total = usage.iter().map(|(_, bytes)| bytes).sum();
        Self::check(&format!("{subject} of {owner}"), used, owner_max, &remedy(owner))
            .or_else(|| Self::check(subject, total, total_max, &remedy(owner)))
    }
}

/// Returns the limits that are nearly reached. Memory and the audit log have their own warnings.
pub fn full_limits(state: &State) -> Vec<FullLimit> {
    let policy = state.policy();
    let now = state.clock();

    let limits = [
        FullLimit::check_shares(
            "certificate records",
            state.workload().records.usage_by_owner(),
            OWNER_RECORD_BYTES_MAX,
            ALL_TEAMS_RECORD_BYTES_MAX,
            |owner| {
                format!("stop their source, then run: coffer cert revoke --requester '{owner}'")
            },
        ),
        FullLimit::check_shares(
            "ACME keys and orders",
            state.acme().usage_by_owner(),
            CREATOR_BYTES_MAX,
            ALL_TEAMS_BYTES_MAX,
            |owner| format!("remove keys of {owner}: coffer cert acme rm ID"),
        ),
        FullLimit::check(
            "tasks",
            saturate::<usize>(state.counted_tasks()),
            saturate::<usize>(TASKS_MAX),
            "find large services with 'coffer service ls', then run: coffer service rm NAME",
        ),
        FullLimit::check(
            "bindings",
            policy.bindings().filter(|binding| now < binding.until).count(),
            BINDINGS_MAX,
            "find unused ones with 'coffer access ls', then run: \
             coffer access revoke IDENTITY ROLE NAMES",
        ),
        FullLimit::check(
            "identities",
            policy.identities().len(),
            IDENTITIES_MAX,
            "find unused ones with 'coffer access ls', then run: coffer access rm NAME",
        ),
        FullLimit::check(
            "registered instances",
            state.registrations().len(),
            INSTANCES_MAX,
            "find their owners with 'coffer audit --changes', then run: coffer access suspend NAME",
        ),
        FullLimit::check(
            "join tokens",
            state.tokens().iter().filter(|token| token.ended_at(now).is_none()).count(),
            TOKENS_MAX,
            "revoke unused ones: coffer cluster join-token revoke ID",
        ),
        FullLimit::check(
            "nodes",
            state.nodes().count(),
            NODES_MAX,
            "find unused ones with 'coffer node ls', then run: coffer node rm NODE",
        ),
        FullLimit::check(
            "mounts with settings",
            state.mounts().len(),
            MOUNTS_MAX,
            "remove unused mounts, with their secrets: bao secrets disable MOUNT",
        ),
    ];

    limits.into_iter().flatten().collect()
}

pub(super) fn warn(limits: &[FullLimit], warnings: &mut Vec<Warning>) {
    for FullLimit { subject, percent, remedy } in limits {
        warnings.push(Warning::advisory(
            format!("{subject} have reached {percent}% of their limit"),
            remedy,
            Topic::for_objects("limit-near", [subject]),
        ));
    }
}

pub(super) fn warn_about_slowed_callers(callers: &[String], warnings: &mut Vec<Warning>) {
    if !callers.is_empty() {
        let list = truncated_list(callers, SERVICES_SHOWN);
        warnings.push(Warning::advisory(
            format!("changes by these callers are slowed down, because they are filling the audit log: {list}"),
            "check 'coffer audit --changes'; then run 'coffer access suspend NAME', or raise --audit-max-bytes on every manager",
            Topic::for_objects("audit-flood", callers),
        ));
    }
}

#[cfg(test)]
impl State {
    /// Returns whether a warning about a limit suggests this command.
    pub(crate) fn suggests(&self, command: &str) -> bool {
        full_limits(self).iter().any(|limit| limit.remedy.contains(command))
    }
}
