//! `coffer cluster`: creating, joining, updating and leaving a cluster.

use std::io::{IsTerminal, Read};

use coffer_proto::ErrorReason;
use coffer_proto::api;
use coffer_proto::v1::{
    Availability, InitRequest, InitResponse, JoinRequest, LeaveRequest, NodeRole, ProbedManager,
    RecoverableState, UpdateNodeRequest,
};
use serde_json::json;

use crate::args::{InitArgs, JoinArgs, JoinTokenArgs, LeaveArgs, UpdateClusterArgs};
use crate::client::{CallError, Client, PendingKey, RootRotation, StatusResponse};
use crate::commands::secret::confirm;
use crate::commands::volume::setup::DRIVER_HINT;
use crate::commands::{api_port, lock, role_progress, root, status};
use crate::dialect::Dialect;
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::{JOIN_DEADLINE, ROLE_CHANGE_DEADLINE};
use crate::{clock, human, out};

/// Printed before the error when `init` succeeds but switching to the external CA fails.
const CREATED_WITHOUT_EXTERNAL_CA: &str = "The cluster was created with this node as its manager, but it is using its own root CA. Once the external CA is working, run: coffer cluster ca --rotate --ca-cert FILE --external-ca SPEC";
/// The hint printed after the output of `cluster init`.
const INVITE_HINT: &str = "\nTo give someone remote access, run \"coffer access invite NAME --role admin --names '*'\".\nThis requires the API port; see 'coffer access --help'.";
/// The decisions that end the output of `cluster init`.
const BACKUPS_HINT: &str =
    "No backups are taken. To schedule them, see: coffer cluster update --help";
const AUTOLOCK_HINT: &str =
    "A stolen disk is readable. To lock it: coffer cluster update --autolock=true";
/// The maximum number of bytes read from standard input. A join token has only 85 characters.
const TOKEN_BYTES_MAX: u64 = 1_024;

/// An error from a `coffer cluster` command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("this node is already in a cluster. If volumes are off, {DRIVER_HINT}")]
    AlreadyInCluster,
    #[error("unknown role {0}")]
    UnknownRole(String),
    #[error(
        "a join token is required: use the command printed by 'coffer cluster join-token manager'"
    )]
    NoToken,
    #[error("the token on standard input is too long")]
    LongToken,
    #[error(
        "forcing a new cluster requires confirmation, but standard input is not a terminal; pass --yes to confirm"
    )]
    ConfirmationRequired,
    #[error("nothing to update; see 'coffer cluster update --help'")]
    NoChange,
    #[error("invalid availability {0}: expected active, pause or drain")]
    Availability(String),
    #[error(
        "Timeout was reached before node joined. The attempt to join the cluster will continue in the \
         background. Use the \"coffer status\" command to see the current cluster status of your node."
    )]
    StillJoining,
    #[error("{0}")]
    Withheld(String),
    #[error("the API port is off. Turn it on with: coffer cluster update --api-addr 0.0.0.0:2376")]
    ApiPortOff,
    #[error(
        "the setting was saved, but a manager cannot apply it: {0}. It keeps trying; check with 'coffer cluster api'"
    )]
    ApiPortFailed(String),
}

/// Makes this node the first manager of a cluster, applies the flags that need a running cluster,
/// and tells the user what to do next.
pub(crate) async fn init(host: &Host, dialect: Dialect, args: InitArgs) -> Result<(), Failure> {
    // Validate the flags before anything is created.
    let availability = args.availability.clone().map(parse_availability).transpose()?;
    let external_root = root::external_root(&args.external_ca)?;

    let client = Client::connect(host).await?;
    let (mut response, unlock_key) = create(&client, &args, availability).await?;
    if response.is_unchanged {
        args.if_missing.report_unchanged("the cluster");
        return Ok(());
    }
    args.if_missing.report_created("the cluster");

    if let Some(new_root) = external_root {
        switch_to_external_ca(&client, dialect, new_root, unlock_key.as_ref()).await?;
        // A join token contains the digest of the root, which has just changed.
        response.worker_token = client.join_tokens().await?.worker;
    }

    out::progress(with_driver(init_text(dialect, &response), args.volumes))?;
    out::progress(INVITE_HINT)?;
    if let Some(key) = &unlock_key {
        lock::lock_new_cluster(&client, dialect, /* preface */ "\n", key).await?;
    }

    // The first node always starts out active. The cluster has no services yet, so no task can
    // have started on it in the meantime.
    if availability.is_some() {
        let change = UpdateNodeRequest { availability, ..UpdateNodeRequest::default() };
        client.update_node(&response.node_id, change).await?;
    }
    if args.settings.has_api_settings() {
        api_port::confirm(&client).await?;
    }

    out::progress(format_args!("\n{BACKUPS_HINT}"))?;
    if unlock_key.is_none() {
        out::progress(AUTOLOCK_HINT)?;
    }
    Ok(())
}

