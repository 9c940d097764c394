//! `coffer node`: lists and manages the cluster's nodes.

mod pretty;
mod renew;

use coffer_core::number::saturate;
use coffer_proto::api;
use coffer_proto::v1::{
    ConfirmNodeRequest, ListNodesResponse, ManagerStatus, Node, NodeRole, ReenrollNodeResponse,
    UpdateNodeRequest,
};
use coffer_service_spec::objects;
use serde_json::Value;

use crate::args::{FilterArgs, ListArgs, NodeCommand, ReenrollArgs, UpdateNodeArgs};
use crate::client::{Client, Labels};
use crate::commands::cluster::{parse_availability, parse_role};
use crate::commands::tasks::{self, TaskScope};
use crate::commands::{for_each, role_progress};
use crate::exit::{self, Failure};
use crate::filter::parse_filters;
use crate::host::Host;
use crate::inspect::InspectFormat;
use crate::listing::{Column, Format, ID_COLUMN, Listing, Row, hidden, shown};
use crate::{clock, human, natural_order, out};

const COLUMNS: &[Column] = &[
    ID_COLUMN,
    shown("Hostname", "HOSTNAME"),
    shown("Status", "STATUS"),
    shown("Availability", "AVAILABILITY"),
    shown("ManagerStatus", "MANAGER STATUS"),
    shown("Mode", "MODE").hide_if_empty(),
    shown("EngineVersion", "ENGINE VERSION"),
    hidden("Self", "SELF"),
    hidden("Confirmed", "CONFIRMED"),
];

const FILTERS: &[&str] = &["id", "label", "name", "node.label", "role"];

/// Runs a `coffer node` subcommand.
pub(crate) async fn run(host: &Host, command: NodeCommand) -> Result<(), Failure> {
    match command {
        NodeCommand::Ls { list: args, filter, read } => {
            list(&host.with_consistency(read), &args, &filter).await
        }
        NodeCommand::Ps { list: args, read, references } => {
            tasks::list(&host.with_consistency(read), &args, TaskScope::Nodes(&references)).await
        }
        NodeCommand::Inspect { pretty, format, read, references } => {
            inspect(&host.with_consistency(read), pretty, format.as_deref(), &references).await
        }
        NodeCommand::Promote { references } => {
            change_role(host, &references, NodeRole::Manager).await
        }
        NodeCommand::Demote { references } => {
            change_role(host, &references, NodeRole::Worker).await
        }
        NodeCommand::Update(args) => update(host, args).await,
        NodeCommand::Confirm { references } => confirm(host, &references).await,
        NodeCommand::Renew { detach, references } => renew::renew(host, detach, &references).await,
        NodeCommand::Reenroll(args) => reenroll(host, args).await,
        NodeCommand::Rm { force, references } => remove(host, force, &references).await,
    }
}

async fn list(host: &Host, args: &ListArgs, filter: &FilterArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let filters = parse_filters(&filter.filters, FILTERS)?;
    let ListNodesResponse { mut nodes, self_id, .. } = Client::connect(host).await?.nodes().await?;
    nodes.retain(|node| {
        filters.matches("id", |id| node.id.starts_with(id))
            && filters.matches("name", |name| node.hostname.starts_with(name))
            && filters.matches("role", |role| role == node.role().word())
            && filters.matches_labels("label", &node.engine_labels)
            && filters.matches_labels("node.label", &node.labels)
    });
    nodes.sort_by(|a, b| natural_order::compare(&a.hostname, &b.hostname));
    let rows = nodes.into_iter().map(|node| row(node, &self_id)).collect();
    Listing { columns: COLUMNS, rows }.print(&format)
}

/// Capitalizes the first letter of `word`, for display in tables.
fn capitalized(word: &str) -> String {
    let (first, rest) = word.split_at_checked(1).unwrap_or_default();
    first.to_uppercase() + rest
}

/// Returns a status such as `Leader` or `Reachable`, or an empty string for a worker.
fn manager_status(node: &Node) -> String {
    let word = |manager: &ManagerStatus| {
        if manager.leader { "leader" } else { manager.reachability().word() }
    };
    capitalized(node.manager.as_ref().map_or("", word))
}

fn row(node: Node, self_id: &str) -> Row {
    let is_self = node.id == self_id;
    let suffix = if node.engine_silent_since == 0 { "" } else { " (Docker not responding)" };
    let cells = vec![
        node.id.clone(),
        node.hostname.clone(),
        capitalized(node.state().word()),
        capitalized(node.availability().word()),
        manager_status(&node),
        if node.is_dedicated { "Dedicated" } else { "" }.to_owned(),
        node.engine_version + suffix,
        is_self.to_string(),
        (!node.unconfirmed).to_string(),
    ];
    Row { cells, labels: Labels::new(), mark: if is_self { " *" } else { "  " } }
}

/// Shows nodes in detail.
async fn inspect(
    host: &Host,
    is_pretty: bool,
    format: Option<&str>,
    references: &[String],
) -> Result<(), Failure> {
    let format = InspectFormat::parse(format)?;
    let client = Client::connect(host).await?;
    let (nodes, errors) =
        for_each::find(references, async |reference| client.inspect_node(reference).await).await;
    out::text(if is_pretty {
        let texts = nodes.iter().map(|node| pretty::text(node, clock::now_ns()));
        texts.collect::<Vec<_>>().join("\n")
    } else {
        format.render(nodes.iter().map(document).collect())?
    })?;
    exit::combine_errors(errors)
}

