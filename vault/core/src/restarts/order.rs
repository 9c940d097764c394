//! Works out which of a node's containers depend on which, from Compose's labels and from shared
//! networks.

use std::collections::{BTreeMap, BTreeSet};

use super::progress::Progress;

/// Everything that each holder depends on, directly or not, by key. Labels are not trusted, so they
/// may form a cycle. Its members do not wait for each other.
#[derive(Default)]
pub(super) struct Dependencies(BTreeMap<String, BTreeSet<String>>);

type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

impl Dependencies {
    pub(super) fn of(holders: &BTreeMap<String, Progress>) -> Self {
        #[cfg(any(test, feature = "planted"))]
        if crate::planted::on(crate::planted::Bug::DependenciesIgnored) {
            return Self::default();
        }

        // The order matters only during a change.
        if !holders.values().any(|holder| holder.is_active() || holder.awaits_restart()) {
            return Self::default();
        }

        let direct = direct_dependencies(holders);
        let all: Graph<'_> = direct.keys().map(|key| (*key, reachable(&direct, key))).collect();

        let mut dependencies = BTreeMap::new();
        for (key, needed) in &all {
            let outside_cycle = needed
                .iter()
                .filter(|other| all.get(*other).is_none_or(|reverse| !reverse.contains(key)));
            let keys = outside_cycle.map(|other| (*other).to_owned()).collect();
            dependencies.insert((*key).to_owned(), keys);
        }
        Self(dependencies)
    }

    /// Returns the keys of the holders that this one depends on.
    pub(super) fn all_of(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0.get(key).into_iter().flatten().map(String::as_str)
    }
}

fn direct_dependencies(holders: &BTreeMap<String, Progress>) -> Graph<'_> {
    let mut by_service = Graph::new();
    for (key, holder) in holders {
        if let Some(service) = &holder.seen.settings.service {
            by_service.entry(service).or_default().insert(key);
        }
    }

    let mut direct = Graph::new();
    for (key, holder) in holders {
        let settings = &holder.seen.settings;
        let services = settings.depends_on.iter().filter_map(|name| by_service.get(name.as_str()));

        // An image can claim to be any project's service, but cannot choose its volumes.
        let servers = services.flatten().copied().filter(|server| {
            holders.get(*server).is_some_and(|server| server.seen.shares_team_with(&holder.seen))
        });
        let needed = servers.chain(settings.network_owner.as_deref());
        direct.insert(key, needed.collect());
    }
    direct
}

fn reachable<'a>(direct: &Graph<'a>, start: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(key) = pending.pop() {
        pending.extend(direct.get(key).into_iter().flatten().filter(|next| found.insert(**next)));
    }
    found
}