/// Has the daemon create the cluster. With `--autolock`, also returns the pending unlock key.
async fn create(
    client: &Client,
    args: &InitArgs,
    availability: Option<i32>,
) -> Result<(InitResponse, Option<PendingKey>), Failure> {
    let request = InitRequest {
        advertise_addr: args.advertise_addr.clone(),
        autolock: args.autolock,
        volumes: args.volumes,
        availability,
        if_missing: args.if_missing.is_set,
        ..InitRequest::default()
    };
    client.init(request, &args.settings).await.map_err(|error| match error {
        // The user may only have wanted to turn on volumes, so explain how to do that.
        CallError::Refused { reason: Some(ErrorReason::ClusterExists), .. } if args.volumes => {
            ClusterError::AlreadyInCluster.into()
        }
        error => error.into(),
    })
}

/// Switches a new cluster to an external CA. The cluster has to be created with its own root first,
/// because only a node in a cluster can contact the external CA.
async fn switch_to_external_ca(
    client: &Client,
    dialect: Dialect,
    new_root: RootRotation,
    unlock_key: Option<&PendingKey>,
) -> Result<(), Failure> {
    let Err(error) = root::rotate_and_wait(client, new_root).await else { return Ok(()) };

    out::error_line(CREATED_WITHOUT_EXTERNAL_CA);
    // Print the unlock key despite the error, because the cluster was created and its disk is
    // already locked.
    if let Some(key) = unlock_key {
        lock::print_and_activate(client, dialect, "", key).await?;
    }
    Err(error)
}

/// Recovers from a lost quorum by creating a new cluster from this manager's data. First shows a
/// summary of that data and asks for confirmation.
pub(crate) async fn force_new_cluster(
    host: &Host,
    dialect: Dialect,
    yes: bool,
) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut status = client.status().await?;
    if status.locked {
        // Unlock this manager first, because its data cannot be read while it is locked. Unlocking
        // works without the other managers.
        lock::read_key_and_unlock(&client).await?;
        status = client.status().await?;
    }

    out::progress("Contacting the other managers...")?;
    // This fails if the other managers are still operating as a cluster without this one.
    let state = client.preview_force_new_cluster().await?;
    out::progress(recovery_summary(&status, &state, clock::now_ns()))?;

    if !yes {
        if !std::io::stdin().is_terminal() {
            return Err(ClusterError::ConfirmationRequired.into());
        }
        confirm::ask(host, "Continue?")?;
    }

    let response = client.force_new_cluster().await?;
    Ok(out::line(init_text(dialect, &response))?)
}

fn recovery_summary(status: &StatusResponse, state: &RecoverableState, now_ns: i64) -> String {
    let others: Vec<_> = state.probed.iter().map(manager_line).collect();
    format!(
        "This manager has the data of cluster {} up to log entry {} (term {}), last changed {}. It contains {}.\nAny later writes acknowledged by other managers will be lost.\nThese managers will be permanently fenced off and must rejoin as new nodes:\n{}",
        status.cluster_id,
        state.last_index,
        state.term,
        human::age(now_ns, state.at),
        status::contents(status),
        if others.is_empty() { "  none".to_owned() } else { others.join("\n") }
    )
}

fn manager_line(manager: &ProbedManager) -> String {
    let status = match manager {
        ProbedManager { is_reachable: false, .. } => "unreachable",
        ProbedManager { has_unknown_key: true, .. } => {
            "reachable, but has an unknown key and no leader"
        }
        ProbedManager { .. } => "reachable, but also has no leader",
    };
    let name = if manager.hostname.is_empty() { &manager.node_id } else { &manager.hostname };
    format!("  {name}  {}  {status}", manager.addr)
}

