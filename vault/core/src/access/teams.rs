//! Decides which team's quotas a name counts against.
//!
//! Teams follow from the bindings, but only an admin over `*` may change what a team is. A team is
//! therefore pinned when its lead changes a binding, and stays whole without the lead's own
//! binding.

use std::collections::BTreeSet;

use super::{AccessRefusal, Author, Binding, Kind, Names, Policy, PolicyChange, Role, Verb};
use crate::limits::{TEAM_BINDINGS_MAX, TEAM_IDENTITY_BINDINGS_MAX};
use crate::time::Timestamp;

impl Policy {
    pub fn pinned_teams(&self) -> impl Iterator<Item = &Names> {
        self.pinned_teams.iter()
    }

    pub fn pin_team(&mut self, team: Names) {
        self.pinned_teams.insert(team);
    }

    /// Returns the broadest pattern, other than `*`, that covers a name or prefix.
    ///
    /// Teams often share a mount, and one tool with permissions over all of it must not merge their
    /// quotas. A path therefore belongs to the broadest pattern that has a lead, who could
    /// subdivide it, or else to the narrowest one that has a writer.
    pub(crate) fn team_of(&self, name: &str) -> Option<&Names> {
        let narrowest_with_writer = || {
            // Every role that writes secrets also writes configs.
            let writers =
                self.bindings().filter(|binding| binding.allows(Verb::Write, Kind::Config, name));
            let paths = writers.map(|binding| &binding.names).filter(|names| names.is_path());
            paths.max_by_key(|names| names.prefix().len())
        };
        let path_team =
            name.contains('/').then(|| self.lead_pattern(name).or_else(narrowest_with_writer));
        path_team.flatten().or_else(|| self.broadest_pattern(name, |_| true))
    }

    /// Returns the team of a name if it has a lead. The lead can give the name to any number of
    /// identities, so their personal quotas must also count against the team's.
    pub(crate) fn team_with_lead(&self, name: &str) -> Option<&Names> {
        self.lead_pattern(name).and_then(|_| self.team_of(name))
    }

    fn lead_pattern(&self, name: &str) -> Option<&Names> {
        self.broadest_pattern(name, |binding| binding.role == Role::Admin)
    }

    fn broadest_pattern(&self, name: &str, counts: fn(&&Binding) -> bool) -> Option<&Names> {
        let patterns = self.bindings().filter(counts).map(|binding| &binding.names);
        patterns
            .chain(&self.pinned_teams)
            .filter(|names| !names.is_all() && names.covers(name))
            .min_by_key(|names| names.prefix().len())
    }

    pub(crate) fn pinned_team_of(&self, names: &Names) -> Option<&Names> {
        self.pinned_teams()
            .filter(|team| team.covers(names.as_str()))
            .min_by_key(|team| team.prefix().len())
    }

    /// Rejects a team lead's change if it takes the team beyond its share of the bindings. `self`
    /// is the policy after the change.
    pub(crate) fn require_team_share(
        &self,
        change: &PolicyChange,
        now: Timestamp,
    ) -> Result<(), AccessRefusal> {
        let steps = if let PolicyChange::Apply(batch) = change {
            &batch.steps
        } else {
            std::slice::from_ref(change)
        };

        let mut checked_teams = BTreeSet::new();
        for step in steps {
            let PolicyChange::Grant(granted) = step else { continue };
            let Some(team) = self.pinned_team_of(&granted.names) else { continue };

            // `require_capacity` asks whether there is room for one more, so count the team's
            // unexpired bindings without the one that was just granted.
            let is_other = |binding: &&Binding| {
                now < binding.until && team.covers(binding.names.as_str()) && *binding != granted
            };
            let held = self.bindings_of(granted.identity.as_str()).iter().filter(is_other).count();
            let noun = "bindings per team for one identity or group";
            AccessRefusal::require_capacity(held, TEAM_IDENTITY_BINDINGS_MAX, noun)?;

            // This scans all bindings, so do it only once for each team in a batch.
            if checked_teams.insert(team) {
                let total = self.bindings().filter(is_other).count();
                AccessRefusal::require_capacity(total, TEAM_BINDINGS_MAX, "bindings per team")?;
            }
        }

        Ok(())
    }

    /// Pins or unpins teams after a binding over `names` was granted or revoked.
    pub(super) fn update_teams(&mut self, before: &Self, names: &Names, author: Option<&Author>) {
        let is_lead = |author: &Author| !author.is_cluster_admin;
        if author.is_some_and(is_lead) {
            // Finding the pattern scans all bindings, which is too slow for each step of a batch.
            if self.pinned_team_of(names).is_none() {
                self.pinned_teams.extend(before.lead_pattern(names.as_str()).cloned());
            }
            return;
        }
        for team in before.pinned_teams().filter(|team| team.covers(names.as_str())) {
            let is_by_lead = |binding: &Binding| {
                team.covers(binding.names.as_str())
                    && self.author_of(&binding.identity, &binding.into()).is_some_and(is_lead)
            };
            if !self.bindings().any(is_by_lead) {
                self.pinned_teams.remove(team);
            }
        }
    }
}
