//! Warnings about the cluster's time.

use super::{Topic, Warning, format_day};
use crate::cluster::hold::Hold;
use crate::limits::CLOCK_WRONG_NS;
use crate::time::{Timestamp, format_approximate_duration};

/// Facts about the cluster's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeFacts {
    pub now: Timestamp,
    /// The median of the voters' clocks, if a majority of them is known.
    pub median: Option<Timestamp>,
    pub hold: Option<Hold>,
}

/// Warns if the cluster's time disagrees with the managers' clocks, or if it is on hold.
pub(super) fn warn(facts: &TimeFacts, warnings: &mut Vec<Warning>) {
    let offset_ns = facts.median.map_or(0, |median| facts.now.distance(median));
    let is_wrong = offset_ns > CLOCK_WRONG_NS;
    let is_ahead = is_wrong && facts.median.is_some_and(|median| median < facts.now);

    if is_wrong {
        let offset = format_approximate_duration(offset_ns / 1_000_000_000);
        let direction = if is_ahead { "ahead of" } else { "behind" };
        let hint = if is_ahead {
            "if the clocks are wrong, correct them. If they are right, run as root on a manager: coffer cluster time --set-back"
        } else {
            "it follows once a majority of the managers' clocks has reached that time; check them with: coffer cluster time"
        };
        warnings.push(Warning::urgent(
            format!("the cluster's time is {offset} {direction} the managers' clocks"),
            hint,
            Topic::for_cluster("cluster-time"),
        ));
    }

    if let Some(hold) = facts.hold {
        let since = hold.since.to_second();
        let hint = if is_ahead {
            "the hold lasts while the cluster's time is ahead; see: coffer cluster time".to_owned()
        } else {
            let remaining = format_approximate_duration(hold.left_ns / 1_000_000_000);
            let today = format_day(facts.now.secs());
            format!(
                "the hold ends in {remaining}. If the date {today} is right, you can end it now, as root on a manager: coffer cluster time --end-hold"
            )
        };
        warnings.push(Warning::advisory(
            format!("the cluster was off or its time jumped after {since}, so scheduled rotations and deletions by age are on hold"),
            hint,
            Topic::for_cluster("hold"),
        ));
    }
}