fn init_text(dialect: Dialect, response: &InitResponse) -> String {
    let noun = dialect.noun();
    format!(
        "{} initialized: current node ({}) is now a manager.\n\n{}\n\
         To add a manager to this {noun}, run 'coffer {noun} join-token manager' and follow the instructions.",
        dialect.capitalized_noun(),
        response.node_id,
        join_text(dialect, NodeRole::Worker, &response.worker_token, &response.advertise_addr)
    )
}

pub(crate) fn parse_role(word: &str) -> Result<NodeRole, ClusterError> {
    NodeRole::from_word(word).ok_or_else(|| ClusterError::UnknownRole(word.to_owned()))
}

pub(crate) fn join_text(dialect: Dialect, role: NodeRole, token: &str, address: &str) -> String {
    let role = role.word();
    let noun = dialect.noun();
    format!(
        "To add a {role} to this {noun}, run the following command:\n\n    \
         coffer {noun} join --token {token} {address}\n"
    )
}

/// Joins this node to a cluster. If the wait times out, the command fails but the daemon keeps
/// trying.
pub(crate) async fn join(host: &Host, dialect: Dialect, args: JoinArgs) -> Result<(), Failure> {
    let availability = args.availability.map(parse_availability).transpose()?;
    let token = match args.token.as_str() {
        "" => return Err(ClusterError::NoToken.into()),
        "-" => read_token()?,
        token => token.to_owned(),
    };

    let client = Client::connect(host).await?;
    let request = JoinRequest {
        remote: args.remote,
        token,
        advertise_addr: args.advertise_addr,
        availability,
        listen_addr: String::new(),
        volumes: args.volumes,
        if_missing: args.if_missing.is_set,
    };

    // Show this node's progress while the call runs.
    let joining = client.call_within(JOIN_DEADLINE, api::cluster::JOIN, request);
    let joined = role_progress::show(host, "self", joining).await?;
    if !joined.done {
        return Err(ClusterError::StillJoining.into());
    }

    let role = joined.role().word();
    let membership = format!("this node's membership as a {role}");
    if joined.is_unchanged {
        args.if_missing.report_unchanged(membership);
        return Ok(());
    }
    args.if_missing.report_created(membership);
    Ok(out::line(format_args!("This node joined a {} as a {role}.", dialect.noun()))?)
}

pub(super) fn parse_availability(word: String) -> Result<i32, ClusterError> {
    Availability::from_word(&word).map(Into::into).ok_or(ClusterError::Availability(word))
}

fn read_token() -> Result<String, Failure> {
    let mut token = String::new();
    let mut input = std::io::stdin().take(TOKEN_BYTES_MAX);
    input.read_to_string(&mut token).map_err(Failure::from_stdin_error)?;
    if u64::try_from(token.len()).is_ok_and(|length| length == TOKEN_BYTES_MAX) {
        return Err(ClusterError::LongToken.into());
    }
    Ok(token.trim().to_owned())
}

/// Leaves the cluster and deletes this node's cluster data. If containers or units use this node's
/// volumes, asks for confirmation first, unless `--yes` was passed.
pub(crate) async fn leave(host: &Host, dialect: Dialect, args: LeaveArgs) -> Result<(), Failure> {
    let LeaveArgs { force, yes } = args;
    let client = Client::connect(host).await?;
    let request = LeaveRequest { force, unless_in_use: !yes };
    let mut response =
        client.call_within(ROLE_CHANGE_DEADLINE, api::cluster::LEAVE, request).await?;

    // If the response lists holders, the node has not left. Ask the user, and try again.
    if !response.holders.is_empty() {
        out::error_line("Leaving removes the files of this node's volumes, which are in use by:");
        for holder in &response.holders {
            out::error_line(format_args!("  {}", out::printable(holder)));
        }
        if !std::io::stdin().is_terminal() || !confirm::is_confirmed(host, "Leave anyway?") {
            return Err(Failure::new("this node has not left: stop those holders, or pass --yes"));
        }
        let request = LeaveRequest { force, unless_in_use: false };
        response = client.call_within(ROLE_CHANGE_DEADLINE, api::cluster::LEAVE, request).await?;
    }

    if response.is_still_listed {
        out::error_line(
            "No other manager was notified. If the cluster has any, run 'coffer node demote' and \
             then 'coffer node rm' for this node on one of them.",
        );
    }
    Ok(out::line(format_args!("Node left the {}.", dialect.noun()))?)
}

