//! `coffer node`: the nodes of the cluster.

mod pretty;
pub(crate) mod renew;

use serde_json::{Value, json};

use crate::args::{FilterArgs, ListArgs, ReenrollArgs, UpdateNodeArgs};
use crate::client::Client;
use crate::commands::{each, role_progress};
use crate::exit::{self, Failure};
use crate::filter::parse_filters;
use crate::host::Host;
use crate::inspect::Shape;
use crate::listing::{Column, Format, Listing, Row, hidden, shown};
use crate::objects::{Labels, Node, NodeChange, Reenrolled};
use crate::{clock, human, natural, out};

const COLUMNS: &[Column] = &[
    shown("ID", "ID"),
    shown("Hostname", "HOSTNAME"),
    shown("Status", "STATUS"),
    shown("Availability", "AVAILABILITY"),
    shown("ManagerStatus", "MANAGER STATUS"),
    shown("EngineVersion", "ENGINE VERSION"),
    hidden("Self", "SELF"),
    hidden("Confirmed", "CONFIRMED"),
];

const FILTERS: &[&str] = &["id", "label", "name", "node.label", "role"];

/// Lists the nodes.
pub(crate) async fn list(host: &Host, args: &ListArgs, filter: &FilterArgs) -> Result<(), Failure> {
    let format = Format::parse(args.format.as_deref(), args.quiet)?;
    let filters = parse_filters(&filter.filters, FILTERS)?;
    let mut nodes = Client::connect(host).await?.nodes().await?;
    nodes.retain(|node| {
        filters.admits("id", |id| node.id.starts_with(id))
            && filters.admits("name", |name| node.hostname.starts_with(name))
            && filters.admits("role", |role| role == node.role)
            && filters.admits_labels("label", &node.machine.labels)
            && filters.admits_labels("node.label", &node.labels)
    });
    nodes.sort_by(|a, b| natural::compare(&a.hostname, &b.hostname));
    let rows = nodes.into_iter().map(row).collect();
    Ok(out::text(Listing { columns: COLUMNS, rows }.render(&format)?)?)
}

fn row(node: Node) -> Row {
    let engine_version = if node.machine.engine_silent_since == 0 {
        node.engine_version
    } else {
        format!("{} (Docker does not answer)", node.engine_version)
    };
    let cells = vec![
        node.id,
        node.hostname,
        node.state.to_owned(),
        node.availability.to_owned(),
        node.manager_status.to_owned(),
        engine_version,
        node.is_self.to_string(),
        node.is_confirmed.to_string(),
    ];
    let mark = if node.is_self { " *" } else { "  " };
    Row { cells, labels: Labels::new(), mark }
}

/// Why a node command is refused before the daemon is asked.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NodeError {
    #[error("invalid availability {0}: active, pause and drain are known")]
    Availability(String),
    #[error("unknown role {0}")]
    Role(String),
    #[error("invalid label {0}: KEY=VALUE is wanted")]
    Label(String),
}

/// Shows nodes in detail.
pub(crate) async fn inspect(
    host: &Host,
    is_pretty: bool,
    format: Option<&str>,
    references: &[String],
) -> Result<(), Failure> {
    let shape = Shape::parse(format)?;
    let client = Client::connect(host).await?;
    let (found, errors) =
        each::find(references, async |reference| client.inspect_node(reference).await).await;
    out::text(if is_pretty {
        let texts = found.iter().map(|node| pretty::text(node, clock::now_ns()));
        texts.collect::<Vec<_>>().join("\n")
    } else {
        shape.render(found.iter().map(document).collect())?
    })?;
    exit::all(errors)
}

/// What is wrong with a node that is there.
fn message(node: &Node) -> Option<String> {
    let since = Some(node.machine.engine_silent_since).filter(|since| *since != 0)?;
    Some(format!("the Docker Engine has not answered since {}", human::rfc3339(since)))
}

fn document(node: &Node) -> Value {
    let manager = (!node.manager_status.is_empty()).then(|| {
        json!({
            "Leader": node.manager_status == "Leader",
            "Reachability": match node.manager_status {
                "Leader" => "reachable".to_owned(),
                other => other.to_lowercase(),
            },
            "Addr": node.addr,
        })
    });
    let mut document = json!({
        "ID": node.id,
        "Version": { "Index": node.version_index },
        "CreatedAt": human::rfc3339(node.created_at),
        "UpdatedAt": human::rfc3339(node.updated_at),
        "Spec": {
            "Labels": node.labels,
            "Role": node.role,
            "Availability": node.availability.to_lowercase(),
        },
        "Description": description(node),
        "CertificateEnd": node.certificate_end,
        "Confirmed": node.is_confirmed,
        "RenewalPending": node.is_renewal_pending,
        "Status": { "State": node.state.to_lowercase(), "Addr": node.addr },
    });
    if let Some(message) = message(node) {
        document["Status"]["Message"] = message.into();
    }
    if let (Some(manager), Some(fields)) = (manager, document.as_object_mut()) {
        fields.insert("ManagerStatus".to_owned(), manager);
    }
    document
}

/// A manager says little of itself to older ones.
fn description(node: &Node) -> Value {
    let machine = &node.machine;
    if machine.os.is_empty() {
        return json!({
            "Hostname": node.hostname,
            "Engine": { "EngineVersion": node.engine_version },
        });
    }
    json!({
        "Hostname": node.hostname,
        "Platform": { "Architecture": machine.architecture, "OS": machine.os },
        "Resources": { "NanoCPUs": machine.nano_cpus, "MemoryBytes": machine.memory_bytes },
        "Engine": {
            "EngineVersion": node.engine_version,
            "Labels": machine.labels,
            "IsDockerEngine": machine.is_engine,
            "RunsImages": machine.runs_images || machine.is_engine,
        },
    })
}

