//! `coffer exposure rotate`: asks for a case's rounds, and follows them.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use coffer_core::exposure::matches_item;
use coffer_core::limits::CASE_PATIENCE_SECS;
use coffer_core::words::quoted;
use coffer_proto::v1::{CreationKind, ItemState};
use tokio::time::{Instant, sleep};

use super::{NAMES_SHOWN, change_items, fail_if_refused, report, request};
use crate::args::exposure::RotateArgs;
use crate::client::Client;
use crate::client::exposure::{Change, ChangeCaseRequest, Item};
use crate::commands::secret::confirm;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;
use crate::progress::ProgressLine;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of names that fit in the progress line.
const ROUNDS_SHOWN: usize = 3;
const PATIENCE: Duration = Duration::from_secs(CASE_PATIENCE_SECS);

pub(super) async fn run(host: &Host, args: RotateArgs) -> Result<(), Failure> {
    confirm_frozen(host, &args).await?;

    let client = Client::connect(host).await?;
    let change = if args.force { Change::Force } else { Change::Rotate };
    let request = ChangeCaseRequest { items: args.items.clone(), ..request(change, &args.case) };
    let response = change_items(&client, "Replacing", request).await?;

    if !args.detach {
        follow(host, client, &format!("case:{}", response.case), &args).await?;
    }
    fail_if_refused(&response)
}

/// Asks before a rotation that would break frozen services and volumes.
async fn confirm_frozen(host: &Host, args: &RotateArgs) -> Result<(), Failure> {
    let mut items = Client::connect(host).await?.exposure(&args.case, None, false).await?.items;
    items.retain(|item| {
        item.state() == ItemState::Frozen && item.creation_kind() == CreationKind::Workload
    });
    if items.is_empty() {
        return Ok(());
    }

    let text = format!(
        "the rounds do not wait for what is frozen, so the passwords in {} will stop working. To avoid that, first run: coffer exposure adopt {} ITEM",
        report::names(&items, NAMES_SHOWN),
        quoted(&args.case)
    );
    out::notice("warning: ", &text);
    confirm::proceed(host, args.yes, "frozen services and volumes may break")
}

/// Waits until the rounds have ended, and offers to force those that wait.
async fn follow(
    host: &Host,
    mut client: Client,
    case: &str,
    args: &RotateArgs,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut progress = ProgressLine::on_stdout();
    // When each round began to wait or fail, by item name. The time becomes `None` once the problem
    // has been reported.
    let mut stuck_since = BTreeMap::new();

    loop {
        let report = client.exposure(case, None, false).await?;
        let mut rotating: Vec<_> = report.items.iter().filter(|item| item.is_rotating).collect();
        rotating.retain(|item| args.items.iter().any(|pattern| matches_item(pattern, &item.name)));
        if rotating.is_empty() {
            // Erase the progress line before printing the result.
            drop(progress);
            return Ok(report::print_progress(&report)?);
        }

        if started.elapsed() > Duration::from_nanos(args.timeout) {
            let text = "the rounds have not finished, and go on in the background";
            return Err(Failure::new(format_args!("{text}. See: coffer exposure {case}")));
        }

        let names = report::names(rotating.iter().copied(), ROUNDS_SHOWN);
        progress.show(&format!("Waiting for the rounds of {names}"))?;

        // Report one round at a time, because the others may move on during the question.
        if let Some(item) = next_stuck(&rotating, &mut stuck_since, args.force) {
            out::notice(&format!("{}: ", item.name), &item.round_problem);

            // The spinner must not draw over the question.
            drop(progress);
            client = offer_to_force(host, case, item).await?;
            progress = ProgressLine::on_stdout();
        }

        sleep(POLL_INTERVAL).await;
    }
}

/// Asks whether a round that waits for holders should go on without them, and forces it if so.
/// Returns a new connection, since the old one may have closed during the prompt.
async fn offer_to_force(host: &Host, case: &str, item: &Item) -> Result<Client, Failure> {
    let question = "Go on without waiting? Programs with the old version may break.";
    let is_forced =
        item.is_waiting && io::stdin().is_terminal() && confirm::is_confirmed(host, question);

    let client = Client::connect(host).await?;
    if is_forced {
        let items = vec![item.name.clone()];
        let request = ChangeCaseRequest { items, ..request(Change::Force, case) };
        fail_if_refused(&change_items(&client, "Forced", request).await?)?;
    }
    Ok(client)
}

/// Returns a round that has failed or has waited too long, and marks it as reported.
fn next_stuck<'a>(
    rotating: &[&'a Item],
    problems: &mut BTreeMap<String, Option<Instant>>,
    is_forced: bool,
) -> Option<&'a Item> {
    problems.retain(|name, _| {
        rotating.iter().any(|item| item.name == *name && !item.round_problem.is_empty())
    });

    for item in rotating {
        if item.round_problem.is_empty() || (item.is_waiting && is_forced) {
            continue;
        }

        let since = problems.entry(item.name.clone()).or_insert_with(|| Some(Instant::now()));
        if since.take_if(|since| !item.is_waiting || since.elapsed() >= PATIENCE).is_some() {
            return Some(item);
        }
    }
    None
}
