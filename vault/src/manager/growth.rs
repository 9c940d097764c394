//! Room for what changes add. Those that are under way count, too: many at one time get no further than one after the other.

use parking_lot::Mutex;
use vault_core::command::{Action, Actor};
use vault_core::growth::{Growth, NoRoom};

use super::Manager;

/// What all changes add that this manager has proposed and that have no outcome yet.
#[derive(Default)]
pub(super) struct UnderWay(Mutex<Growth>);

/// Counts one change for as long as it is kept.
pub(super) struct Counted<'a> {
    all: &'a UnderWay,
    own: Growth,
}

impl UnderWay {
    fn change(&self, change: impl FnOnce(Growth) -> Growth) -> Growth {
        let mut all = self.0.lock();
        *all = change(*all);
        *all
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.all.change(|all| all.without(self.own));
    }
}

impl Manager {
    /// Refuses a change for which there is no room.
    pub(super) fn require_budget(
        &self,
        actor: Option<&Actor>,
        action: &Action,
    ) -> Result<Option<Counted<'_>>, NoRoom> {
        self.consensus.with_state(|state| {
            let own = state.growth(action);
            if own == Growth::default() {
                return Ok(None);
            }
            let all = self.under_way.change(|all| all.with(own));
            let counted = Counted { all: &self.under_way, own };
            state.refuse_without_room(actor, (own, all), self.memory_budget)?;
            Ok(Some(counted))
        })
    }
}
