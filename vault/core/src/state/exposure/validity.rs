//! Decides for how long a case's report stays the same, so that the leader need not repeat it.

use crate::access::FOREVER;
use crate::exposure::Subject;
use crate::limits::CASE_PATIENCE_SECS;
use crate::state::State;
use crate::time::Timestamp;

/// The conditions under which a report, and the steps that follow from it, stay the same.
#[derive(Clone, Copy, Debug)]
pub struct ReportValidity {
    change_index: u64,
    /// The next moment at which something expires.
    until: Timestamp,
    /// The same for the state's clock, which only a log entry advances, but any entry does.
    until_clock: Timestamp,
}

impl ReportValidity {
    /// Returns whether the report would still be the same.
    pub fn holds(&self, state: &State, now: Timestamp) -> bool {
        self.change_index == state.change_index
            && now < self.until
            && state.clock < self.until_clock
    }
}

impl State {
    /// Returns the validity of a report that is made at `now`. Every date that `exposure_report` or
    /// `case_steps` compares with the time must be listed here.
    pub fn report_validity(&self, subject: &Subject, now: Timestamp) -> ReportValidity {
        let mut dates: Vec<_> = self.exposure.links.open.values().map(|span| span.until).collect();
        let until_clock = first_after(&dates, self.clock);

        for name in self.names_of(subject) {
            dates.extend(self.policy.identity(name.as_str()).map(|identity| identity.until));
        }
        dates.extend(self.tokens.iter().filter_map(|token| token.expires_at));
        for (holder, delegation, _) in self.policy.authors() {
            dates.extend(self.policy.delegation_expiry(holder, delegation));
        }
        for record in self.workload.records.after(None) {
            // A certificate is still valid during its last second.
            dates.push(Timestamp::from_secs(record.expiry_secs.saturating_add(1)));
        }
        for rotation in self.scheduled_secrets().filter_map(|secret| secret.rotation()) {
            dates.push(rotation.step_at.plus_secs(CASE_PATIENCE_SECS));
        }

        let until = first_after(&dates, now);
        ReportValidity { change_index: self.change_index, until, until_clock }
    }
}

fn first_after(dates: &[Timestamp], time: Timestamp) -> Timestamp {
    dates.iter().copied().filter(|date| *date > time).min().unwrap_or(FOREVER)
}