/// Prints a default join token, either by itself or as a full join command.
pub(crate) async fn join_token(
    host: &Host,
    dialect: Dialect,
    args: JoinTokenArgs,
) -> Result<(), Failure> {
    let role = parse_role(&args.role.unwrap_or_default())?;
    let client = Client::connect(host).await?;
    let tokens =
        if args.rotate { client.rotate_token(role).await? } else { client.join_tokens().await? };

    // Only root gets the manager token. For anyone else, the daemon says why it is withheld.
    let token = match role {
        NodeRole::Worker => &tokens.worker,
        NodeRole::Manager if tokens.manager_withheld.is_empty() => &tokens.manager,
        NodeRole::Manager => return Err(ClusterError::Withheld(tokens.manager_withheld).into()),
    };

    if args.format.is_json() {
        let fields = json!({ "Role": role.word(), "Token": token, "Addr": tokens.advertise_addr });
        return Ok(out::line(fields)?);
    }
    if args.quiet {
        return Ok(out::line(token)?);
    }

    if args.rotate {
        out::line(format_args!("Successfully rotated {} join token.\n", role.word()))?;
    }
    let text = join_text(dialect, role, token, &tokens.advertise_addr);
    Ok(out::line(with_driver(text, tokens.serves_docker))?)
}

/// Adds `--volumes` to a join command, because the driver is enabled separately on each node.
pub(crate) fn with_driver(text: String, serves_docker: bool) -> String {
    if serves_docker { text.replace("join --token", "join --volumes --token") } else { text }
}

/// Updates cluster-wide settings. If any change would be rejected, none is applied.
pub(crate) async fn update(
    host: &Host,
    dialect: Dialect,
    args: UpdateClusterArgs,
) -> Result<(), Failure> {
    let changes_ca = !args.external_ca.is_empty();
    let changes_backups = args.has_backup_settings();
    let changes_api = args.settings.has_api_settings() || args.api_cert.is_some();
    let changes_settings = args.autolock.is_some() || changes_api || !args.settings.is_empty();
    if !(changes_ca || changes_backups || changes_settings) {
        return Err(ClusterError::NoChange.into());
    }

    // The update takes up to three calls: for the CA, the backups and the other settings. Do a dry
    // run of each call that comes after another, so that its rejection cannot leave the update
    // partly applied. The first call needs none, because nothing has changed if it fails.
    let client = Client::connect(host).await?;
    if changes_backups && changes_ca {
        client.schedule_backups(&args, /* dry_run */ true).await?;
    }
    if changes_settings && (changes_ca || changes_backups) {
        client.update_cluster(&args, /* dry_run */ true).await?;
    }

    if changes_ca {
        root::set_external_cas(&client, &args.external_ca).await?;
    }
    if changes_backups {
        client.schedule_backups(&args, /* dry_run */ false).await?;
    }
    let mut unlock_key = None;
    if changes_settings {
        unlock_key = client.update_cluster(&args, /* dry_run */ false).await?;
    }

    out::progress(format_args!("{} updated.", dialect.capitalized_noun()))?;
    if args.autolock.is_some() {
        lock::finish_update(&client, dialect, unlock_key).await?;
    }
    if changes_api { api_port::confirm(&client).await } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_output_matches_docker() {
        let [node_id, worker_token, advertise_addr] = ["N", "T", "A"].map(str::to_owned);
        assert_eq!(
            init_text(
                Dialect::Docker,
                &InitResponse { node_id, worker_token, advertise_addr, ..InitResponse::default() }
            ),
            "Swarm initialized: current node (N) is now a manager.\n\n\
             To add a worker to this swarm, run the following command:\n\n    \
             coffer swarm join --token T A\n\n\
             To add a manager to this swarm, run 'coffer swarm join-token manager' and follow the instructions."
        );
    }
}
