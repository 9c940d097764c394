//! Keeps open cases up to date, starts the rounds that they ask for, and closes them. Runs on the
//! leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::exposure::Case;
use coffer_core::state::{Duplicates, ReportValidity, State};
use coffer_raft::View;

use super::{Controller, Next};
use crate::{CallError, Manager};

/// The interval for asking whether a case needs a check. Expiries do not wake controllers.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A check reads every secret, so it is followed by a pause this many times as long.
const PAUSE_FACTOR: u32 = 9;

/// The controller for cases.
#[derive(Default)]
pub struct Cases {
    /// Teams' cases take turns, so that any number of them delays the others only once.
    last_team_case: u64,
    /// The cases that need no check, by number.
    up_to_date: BTreeMap<u64, ReportValidity>,
    /// The index of the latest change to a secret, as of each case's last check.
    secret_indexes: BTreeMap<u64, Option<u64>>,
}

impl Cases {
    /// Returns the outdated cases to check now. Of those that teams opened, only one gets a turn.
    fn take_due_cases<'a>(&mut self, state: &'a State) -> Vec<&'a Case> {
        let open = state.exposure().open_cases();
        let outdated = open.filter(|case| !self.up_to_date.contains_key(&case.number));
        let (by_teams, mut due): (Vec<_>, Vec<_>) = outdated.partition(|case| case.is_by_team);

        let next_in_turn = by_teams.iter().find(|case| case.number > self.last_team_case);
        if let Some(case) = next_in_turn.or_else(|| by_teams.first()) {
            self.last_team_case = case.number;
            due.push(case);
        }
        due
    }
}

impl Controller for Cases {
    const NAME: &'static str = "cases";
    const RETRY: Duration = POLL_INTERVAL;
    type Watched = bool;
    type Error = CallError;

    fn watched(&self, state: &State) -> bool {
        state.exposure().open_cases().next().is_some()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        let state = &view.state;
        let now = manager.now();
        self.up_to_date.retain(|_, validity| validity.holds(state, now));
        self.secret_indexes.retain(|number, _| state.exposure().cases.contains_key(number));

        let has_open_cases = self.watched(state);
        if !is_leader || !has_open_cases {
            return Ok(Next::Change);
        }

        let mut busy_time = Duration::ZERO;
        for case in self.take_due_cases(state) {
            // Any write may have created a duplicate of an exposed value. Look for one after every
            // write, so that all writes look the same from outside.
            let last_write = state.secrets().iter().map(|secret| secret.meta.version_index).max();
            let is_unchanged = self.secret_indexes.get(&case.number) == Some(&last_write);
            let duplicates = if is_unchanged { Duplicates::Deferred } else { Duplicates::OneEntry };

            let (elapsed, validity) = manager.advance_case(&case.subject, duplicates).await?;
            self.secret_indexes.insert(case.number, last_write);
            self.up_to_date.insert(case.number, validity);
            busy_time += elapsed;
        }
        Ok(Next::After(POLL_INTERVAL.max(busy_time * PAUSE_FACTOR)))
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::access::{
        Binding, CodeDigest, FOREVER, IdentityChange, IdentityName, Names, PolicyChange, Role,
    };
    use coffer_core::exposure::{CaseAction, Subject};
    use coffer_core::id::ObjectId;
    use coffer_core::state::command::Action;
    use coffer_core::time::Timestamp;

    use super::*;
    use crate::testing;

    /// Opens a case about an admin, which stays open until the cluster's keys are replaced.
    async fn open_case(manager: &Manager) {
        let name = IdentityName::parse("boss").unwrap();
        let mut identity = IdentityChange::new(name.clone(), ObjectId::from_entropy([1; 17]));
        identity.invite = Some(CodeDigest([1; 32]));
        let role = Role::Admin;
        let binding = Binding { identity: name.clone(), role, names: Names::all(), until: FOREVER };
        let subject = Subject::Identity(name);
        let open = CaseAction::Open { subject, since: Timestamp::default(), note: String::new() };
        for action in [
            Action::Access(PolicyChange::Identity(Box::new(identity))),
            Action::Access(PolicyChange::Grant(binding)),
            Action::Case(open),
        ] {
            manager.act(action).await.unwrap();
        }
    }

    #[tokio::test]
    async fn unchanged_case_is_not_checked_again() {
        let dir = coffer_testkit::temp_dir();
        let manager = Arc::new(testing::manager(&dir).await);
        open_case(&manager).await;

        // The first check records the items, and the second finds nothing more to do.
        let mut cases = Cases::default();
        for _ in 0..2 {
            cases.step(&manager, &manager.read().await.unwrap(), true).await.unwrap();
        }
        let unchanged = manager.read().await.unwrap();
        assert!(cases.watched(&unchanged.state), "the case should be open");
        manager.rotate_keys(crate::RequestContext::default()).await.unwrap();
        let changed = manager.read().await.unwrap();

        // A check begins with a read, which fails from here on.
        manager.consensus().stop().await;
        cases.step(&manager, &unchanged, true).await.unwrap();
        cases.step(&manager, &changed, true).await.unwrap_err();
    }
}