/// Makes workers managers. Stops at the first that it cannot.
pub(crate) async fn promote(host: &Host, references: &[String]) -> Result<(), Failure> {
    change_role(host, references, "manager").await
}

/// Makes managers workers. Stops at the first that it cannot.
pub(crate) async fn demote(host: &Host, references: &[String]) -> Result<(), Failure> {
    change_role(host, references, "worker").await
}

async fn change_role(host: &Host, references: &[String], role: &str) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for reference in references {
        let node = client.inspect_node(reference).await?;
        if node.role == role && node.role_obstacle.is_empty() {
            out::progress(format_args!("Node {reference} is already a {role}."))?;
            continue;
        }
        let change = NodeChange { role: Some(role.to_owned()), ..NodeChange::default() };
        role_progress::show(host, &node.id, client.update_node(&node.id, change)).await?;
        if role == "manager" {
            out::progress(format_args!("Node {reference} promoted to a manager in the swarm."))?;
        } else {
            out::progress(format_args!("Manager {reference} demoted in the swarm."))?;
        }
    }
    Ok(())
}

/// Changes a node, and prints what was typed.
pub(crate) async fn update(host: &Host, args: UpdateNodeArgs) -> Result<(), Failure> {
    if let Some(word) = &args.availability
        && !["active", "pause", "drain"].contains(&word.as_str())
    {
        return Err(NodeError::Availability(word.clone()).into());
    }
    if let Some(word) = &args.role
        && !["worker", "manager"].contains(&word.as_str())
    {
        return Err(NodeError::Role(word.clone()).into());
    }
    let mut label_add = Labels::new();
    for typed in args.label_add {
        let (key, value) = typed.split_once('=').unwrap_or((&typed, ""));
        if key.is_empty() {
            return Err(NodeError::Label(typed).into());
        }
        label_add.insert(key.to_owned(), value.to_owned());
    }
    let UpdateNodeArgs { role, availability, label_rm, reference, .. } = args;
    let change = NodeChange { role, availability, label_add, label_rm };
    let client = Client::connect(host).await?;
    role_progress::show(host, &reference, client.update_node(&reference, change)).await?;
    Ok(out::line(reference)?)
}

/// Confirms what nodes say of themselves, and prints it. Stops at the first that it cannot.
pub(crate) async fn confirm(host: &Host, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    for reference in references {
        let node = client.inspect_node(reference).await?;
        client.confirm_node(&node).await?;
        let labels = node.machine.labels.iter().map(|(key, value)| format!("{key}={value}"));
        let known: Vec<_> = std::iter::once(node.hostname.clone()).chain(labels).collect();
        out::progress(format_args!("Node {} is confirmed as {}.", node.id, known.join(", ")))?;
    }
    Ok(())
}

/// Lets a node come back, and says how it does.
pub(crate) async fn reenroll(host: &Host, args: ReenrollArgs) -> Result<(), Failure> {
    let ReenrollArgs { ttl, quiet, reference } = args;
    let Reenrolled { id, token, address } =
        Client::connect(host).await?.reenroll_node(&reference, ttl).await?;
    if quiet {
        return Ok(out::line(token.unwrap_or_default())?);
    }
    let lasts = i64::try_from(ttl).unwrap_or(i64::MAX).saturating_mul(1_000_000_000);
    let lasts = human::duration(lasts).to_lowercase();
    out::line(format_args!(
        "Node {id} may come back by itself for {lasts}, with the files that it has."
    ))?;
    if let Some(token) = token {
        out::line(format_args!(
            "If they are gone, it is the same node again after:\n\n    coffer swarm join --token {token} {address}\n"
        ))?;
    }
    Ok(())
}

/// Removes each node that can go, then says what was wrong with the others.
pub(crate) async fn remove(host: &Host, force: bool, references: &[String]) -> Result<(), Failure> {
    let client = Client::connect(host).await?;
    each::print_done(references, async |reference| client.remove_node(reference, force).await).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_node_is_marked_and_an_engine_that_does_not_answer_is_shown() {
        let node = |id: &str, manager_status, is_self| Node {
            role_obstacle: String::new(),
            id: id.to_owned(),
            hostname: format!("host-{id}"),
            state: "Ready",
            availability: "Active",
            manager_status,
            engine_version: "0.1.0".to_owned(),
            is_self,
            role: "manager",
            addr: String::new(),
            labels: Labels::new(),
            version_index: 1,
            created_at: 0,
            updated_at: 0,
            certificate_end: 0,
            is_confirmed: true,
            is_renewal_pending: false,
            machine: crate::objects::Machine::default(),
        };
        let mut silent = node("b", "", false);
        silent.machine.engine_silent_since = 1;
        let rows = [node("a", "Leader", true), silent].map(row).into();
        let table = Listing { columns: COLUMNS, rows }.render(&Format::Table).unwrap();
        assert_eq!(
            table,
            "ID        HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION\n\
             a *       host-a     Ready     Active         Leader           0.1.0\n\
             b         host-b     Ready     Active                          0.1.0 (Docker does not answer)\n"
        );
    }
}
