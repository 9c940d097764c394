//! Enforces the memory and task budgets. Changes that are still in flight count too, so that
//! concurrent requests cannot together exceed a budget.

use std::collections::BTreeMap;

use coffer_core::access::Names;
use coffer_core::state::command::{Action, Actor};
use coffer_core::state::growth::{CapacityError, Growth};
use parking_lot::Mutex;

use super::Manager;

/// The memory and tasks added by changes that this manager has proposed but that have not been
/// applied yet. The key `None` holds the total, and the other keys hold a subtotal for each name
/// prefix.
#[derive(Default)]
pub(super) struct InFlightGrowth(Mutex<BTreeMap<Option<Names>, Growth>>);

/// A guard that counts one change as in flight until it is dropped.
pub(super) struct GrowthReservation<'a> {
    all: &'a InFlightGrowth,
    own: Growth,
    keys: Vec<Option<Names>>,
}

impl InFlightGrowth {
    /// Counts a change as in flight, and returns its guard and the new totals.
    fn count(
        &self,
        own: Growth,
        prefixes: &[Names],
    ) -> (GrowthReservation<'_>, BTreeMap<Option<Names>, Growth>) {
        let keys: Vec<_> = prefixes.iter().cloned().map(Some).chain([None]).collect();
        let mut all = self.0.lock();
        for key in &keys {
            let sum = all.entry(key.clone()).or_default();
            *sum = sum.with(own);
        }
        (GrowthReservation { all: self, own, keys }, all.clone())
    }
}

impl Drop for GrowthReservation<'_> {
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
    /// Reserves budget for a change, or rejects it if it does not fit.
    pub(super) fn require_budget(
        &self,
        actor: Option<&Actor>,
        action: &Action,
    ) -> Result<Option<GrowthReservation<'_>>, CapacityError> {
        // Use a view instead of locking the state, because adding up a large team's usage can be
        // slow.
        let (state, now) = (self.consensus.view().state, self.now());
        let own = state.growth(action);
        if own == Growth::default() {
            return Ok(None);
        }
        let prefixes = state.charged_prefixes(&state.rights(actor, now), action, now);
        let (counted, under_way) = self.under_way.count(own, &prefixes);
        let all = under_way.get(&None).copied().unwrap_or_default();
        state.check_capacity(actor, own, all, self.memory_budget)?;
        let share = Growth::share(self.memory_budget, self.prefix_share);
        let under_way: Vec<_> =
            under_way.into_iter().filter_map(|(names, growth)| Some((names?, growth))).collect();
        for prefix in &prefixes {
            state.check_prefix_share(prefix, own, &under_way, share)?;
        }
        Ok(Some(counted))
    }
}
