//! `secret mv` and `secret cp`: show whose access changes, and then rename or copy a secret.

use std::io::{self, IsTerminal};

use coffer_core::state::Transfer;
use coffer_proto::v1::TransferEffect;

use super::confirm;
use crate::args::transfer::TransferArgs;
use crate::client::Client;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;

pub(crate) async fn run(
    host: &Host,
    transfer: Transfer,
    args: TransferArgs,
) -> Result<(), Failure> {
    let TransferArgs { yes, dry_run, source, target } = args;
    let client = Client::connect(host).await?;
    let plan = client.plan_transfer(transfer, source, target.clone()).await?;
    if plan.gains.is_empty() {
        out::progress("No one gains access.")?;
    }
    for (heading, effects) in [("Gains", &plan.gains), ("Loses", &plan.losses)] {
        for effect in effects {
            out::progress(format!("{heading} {}: {}", effect.verbs.join(", "), subjects(effect)))?;
        }
    }
    if dry_run {
        return Ok(());
    }
    let changes_access = !plan.gains.is_empty() || !plan.losses.is_empty();
    if changes_access && !yes {
        if !io::stdin().is_terminal() {
            return Err(Failure::new("this changes who has access; pass --yes to confirm"));
        }
        if !confirm::is_confirmed(host, "Continue?") {
            return Err(Failure::new("canceled; nothing was changed"));
        }
    }
    client.transfer_secret(transfer, plan.id, target.clone()).await?;
    Ok(out::line(target)?)
}

fn subjects(effect: &TransferEffect) -> String {
    const HINT: &str = "(only admins and auditors can see names)";
    match (effect.subjects.join(", ").as_str(), effect.unnamed) {
        (names, 0) => names.to_owned(),
        ("", 1) => format!("1 identity or group {HINT}"),
        ("", count) => format!("{count} identities or groups {HINT}"),
        (names, count) => format!("{names} and {count} more"),
    }
}
