//! Room for what changes add. Those that are under way count, too: many at one time get no further than one after the other.

use std::collections::BTreeMap;

use coffer_core::access::Names;
use coffer_core::state::command::{Action, Actor};
use coffer_core::state::growth::{Growth, NoRoom};
use parking_lot::Mutex;

use super::Manager;

/// What the changes add that this manager has proposed and that have no outcome yet: all of them
/// under `None`, and again under each prefix that they are charged to.
#[derive(Default)]
pub(super) struct UnderWay(Mutex<BTreeMap<Option<Names>, Growth>>);

/// Counts one change for as long as it is kept.
pub(super) struct Counted<'a> {
    all: &'a UnderWay,
    own: Growth,
    keys: Vec<Option<Names>>,
}

impl UnderWay {
    /// Counts a change, and returns all that is under way then.
    fn count(
        &self,
        own: Growth,
        prefixes: &[Names],
    ) -> (Counted<'_>, BTreeMap<Option<Names>, Growth>) {
        let keys: Vec<_> = prefixes.iter().cloned().map(Some).chain([None]).collect();
        let mut all = self.0.lock();
        for key in &keys {
            let sum = all.entry(key.clone()).or_default();
            *sum = sum.with(own);
        }
        (Counted { all: self, own, keys }, all.clone())
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        for key in self.keys.drain(..) {
            let left = all.remove(&key).unwrap_or_default().without(self.own);
            if left != Growth::default() {
                all.insert(key, left);
            }
        }
    }
}

impl Manager {
    /// Refuses a change for which there is no room.
    pub(super) fn require_budget(
        &self,
        actor: Option<&Actor>,
        action: &Action,
    ) -> Result<Option<Counted<'_>>, NoRoom> {
        // A view, because the share of a large team takes a while to add up.
        let (state, now) = (self.consensus.view().state, self.now());
        let own = state.growth(action);
        if own == Growth::default() {
            return Ok(None);
        }
        let prefixes = state.charged_prefixes(&state.rights(actor, now), action, now);
        let (counted, under_way) = self.under_way.count(own, &prefixes);
        let all = under_way.get(&None).copied().unwrap_or_default();
        state.refuse_without_room(actor, (own, all), self.memory_budget)?;
        let share = Growth::share(self.memory_budget, self.prefix_share);
        let under_way: Vec<_> =
            under_way.into_iter().filter_map(|(names, growth)| Some((names?, growth))).collect();
        for prefix in &prefixes {
            state.refuse_past_share(prefix, own, &under_way, share)?;
        }
        Ok(Some(counted))
    }
}
