//! `coffer cluster time`: shows the cluster's time, sets it back, or ends a hold.

use std::io::{self, IsTerminal};
use std::time::Duration;

use coffer_core::number::saturate;
use coffer_core::time::{Timestamp, format_approximate_duration};
use coffer_proto::api;
use coffer_proto::v1::time_request::Change;
use coffer_proto::v1::{TimeRequest, TimeResponse};
use serde_json::json;

use super::secret::confirm::is_confirmed;
use crate::args::TimeArgs;
use crate::client::Client;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;

/// An error from setting the time back.
#[derive(Debug, thiserror::Error)]
enum SetBackError {
    #[error("setting the time back needs confirmation: run this in a terminal, or pass --yes")]
    ConfirmationRequired,
    #[error("canceled: the cluster's time was not changed")]
    Canceled,
}

/// Shows the cluster's time, or sets it back with `--set-back`. `--end-hold` ends the hold, during
/// which nothing that has expired is deleted.
pub(crate) async fn run(host: &Host, args: TimeArgs) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    // A request without a change only reads the time.
    let time = client.call(api::cluster::TIME, TimeRequest { change: None }).await?;

    if args.set_back {
        return set_back(host, &client, &time, args.yes).await;
    }

    if args.end_hold {
        if time.hold_since.is_none() {
            return Ok(out::line("There is no hold.")?);
        }
        let change = Some(Change::EndHold(true));
        client.call(api::cluster::TIME, TimeRequest { change }).await?;
        return Ok(out::line("The hold has ended. Whatever has expired can now be deleted.")?);
    }

    if args.format.is_json() {
        return Ok(out::line(time_to_json(&time))?);
    }
    out::line(summary(&time))?;
    if time.is_ahead {
        out::line(format_args!("\n{}", effects(&time)))?;
    }
    Ok(())
}

async fn set_back(
    host: &Host,
    client: &Client,
    time: &TimeResponse,
    yes: bool,
) -> Result<(), Failure> {
    if !time.is_ahead {
        return Ok(out::line("The cluster's time is not ahead of the managers' clocks.")?);
    }

    out::progress(format_args!("{}\n{}", summary(time), effects(time)))?;
    if !yes && !io::stdin().is_terminal() {
        return Err(SetBackError::ConfirmationRequired.into());
    }
    let question = format!("Set the cluster's time back to {}?", date(time.clocks));
    if !yes && !is_confirmed(host, &question) {
        return Err(SetBackError::Canceled.into());
    }

    let change = Some(Change::SetBack(time.clocks));
    let time = client.call(api::cluster::TIME, TimeRequest { change }).await?;
    Ok(out::line(format_args!("The cluster's time is now {}.", date(time.now)))?)
}

fn summary(time: &TimeResponse) -> String {
    let lead = if time.is_ahead {
        let lead_secs = Duration::from_nanos(time.now.abs_diff(time.clocks)).as_secs();
        format!(", {} ahead of the clocks", format_approximate_duration(lead_secs))
    } else {
        String::new()
    };
    let hold = match time.hold_since {
        None => "none".to_owned(),
        Some(since) if time.is_ahead => format!("since {}, until the time is right", date(since)),
        Some(since) => {
            let left = format_approximate_duration(time.hold_left_secs);
            format!("since {}, for another {left}", date(since))
        }
    };
    format!("Cluster  {}{lead}\nClocks   {}\nHold     {hold}", date(time.now), date(time.clocks))
}

fn effects(time: &TimeResponse) -> String {
    if time.shortened_secs == 0 {
        return describe_revived_credentials(time);
    }
    format!(
        "{}\nEvery token, session and temporary role will expire {} before its current date, and some may stop\nworking. If the clocks are wrong rather than the cluster, correct them instead.",
        describe_revived_credentials(time),
        format_approximate_duration(time.shortened_secs)
    )
}

fn describe_revived_credentials(time: &TimeResponse) -> String {
    if time.revived_count == 0 {
        return "No expired credential will work again if the time is set back.".to_owned();
    }
    let mut lines = vec!["These will work again if the time is set back:".to_owned()];
    lines.extend(time.revived.iter().map(|credential| {
        let description = out::printable(&credential.description);
        format!("  {description}, until {}", date(credential.expires_at))
    }));
    let listed = saturate::<u64>(time.revived.len());
    if time.revived_count > listed {
        lines.push(format!("  and {} more", time.revived_count - listed));
    }
    lines.join("\n")
}

fn time_to_json(time: &TimeResponse) -> serde_json::Value {
    let revived = time.revived.iter().map(|credential| {
        json!({ "Description": credential.description, "ExpiresAt": date(credential.expires_at) })
    });
    json!({
        "ClusterTime": date(time.now), "Clocks": date(time.clocks), "IsAhead": time.is_ahead,
        "HoldSince": time.hold_since.map(date), "HoldLeftSecs": time.hold_left_secs,
        "Revived": revived.collect::<Vec<_>>(), "RevivedCount": time.revived_count,
        "ShortenedSecs": time.shortened_secs,
    })
}

fn date(nanos: i64) -> String {
    Timestamp::from_nanos(nanos.unsigned_abs()).to_second()
}
