//! Warnings about the cluster's time.

use super::{Topic, Warning, warning};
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

pub(super) fn warn(facts: &TimeFacts, warnings: &mut Vec<Warning>) {
    let offset_ns = facts.median.map_or(0, |median| facts.now.distance(median));
    let is_wrong = offset_ns > CLOCK_WRONG_NS;
    let is_ahead = is_wrong && facts.median < Some(facts.now);

    if is_wrong {
        let offset = format_approximate_duration(offset_ns / 1_000_000_000);
        let (direction, hint) = if is_ahead {
            (
                "ahead of",
                "if the clocks are wrong, correct them. If they are right, run as root on a manager: coffer cluster time --set-back",
            )
        } else {
            (
                "behind",
                "it follows once a majority of the managers' clocks has reached that time; check them with: coffer cluster time",
            )
        };
        warnings.push(warning(
            true,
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
            format!(
                "the hold ends in {remaining}. If the date {:.10} is right, you can end it now, as root on a manager: coffer cluster time --end-hold",
                facts.now.to_second()
            )
        };
        warnings.push(warning(
            false,
            format!("the cluster was off or its time jumped after {since}, so scheduled rotations and deletions by age are on hold"),
            hint,
            Topic::for_cluster("hold"),
        ));
    }
}
