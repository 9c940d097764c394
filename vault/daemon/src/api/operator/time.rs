//! `Cluster.Time`, which shows the cluster's time, sets it back, or ends a hold.

use std::time::Duration;

use coffer_core::cluster::hold::TimeChange;
use coffer_core::limits::CLOCK_WRONG_NS;
use coffer_core::state::RevivedCredentials;
use coffer_manager::{Manager, RequestContext, TimeError};
use coffer_proto::v1;
use coffer_proto::v1::time_request::Change;
use tonic::Status;

use crate::api::convert::{nanos, timestamp};

pub(super) async fn change(
    manager: &Manager,
    context: RequestContext,
    change: Option<Change>,
) -> Result<(), Status> {
    match change {
        Some(Change::SetBack(confirmed)) => {
            manager.set_time_back(context, timestamp(confirmed)).await?;
        }
        Some(Change::EndHold(true)) => {
            manager.act_for(context, TimeChange::EndHold.into()).await?;
        }
        Some(Change::EndHold(false)) | None => {}
    }
    Ok(())
}

/// Compares the cluster's time with the median of the managers' clocks, and describes any hold.
pub(super) async fn describe(manager: &Manager) -> Result<v1::TimeResponse, Status> {
    let view = manager.read().await?;
    let times = manager.times();
    let median = times.median.ok_or(TimeError::ClocksUnknown)?;

    // If the time is ahead of the clocks, show which credentials setting it back would revive.
    let is_ahead = times.lead_ns().is_some_and(|lead_ns| lead_ns > CLOCK_WRONG_NS);
    let RevivedCredentials { listed, count, shortened_ns } = if is_ahead {
        view.run_blocking(move |state| state.revived_at(times.stamp, median)).await
    } else {
        RevivedCredentials::default()
    };

    let revived = listed.into_iter().map(|(description, until)| v1::RevivedCredential {
        description,
        expires_at: nanos(until),
    });
    let hold = view.state.time_history().hold;

    Ok(v1::TimeResponse {
        now: nanos(times.stamp),
        clocks: nanos(median),
        is_ahead,
        hold_since: hold.map(|hold| nanos(hold.since)),
        hold_left_secs: hold.map_or(0, |hold| Duration::from_nanos(hold.left_ns).as_secs()),
        revived: revived.collect(),
        revived_count: count,
        shortened_secs: Duration::from_nanos(shortened_ns).as_secs(),
    })
}