/// Returns Docker's node JSON, extended with Coffer's own fields.
fn document(node: &Node) -> Value {
    let mut document = objects::node(node);
    let engine = &mut document["Description"]["Engine"];
    engine["IsDockerEngine"] = node.is_engine.into();
    engine["RunsImages"] = (node.runs_images || node.is_engine).into();
    document["CertificateExpiry"] = node.certificate_expiry.into();
    document["Dedicated"] = node.is_dedicated.into();
    document["Confirmed"] = (!node.unconfirmed).into();
    document["RenewalPending"] = node.renewal_pending.into();
    document
}

/// Promotes or demotes nodes, stopping at the first failure.
async fn change_role(host: &Host, references: &[String], role: NodeRole) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for reference in references {
        let node = client.inspect_node(reference).await?;
        if node.role() == role && node.role_obstacle.is_empty() {
            out::progress(format_args!("Node {reference} is already a {}.", role.word()))?;
            continue;
        }
        let change = UpdateNodeRequest { role: Some(role.into()), ..UpdateNodeRequest::default() };
        role_progress::show(host, &node.id, client.update_node(&node.id, change)).await?;
        if role == NodeRole::Manager {
            out::progress(format_args!("Node {reference} promoted to a manager in the cluster."))?;
        } else {
            out::progress(format_args!("Manager {reference} demoted in the cluster."))?;
        }
    }
    Ok(())
}

/// Updates a node, and prints the name or ID that the user passed.
async fn update(host: &Host, args: UpdateNodeArgs) -> Result<(), Failure> {
    let UpdateNodeArgs { label_rm, reference, force, .. } = args;
    let mut change = UpdateNodeRequest { label_rm, force, ..UpdateNodeRequest::default() };

    change.availability = args.availability.map(parse_availability).transpose()?;
    if let Some(word) = args.role {
        change.set_role(parse_role(&word)?);
    }

    for label in args.label_add {
        let (key, value) = label.split_once('=').unwrap_or((&label, ""));
        if key.is_empty() {
            return Err(Failure::new(format_args!("invalid label {label}: expected KEY=VALUE")));
        }
        change.label_add.insert(key.to_owned(), value.to_owned());
    }

    let client = Client::connect(host).await?;
    role_progress::show(host, &reference, client.update_node(&reference, change)).await?;
    Ok(out::line(reference)?)
}

/// Confirms and prints each node's hostname and engine labels, stopping at the first failure.
async fn confirm(host: &Host, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for reference in references {
        let node = client.inspect_node(reference).await?;
        // Confirm the values that are printed, even if the node has since reported others.
        let request = ConfirmNodeRequest {
            reference: node.id.clone(),
            hostname: node.hostname.clone(),
            engine_labels: node.engine_labels.clone(),
        };
        client.call(api::nodes::CONFIRM, request).await?;
        let labels = node.engine_labels.iter().map(|(key, value)| format!("{key}={value}"));
        let details: Vec<_> = std::iter::once(node.hostname.clone()).chain(labels).collect();
        out::progress(format_args!("Node {} is confirmed as {}.", node.id, details.join(", ")))?;
    }
    Ok(())
}

/// Allows a node to rejoin, and prints instructions.
async fn reenroll(host: &Host, args: ReenrollArgs) -> Result<(), Failure> {
    let ReenrollArgs { ttl, quiet, reference } = args;
    let ReenrollNodeResponse { node_id: id, token, advertise_addr: address, .. } =
        Client::connect(host).await?.reenroll_node(&reference, ttl).await?;
    if quiet {
        return Ok(out::line(token)?);
    }
    let lifetime = saturate::<i64>(ttl).saturating_mul(human::NS_PER_SEC);
    let lifetime = human::duration(lifetime).to_lowercase();
    out::line(format_args!(
        "Node {id} can rejoin automatically for {lifetime}, using its existing files."
    ))?;
    // Managers do not get a token.
    if !token.is_empty() {
        out::line(format_args!(
            "If it has lost those files, run this on it to rejoin as the same node:\n\n    coffer cluster join --token {token} {address}\n"
        ))?;
    }
    Ok(())
}

/// Removes the nodes, reporting any errors at the end.
async fn remove(host: &Host, force: bool, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    let mut errors = Vec::new();
    for reference in references {
        // A host name may also belong to nodes that were removed earlier.
        let node = if force { client.inspect_node(reference).await.ok() } else { None };
        if let Err(error) = client.remove_node(reference, force).await {
            errors.push(error);
            continue;
        }
        out::progress(reference)?;
        if force {
            let id = node.as_ref().map_or(reference, |node| &node.id);
            super::exposure::summarize(&client, &format!("node:{id}")).await?;
        }
    }
    exit::combine_errors(errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_marks_self_and_unresponsive_engine() {
        let node = |id: &str, manager| Node {
            id: id.to_owned(),
            hostname: format!("host-{id}"),
            state: coffer_proto::v1::NodeState::Ready.into(),
            manager,
            engine_version: "0.1.0".to_owned(),
            ..Node::default()
        };
        let leader = node("a", Some(ManagerStatus { leader: true, ..ManagerStatus::default() }));
        let silent = Node { engine_silent_since: 1, ..node("b", None) };
        let rows = [leader, silent].map(|node| row(node, "a")).into();
        let table = Listing { columns: COLUMNS, rows }.render(&Format::Table).unwrap();
        assert_eq!(
            table,
            "ID        HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION\na *       host-a     Ready     Active         Leader           0.1.0\nb         host-b     Ready     Active                          0.1.0 (Docker not responding)\n"
        );
    }
}
