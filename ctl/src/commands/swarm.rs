//! `coffer swarm`: the first manager, and the tokens that others would join with.

use std::io::{IsTerminal, Read};

use coffer_proto::v1::{Availability, InitResponse, ManagerAsked, NodeRole, RemainsFound};
use serde_json::json;

use crate::args::{ExternalCa, JoinArgs, JsonArgs, SwarmSettingsArgs, UpdateSwarmArgs};
use crate::client::{Client, StatusResponse};
use crate::commands::versioned::confirm;
use crate::commands::{lock, role_progress, root};
use crate::exit::Failure;
use crate::host::Host;
use crate::{clock, human, out};

/// What stands above the reason.
const SWARM_WITHOUT_EXTERNAL: &str = "This node is a manager of a new swarm, whose managers sign by a root of their own. \
    Change that once the external CA signs: coffer swarm ca --rotate --ca-cert FILE --external-ca SPEC";
/// What a new cluster's founder is told below Swarm's own text.
const FIRST_PERSON: &str = "\nTo let a person in from another machine, run \"coffer access invite NAME --role admin --names '*'\".\n\
    That needs a manager with --api-addr: see 'coffer access --help'.";
/// A token has 85 characters.
const TOKEN_BYTES_MAX: u64 = 1_024;

/// Why a swarm command is refused before the daemon is asked.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SwarmError {
    #[error("unknown role {0}")]
    UnknownRole(String),
    #[error("a token is needed: take the command that 'coffer swarm join-token manager' shows")]
    NoToken,
    #[error("the token on standard input is longer than any token")]
    LongToken,
    #[error(
        "forcing a new cluster asks first, and standard input is not a terminal; give -y (--yes) if it is meant"
    )]
    NobodyToAsk,
    #[error("nothing is to be changed: see coffer swarm update --help")]
    NoChange,
    #[error("invalid availability {0}: active, pause and drain are known")]
    Availability(String),
    #[error(
        "Timeout was reached before node joined. The attempt to join the swarm will continue in the \
         background. Use the \"coffer status\" command to see the current swarm status of your node."
    )]
    StillJoining,
    #[error("{0}")]
    Withheld(String),
}

/// Makes this node the first manager of a cluster.
pub(crate) async fn init(
    host: &Host,
    advertise_addr: String,
    autolock: bool,
    volumes: bool,
    settings: &SwarmSettingsArgs,
    external: Vec<ExternalCa>,
) -> Result<(), Failure> {
    let brought = root::external_root(&external)?;
    let client = Client::connect(host).await?;
    let (mut made, unlock_key) = client.init(advertise_addr, autolock, volumes, settings).await?;
    if let Some(wanted) = brought {
        // It is founded under a root of its own: the external CA is asked by a node of the swarm.
        if let Err(error) = root::change_to(&client, wanted).await {
            out::error_line(SWARM_WITHOUT_EXTERNAL);
            // The swarm exists, and its disk is already locked.
            if let Some(key) = &unlock_key {
                lock::print_and_activate(&client, "", key).await?;
            }
            return Err(error);
        }
        made.worker_token = client.join_tokens().await?.worker;
    }
    out::progress(init_text(&made))?;
    out::progress(FIRST_PERSON)?;
    match &unlock_key {
        Some(key) => lock::print_and_activate(&client, "\n", key).await,
        None => Ok(()),
    }
}

/// Makes a cluster of what this manager holds, after showing what that is.
pub(crate) async fn force_new_cluster(host: &Host, is_sure: bool) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut status = client.status().await?;
    if status.locked {
        // What it holds cannot be read without the key. Unlocking waits for no other manager.
        lock::open(&client).await?;
        status = client.status().await?;
    }
    out::progress("Asking the other managers ...")?;
    // Refused if they went on without this one.
    let remains = client.ask_before_force().await?;
    out::progress(remains_text(&status, &remains, clock::now_ns()))?;
    if !is_sure {
        if !std::io::stdin().is_terminal() {
            return Err(SwarmError::NobodyToAsk.into());
        }
        confirm::ask(host, "Go on?")?;
    }
    let made = client.force_new_cluster().await?;
    Ok(out::line(init_text(&made))?)
}

fn remains_text(status: &StatusResponse, remains: &RemainsFound, now_ns: i64) -> String {
    let others: Vec<_> = remains.asked.iter().map(asked_text).collect();
    format!(
        "This manager holds cluster {} up to entry {} of term {}, changed last {}: {}.\n\
         What other managers acknowledged after that is lost. These are fenced off for ever, and join \
         again as new nodes:\n{}",
        status.cluster_id,
        remains.last_index,
        remains.term,
        human::age(now_ns, remains.at),
        human::holdings([status.secrets, status.configs, status.services, status.nodes]),
        if others.is_empty() { "  none".to_owned() } else { others.join("\n") }
    )
}

fn asked_text(one: &ManagerAsked) -> String {
    let answer = match one {
        ManagerAsked { answers: false, .. } => "does not answer",
        ManagerAsked { is_stranger: true, .. } => {
            "a manager answers there with an unknown key, and has no leader either"
        }
        ManagerAsked { .. } => "answers, and has no leader either",
    };
    let name = if one.hostname.is_empty() { &one.node_id } else { &one.hostname };
    format!("  {name}  {}  {answer}", one.addr)
}

