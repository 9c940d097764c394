//! The steps that follow a restore: `coffer backup confirm` and `coffer backup accept`.

use std::io::{self, IsTerminal as _};

use coffer_proto::api;
use coffer_proto::v1::{DormantNode, FinishRestoreRequest};

use crate::client::Client;
use crate::commands::secret::confirm::is_confirmed;
use crate::exit::Failure;
use crate::host::Host;
use crate::out;

/// Lists the dormant nodes, and the warnings that `coffer status` shows until they are dealt with.
pub(super) async fn print_remaining_steps(client: &Client) -> Result<(), Failure> {
    // Without any of its flags, this request changes nothing.
    let request = FinishRestoreRequest::default();
    let nodes = client.call(api::backup::FINISH_RESTORE, request).await?.dormant_nodes;
    if !nodes.is_empty() {
        out::progress("")?;
        print_nodes(&nodes)?;
    }

    out::progress(
        "\nRevocations and suspensions made after the backup are undone. Repeat them: check\n\
         'coffer access ls', 'coffer access token ls' and 'coffer cert ls'.\n\
         Cases opened since then are lost, and 'coffer exposure' counts every value as\n\
         exposed until an admin runs 'coffer exposure accept-gap'.",
    )?;

    out::progress("\nLeft to do ('coffer status' repeats each item until it is done):")?;
    for warning in client.status().await?.warnings {
        out::progress(format_args!("- {}", out::printable(&warning.text)))?;
        out::progress(format_args!("  {}", out::printable(&warning.hint)))?;
    }
    Ok(())
}

fn print_nodes(nodes: &[DormantNode]) -> io::Result<()> {
    out::progress(
        "These nodes are dormant. Any that you removed since the backup are among them:",
    )?;
    for DormantNode { id, hostname, was_manager } in nodes {
        let role = if *was_manager { "former manager; joins as a new node" } else { "worker" };
        out::progress(format_args!("  {id}  {} ({role})", out::printable(hostname)))?;
    }
    Ok(())
}

fn ask(host: &Host, question: &str, yes: bool) -> Result<(), Failure> {
    if yes || (io::stdin().is_terminal() && is_confirmed(host, question)) {
        return Ok(());
    }
    Err(Failure::new("nothing was changed: confirm on a terminal, or pass --yes"))
}

pub(super) async fn confirm(host: &Host, yes: bool) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let request = FinishRestoreRequest::default();
    let mut nodes = client.call(api::backup::FINISH_RESTORE, request).await?.dormant_nodes;
    nodes.retain(|node| !node.was_manager);
    if nodes.is_empty() {
        return Ok(out::line("No worker is waiting to return.")?);
    }
    print_nodes(&nodes)?;
    out::progress("To keep one out, run: coffer node rm NODE")?;
    ask(host, "Let these workers return, with their labels and volumes?", yes)?;
    let request = FinishRestoreRequest { confirm_nodes: true, ..request };
    client.call(api::backup::FINISH_RESTORE, request).await?;

    let tokens = client.join_tokens().await?;
    out::line(
        "\nA worker without its old state directory, as in a move from 0.10, must join\n\
         with the command from: coffer node reenroll NODE",
    )?;
    Ok(out::line(format_args!(
        "\nOn the others, run this. Do not leave first, which would remove their files:\n\n    coffer cluster join --token {} {}\n",
        tokens.worker, tokens.advertise_addr
    ))?)
}

pub(super) async fn accept(host: &Host, yes: bool) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let request = FinishRestoreRequest::default();
    let pending = client.call(api::backup::FINISH_RESTORE, request).await?;
    for file in &pending.newer_files {
        let effect = if file.contains("/* ") {
            "stays until its holders stop"
        } else {
            "gets the backup's version, or is deleted if it has none"
        };
        out::progress(format_args!("{}: {effect}", out::printable(file)))?;
    }
    if pending.dormant_nodes.iter().any(|node| !node.was_manager) {
        out::progress("Some workers have not returned. Their newer files will be replaced too.")?;
    }
    ask(host, "Discard the newer values for good?", yes)?;
    let request = FinishRestoreRequest { accept_versions: true, ..request };
    client.call(api::backup::FINISH_RESTORE, request).await?;
    Ok(out::line("The nodes now switch to the backup's versions.")?)
}
