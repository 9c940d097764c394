//! `coffer doctor --production`: lists the choices that leave a healthy cluster exposed.

use std::collections::BTreeSet;

use coffer_core::access::{Kind, Role, SOCKET_GROUP, Verb};
use coffer_core::words::{quoted, truncated_list};
use coffer_proto::v1::{Availability, Identity, Node, StatusResponse, Volume};

use super::{Finding, Grade, cluster};
use crate::client::{Binding, Client};
use crate::exit::Failure;
use crate::host::Host;

const NAMES_SHOWN: usize = 5;

/// Runs every check. Those named in `ignored` are listed, but do not count.
pub(super) async fn check(host: &Host, ignored: &[String]) -> Result<Vec<Finding>, Failure> {
    let client = Client::connect(host).await?;

    // A caller who cannot see everything would get filtered lists, and a misleading clean result.
    if !client.can_i((Verb::See, Kind::Access, "*"), None).await?.allowed {
        let text = "these checks must see the whole cluster: run them as root on a manager, \
                    or as an auditor over '*'";
        return Err(Failure::new(text));
    }

    let status = client.status().await?;
    let mut findings = vec![
        autolock(&status),
        managers(&status),
        backups(&status),
        audit_sink(&status),
        manager_tasks(&status, &client.nodes().await?.nodes),
        socket_group(&client.identities().await?),
        volumes(&client.list_volumes().await?),
    ];
    findings.extend(cluster::to_findings(&status));

    for finding in &mut findings {
        if ignored.iter().any(|name| name == finding.check) {
            *finding = Finding { grade: Grade::Unseen, ..Finding::fine(finding.check, "ignored") };
        }
    }
    // An ignored check may have had several findings, which are now all the same.
    findings.dedup();
    Ok(findings)
}

fn autolock(status: &StatusResponse) -> Finding {
    let check = "autolock";
    if status.autolock {
        return Finding::fine(check, "on");
    }
    Finding::bad(
        check,
        "off: a manager's stolen disk gives away every secret and key",
        "coffer cluster update --autolock=true && coffer cluster ca --rotate",
    )
}

fn managers(status: &StatusResponse) -> Finding {
    let check = "managers";
    match status.managers.iter().filter(|manager| manager.voter).count() {
        count @ 3.. => Finding::fine(check, count.to_string()),
        count => Finding::bad(
            check,
            format!("only {count}: the loss of one stops all reads, rotations and renewals"),
            "add managers until there are three: coffer cluster join-token manager",
        ),
    }
}

fn backups(status: &StatusResponse) -> Finding {
    let check = "backups";
    let Some(backups) = status.backups.as_ref().filter(|backups| backups.every_secs > 0) else {
        let problem = "none are scheduled: losing the managers' disks loses every secret";
        let hint =
            "coffer cluster update --backup-every 6h --backup-recipient KEY --backup-dir DIR";
        return Finding::bad(check, problem, hint);
    };

    if backups.is_paused || backups.verified_at == 0 || backups.consecutive_failures > 0 {
        let problem = "the latest has not succeeded, so a restore would lose secrets";
        return Finding::bad(check, problem, "see why: coffer status");
    }
    Finding::fine(check, "scheduled, and the latest was verified")
}

fn audit_sink(status: &StatusResponse) -> Finding {
    let check = "audit-sink";
    let missing = status.managers.iter().filter_map(|manager| match manager.has_audit_sink {
        Some(true) => None,
        Some(false) => Some(manager.hostname.clone()),
        None => Some(format!("{} (no response)", manager.hostname)),
    });
    let missing: Vec<_> = missing.collect();
    if missing.is_empty() {
        return Finding::fine(check, "on every manager");
    }
    let list = truncated_list(&missing, NAMES_SHOWN);
    Finding::bad(
        check,
        format!(
            "none works on {list}: audit records are lost with the managers, and are not in backups"
        ),
        "on each: echo COFFERD_AUDIT_JOURNAL=true >>/etc/default/coffer && systemctl restart coffer",
    )
}

fn manager_tasks(status: &StatusResponse, nodes: &[Node]) -> Finding {
    let check = "manager-tasks";
    let closed: BTreeSet<_> = nodes
        .iter()
        .filter(|node| node.is_dedicated || node.availability() == Availability::Drain)
        .map(|node| &node.id)
        .collect();

    let exposed = status.managers.iter().filter(|manager| !closed.contains(&manager.node_id));
    let commands: Vec<_> = exposed
        .map(|manager| format!("coffer node update --availability drain {}", manager.node_id))
        .collect();
    if !commands.is_empty() {
        let problem = "anyone who may deploy can run commands on a manager, which holds every key";
        return Finding::bad(check, problem, commands.join(" && "));
    }

    let Some(warning) = status.warnings.iter().find(|warning| warning.id == "tasks-not-stopping")
    else {
        return Finding::fine(check, "the managers are dedicated or drained");
    };
    Finding::bad(check, "a task that does not stop may still be on a manager", &warning.hint)
}

fn socket_group(identities: &[Identity]) -> Finding {
    let check = "socket-group";
    let group = identities.iter().filter(|identity| identity.name == SOCKET_GROUP);
    let mut commands = Vec::new();
    for Binding { role, names, .. } in group.flat_map(|group| &group.bindings) {
        if !matches!(Role::parse(role), Ok(Role::Viewer | Role::Auditor)) {
            commands.push(format!("coffer access revoke {SOCKET_GROUP} {role} {}", quoted(names)));
        }
    }

    if commands.is_empty() {
        return Finding::fine(check, "the coffer group can neither read values nor make changes");
    }
    let problem =
        "a manager's users in the coffer group can read values or make changes without a login";
    Finding::bad(check, problem, commands.join(" && "))
}

fn volumes(volumes: &[Volume]) -> Finding {
    let check = "volumes";
    let specs = volumes.iter().filter_map(|volume| volume.spec.as_ref());
    let unrestricted = specs.filter(|spec| {
        spec.placement.as_ref().is_none_or(|placement| {
            placement.nodes.is_empty()
                && !placement.constraints.iter().any(|text| excludes_new_workers(text))
        })
    });
    let names: Vec<_> = unrestricted.map(|spec| spec.name.clone()).collect();
    let Some(first) = names.first() else {
        return Finding::fine(check, "each is limited to chosen nodes");
    };
    let list = truncated_list(&names, NAMES_SHOWN);
    Finding::bad(
        check,
        format!("not limited to chosen nodes, so a stolen or new node gives them away: {list}"),
        format!("coffer volume update --node NODE {first}"),
    )
}

/// Returns whether a constraint needs something that only an operator can give a node.
fn excludes_new_workers(constraint: &str) -> bool {
    let constraint = constraint.replace(' ', "").to_ascii_lowercase();
    let is_assigned =
        |key: &str| key.starts_with("node.labels.") || ["node.id", "node.hostname"].contains(&key);
    ["node.role==manager", "node.role!=worker"].contains(&constraint.as_str())
        || constraint.split_once("==").is_some_and(|(key, _)| is_assigned(key))
}