fn init_text(made: &InitResponse) -> String {
    format!(
        "Swarm initialized: current node ({}) is now a manager.\n\n{}\n\
         To add a manager to this swarm, run 'coffer swarm join-token manager' and follow the instructions.",
        made.node_id,
        join_text(NodeRole::Worker, &made.worker_token, &made.advertise_addr)
    )
}

pub(crate) fn parse_role(word: &str) -> Result<NodeRole, SwarmError> {
    NodeRole::from_word(word).ok_or_else(|| SwarmError::UnknownRole(word.to_owned()))
}

pub(crate) fn join_text(role: NodeRole, token: &str, address: &str) -> String {
    let role = role.word();
    format!(
        "To add a {role} to this swarm, run the following command:\n\n    \
         coffer swarm join --token {token} {address}\n"
    )
}

/// Makes this node one of a cluster's.
pub(crate) async fn join(host: &Host, args: JoinArgs) -> Result<(), Failure> {
    let availability = Availability::from_word(&args.availability)
        .ok_or(SwarmError::Availability(args.availability))?;
    let token = match args.token.as_str() {
        "" => return Err(SwarmError::NoToken.into()),
        "-" => typed_token()?,
        token => token.to_owned(),
    };
    let client = Client::connect(host).await?;
    let joining = client.join(args.remote, token, args.advertise_addr, availability, args.volumes);
    let joined = role_progress::show(host, "self", joining).await?;
    if !joined.done {
        return Err(SwarmError::StillJoining.into());
    }
    Ok(out::line(format_args!("This node joined a swarm as a {}.", joined.role().word()))?)
}

fn typed_token() -> Result<String, Failure> {
    let mut token = String::new();
    std::io::stdin().take(TOKEN_BYTES_MAX).read_to_string(&mut token).map_err(Failure::of_input)?;
    if u64::try_from(token.len()).is_ok_and(|length| length == TOKEN_BYTES_MAX) {
        return Err(SwarmError::LongToken.into());
    }
    Ok(token.trim().to_owned())
}

/// This node forgets the cluster.
pub(crate) async fn leave(host: &Host, force: bool) -> Result<(), Failure> {
    if Client::connect(host).await?.leave(force).await? {
        out::error_line(
            "No other manager was notified. If the cluster has any, run 'coffer node demote' and \
             then 'coffer node rm' for this node on one of them.",
        );
    }
    Ok(out::line("Node left the swarm.")?)
}

/// Shows a standing token, alone or in the command that uses it.
pub(crate) async fn join_token(
    host: &Host,
    role: &str,
    rotate: bool,
    quiet: bool,
    format: JsonArgs,
) -> Result<(), Failure> {
    let role = parse_role(role)?;
    let client = Client::connect(host).await?;
    let tokens =
        if rotate { client.rotate_token(role).await? } else { client.join_tokens().await? };
    let token = match role {
        NodeRole::Worker => &tokens.worker,
        NodeRole::Manager if tokens.manager_withheld.is_empty() => &tokens.manager,
        NodeRole::Manager => return Err(SwarmError::Withheld(tokens.manager_withheld).into()),
    };
    if format.is_json() {
        let fields = json!({ "Role": role.word(), "Token": token, "Addr": tokens.advertise_addr });
        return Ok(out::line(fields)?);
    }
    if quiet {
        return Ok(out::line(token)?);
    }
    if rotate {
        out::line(format_args!("Successfully rotated {} join token.\n", role.word()))?;
    }
    Ok(out::line(join_text(role, token, &tokens.advertise_addr))?)
}

/// Changes what holds for the whole cluster: all that is asked for, or nothing if some of it is refused.
pub(crate) async fn update(host: &Host, args: UpdateSwarmArgs) -> Result<(), Failure> {
    let is_external = !args.external_ca.is_empty();
    let is_update = args.autolock.is_some() || !args.settings.is_empty();
    if !is_update && !args.is_about_backups() && !is_external {
        return Err(SwarmError::NoChange.into());
    }
    let client = Client::connect(host).await?;
    // What comes first changes nothing if it is refused. The rest must not be refused after it.
    if is_external && args.is_about_backups() {
        client.schedule_backups(&args, true).await?;
    }
    if is_update && (is_external || args.is_about_backups()) {
        client.update_swarm(&args, true).await?;
    }
    if is_external {
        root::sign_by(&client, &args.external_ca).await?;
    }
    if args.is_about_backups() {
        client.schedule_backups(&args, false).await?;
    }
    let key = if is_update { client.update_swarm(&args, false).await? } else { None };
    out::progress("Swarm updated.")?;
    if args.autolock.is_none() {
        return Ok(());
    }
    lock::follow(&client, key).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_are_swarms() {
        let [node_id, worker_token, advertise_addr] = ["N", "T", "A"].map(str::to_owned);
        assert_eq!(
            init_text(&InitResponse {
                node_id,
                worker_token,
                advertise_addr,
                ..InitResponse::default()
            }),
            "Swarm initialized: current node (N) is now a manager.\n\n\
             To add a worker to this swarm, run the following command:\n\n    \
             coffer swarm join --token T A\n\n\
             To add a manager to this swarm, run 'coffer swarm join-token manager' and follow the instructions."
        );
    }
}
