//! `coffer node inspect --pretty`. Fields that Docker also shows have the same names as in Docker.

use coffer_core::number::saturate;
use coffer_proto::v1::Node;
use coffer_service_spec::objects::node_message;

use super::{capitalized, manager_status};
use crate::client::Labels;
use crate::human::{self, NS_PER_SEC};
use crate::out;

const NANO_CPUS_PER_CPU: u64 = 1_000_000_000;

/// Renders a node with one line per known field.
pub(super) fn text(node: &Node, now_ns: i64) -> String {
    let confirmed = if node.unconfirmed { "No: see coffer node confirm --help" } else { "Yes" };
    let identity = [
        ("Hostname", node.hostname.as_str()),
        ("Confirmed", confirmed),
        ("Joined at", &human::pretty_time(node.created_at)),
        ("Role", node.role().word()),
    ];
    let status = [
        ("State", &*capitalized(node.state().word())),
        ("Message", &node_message(node).unwrap_or_default()),
        ("Availability", &capitalized(node.availability().word())),
        ("Address", &node.addr),
        ("Certificate", &certificate(node.certificate_expiry, now_ns)),
    ];

    // A worker has no Raft status, so its section is omitted.
    let raft_status = manager_status(node);
    let manager: &[_] = match raft_status.as_str() {
        "" => &[],
        "Leader" => &[("Raft Status", "Reachable"), ("Leader", "Yes")],
        other => &[("Raft Status", other), ("Leader", "No")],
    };

    // An amount is 0 until the node has reported it.
    let if_reported = |amount: u64, text: String| if amount == 0 { String::new() } else { text };
    let cpus = if_reported(node.nano_cpus, (node.nano_cpus / NANO_CPUS_PER_CPU).to_string());
    let memory = if_reported(node.memory_bytes, format!("{} MiB", node.memory_bytes >> 20));
    let platform = [("Operating System", node.os.as_str()), ("Architecture", &node.architecture)];
    let engine = [("Engine Version", &*node.engine_version), ("Runs", supported_task_kinds(node))];

    // The fields of a section without a heading appear at the top level.
    let sections = [
        format_section("", &[("ID", &node.id)]),
        labels("Labels", &node.labels),
        format_section("", &identity),
        format_section("Status", &status),
        format_section("Manager Status", manager),
        format_section("Platform", &platform),
        format_section("Resources", &[("CPUs", &cpus), ("Memory", &memory)]),
        format_section("", &engine),
        labels("Engine Labels", &node.engine_labels),
    ];
    sections.concat()
}

/// Describes the kinds of tasks that a node can run. Returns an empty string if the node has not
/// reported its platform yet.
fn supported_task_kinds(node: &Node) -> &'static str {
    match (node.is_engine, node.runs_images) {
        _ if node.os.is_empty() => "",
        _ if node.is_dedicated => "nothing (dedicated)",
        (true, _) => "images",
        (false, true) => "commands and images",
        (false, false) => "commands",
    }
}

/// Formats a certificate's expiry. `expiry` is in Unix seconds, or 0 if unknown.
fn certificate(expiry: u64, now_ns: i64) -> String {
    let expiry_ns = saturate::<i64>(expiry).saturating_mul(NS_PER_SEC);
    match expiry_ns {
        0 => String::new(),
        expiry_ns if expiry_ns <= now_ns => {
            format!("expired {}", human::age(now_ns, expiry_ns).to_lowercase())
        }
        expiry_ns => format!("expires in {}", human::duration(expiry_ns - now_ns).to_lowercase()),
    }
}

/// Renders a section, omitting empty fields. If all fields are empty, the heading is omitted too.
fn format_section(heading: &str, fields: &[(&str, &str)]) -> String {
    let margin = if heading.is_empty() { "" } else { " " };
    let rows = fields.iter().filter(|(_, value)| !value.is_empty());
    let rows = rows.map(|(label, value)| {
        let label = format!("{margin}{label}:");
        format!("{label:<20}{}\n", out::printable(value))
    });
    with_heading(heading, &rows.collect::<String>())
}

fn labels(heading: &str, labels: &Labels) -> String {
    let label = |(key, value): (&String, &String)| {
        let label = format!("{key}={value}");
        format!(" - {}\n", out::printable(&label))
    };
    with_heading(heading, &labels.iter().map(label).collect::<String>())
}

fn with_heading(heading: &str, text: &str) -> String {
    if heading.is_empty() || text.is_empty() {
        text.to_owned()
    } else {
        format!("{heading}:\n{text}")
    }
}

#[cfg(test)]
mod tests {
    use coffer_proto::v1::{ManagerStatus, NodeRole, NodeState};

    use super::*;

    const SEC: i64 = NS_PER_SEC;

    fn node() -> Node {
        Node {
            id: "i".to_owned(),
            hostname: "db-1".to_owned(),
            state: NodeState::Ready.into(),
            engine_version: "0.1.0".to_owned(),
            addr: "10.0.0.4".to_owned(),
            labels: Labels::from([("disk".to_owned(), "ssd".to_owned())]),
            certificate_expiry: 86_400 * 90,
            unconfirmed: true,
            ..Node::default()
        }
    }

    #[test]
    fn worker_output_omits_unknown_fields() {
        let expected = "ID:                 i\nLabels:\n - disk=ssd\nHostname:           db-1\nConfirmed:          No: see coffer node confirm --help\nJoined at:          1970-01-01 00:00:00 +0000 utc\nRole:               worker\nStatus:\n State:             Ready\n Availability:      Active\n Address:           10.0.0.4\n Certificate:       expires in 3 months\nEngine Version:     0.1.0\n";
        assert_eq!(text(&node(), 0), expected);
    }

    #[test]
    fn manager_output_includes_platform_and_raft_status() {
        let manager = Node {
            role: NodeRole::Manager.into(),
            manager: Some(ManagerStatus { leader: true, ..ManagerStatus::default() }),
            os: "linux".to_owned(),
            architecture: "x86_64".to_owned(),
            nano_cpus: 2 * NANO_CPUS_PER_CPU,
            memory_bytes: 3 << 30,
            engine_labels: Labels::from([("rack".to_owned(), "a\n1".to_owned())]),
            engine_silent_since: SEC,
            runs_images: true,
            ..node()
        };
        let output = text(&manager, 86_400 * 91 * SEC);
        for expected in [
            " Message:           the Docker Engine has not responded since 1970-01-01T00:00:01Z\n",
            " Certificate:       expired 24 hours ago\n",
            "Manager Status:\n Raft Status:       Reachable\n Leader:            Yes\n",
            "Platform:\n Operating System:  linux\n Architecture:      x86_64\n",
            "Resources:\n CPUs:              2\n Memory:            3072 MiB\n",
            "Runs:               commands and images\nEngine Labels:\n - rack=a 1\n",
        ] {
            assert!(output.contains(expected), "{expected}{output}");
        }
    }
}
