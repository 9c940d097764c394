//! Enforces the memory and task budgets. Changes that are still in flight count too, so that
//! concurrent requests cannot together exceed a budget.

use std::collections::BTreeMap;

use coffer_core::access::{Caller, IdentityName, Names, Verb};
use coffer_core::cluster::stamp::Times;
use coffer_core::secret::trash::{TRASH_BATCH_MAX, TrashChange, TrashStep};
use coffer_core::state::State;
use coffer_core::state::command::growth::{CapacityError, Growth};
use coffer_core::state::command::{Action, Actor, Command, SecretAction};
use parking_lot::Mutex;

use super::{CallError, Manager};

/// The maximum number of purges for one change. Concurrent changes may take the freed memory.
const PURGE_ATTEMPTS: usize = 32;

/// An exceeded limit, and the name prefix that it applies to, if any.
struct Shortage {
    error: CapacityError,
    prefix: Option<Names>,
}

/// The memory and tasks added by changes that this manager has proposed but that have not been
/// applied yet. The key `None` holds the total, and the other keys hold a subtotal for each name
/// prefix.
#[derive(Default)]
pub(super) struct InFlightGrowth(Mutex<BTreeMap<Option<Names>, Growth>>);

/// A guard that counts one change as in flight until it is dropped.
pub(super) struct GrowthReservation<'a> {
    in_flight: &'a InFlightGrowth,
    growth: Growth,
    keys: Vec<Option<Names>>,
}

impl InFlightGrowth {
    /// Counts a change as in flight, and returns its guard and the new totals.
    fn count(
        &self,
        growth: Growth,
        prefixes: &[Names],
    ) -> (GrowthReservation<'_>, BTreeMap<Option<Names>, Growth>) {
        let keys: Vec<_> = prefixes.iter().cloned().map(Some).chain([None]).collect();
        let mut totals = self.0.lock();
        for key in &keys {
            let sum = totals.entry(key.clone()).or_default();
            *sum = sum.with(growth);
        }
        (GrowthReservation { in_flight: self, growth, keys }, totals.clone())
    }
}

impl Drop for GrowthReservation<'_> {
    fn drop(&mut self) {
        let mut totals = self.in_flight.0.lock();
        for key in self.keys.drain(..) {
            let remaining = totals.remove(&key).unwrap_or_default().saturating_sub(self.growth);
            if remaining != Growth::default() {
                totals.insert(key, remaining);
            }
        }
    }
}

impl Manager {
    /// Reserves budget for a change, or rejects it if it does not fit even after the same team's
    /// deleted secrets are purged.
    pub(super) async fn require_budget(
        &self,
        actor: Option<&Actor>,
        action: &Action,
    ) -> Result<Option<GrowthReservation<'_>>, CallError> {
        let mut purges = 0;
        loop {
            // Use a view instead of locking the state, because adding up a large team's usage can
            // be slow.
            let purging = {
                let state = self.consensus.view().state;
                match self.reserve(&state, actor, action) {
                    Ok(reservation) => return Ok(reservation),
                    Err(shortage) if purges == PURGE_ATTEMPTS => return Err(shortage.error.into()),
                    Err(shortage) => Box::pin(self.make_room(state, actor, action, shortage)),
                }
            };
            purging.await?;
            purges += 1;
        }
    }

    /// Purges deleted secrets to free enough memory, or returns the shortage if that is not
    /// possible.
    async fn make_room(
        &self,
        state: State,
        actor: Option<&Actor>,
        action: &Action,
        Shortage { error, prefix }: Shortage,
    ) -> Result<(), CallError> {
        let Times { era, stamp, now, .. } = self.times();
        let index = state.index();

        // Purge only within one team: the one that is over its share, or else the one written to.
        let name_in_team = prefix.map(|prefix| prefix.as_str().into()).or_else(|| {
            let mut needs = state.required_permissions(action, now).into_iter();
            Some(needs.find(|need| need.verb == Verb::Write && need.kind.has_names())?.name)
        });
        let ids = name_in_team.map_or_default(|name| state.plan_purge(&name, error));
        if ids.is_empty() {
            return Err(error.into());
        }

        // The purge records whose write it made room for.
        let permissions = state.permissions(actor, now);
        let writer = permissions.names().next().and_then(|name| IdentityName::parse(name).ok());
        drop(state);

        for batch in ids.chunks(TRASH_BATCH_MAX) {
            let step = TrashStep::MakeRoom(writer.clone());
            let change = TrashChange { ids: batch.to_vec(), seen: index, step };
            let action = Action::Secret(SecretAction::Trash(change));
            let command = Command { at: stamp, era, request: None, actor: None, action };
            // Ignore the outcome, because a refusal only means that a concurrent change has purged
            // these secrets.
            self.consensus.propose(command).await?;
        }

        self.catch_up().await.map(drop)
    }

    /// Counts a change as in flight, and checks it against the budgets. Returns `None` for a change
    /// that adds nothing.
    fn reserve(
        &self,
        state: &State,
        actor: Option<&Actor>,
        action: &Action,
    ) -> Result<Option<GrowthReservation<'_>>, Shortage> {
        let now = self.now();
        let growth = state.growth(action);
        if growth == Growth::default() {
            return Ok(None);
        }

        // Count first and check afterward, so that concurrent changes cannot miss each other.
        let prefixes = state.charged_prefixes(&state.permissions(actor, now), action, now);
        let (reservation, in_flight) = self.in_flight.count(growth, &prefixes);
        // The key `None` holds the total over all prefixes.
        let total = in_flight.get(&None).copied().unwrap_or_default();

        // A rotation that root scheduled may use root's reserve. Its schedule has no author.
        let root = Actor { caller: Some(Caller::Root), ..Actor::CLUSTER };
        let is_root_scheduled = state.round_of(action).is_some_and(|(_, author)| author.is_none());
        let payer = if is_root_scheduled { Some(&root) } else { actor };
        let checked = state.check_capacity(payer, growth, total, self.memory_budget);
        checked.map_err(|error| Shortage { error, prefix: None })?;

        let share = Growth::share(self.memory_budget, self.prefix_share);
        let by_prefix: Vec<_> =
            in_flight.into_iter().filter_map(|(names, growth)| Some((names?, growth))).collect();
        for prefix in &prefixes {
            let checked = state.check_prefix_share(prefix, growth, &by_prefix, share);
            checked.map_err(|error| Shortage { error, prefix: Some(prefix.clone()) })?;
        }

        Ok(Some(reservation))
    }
}
