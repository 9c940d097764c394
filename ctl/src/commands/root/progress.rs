//! The progress of a root CA rotation, for `cluster ca --rotate` and `cluster ca --status`.

use std::collections::BTreeSet;
use std::time::Duration;

use coffer_proto::v1::{RootNode, RootPhase, RootRotation, RootStatusResponse};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::client::Client;
use crate::exit::Failure;
use crate::out;
use crate::page::{Page, Tone};
use crate::progress::ProgressLine;

/// How long a rotation may make no progress before the operator is advised to intervene.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
const STEPS: u64 = 3;

/// The current step of a root CA rotation, as shown to the user.
struct RotationStep {
    number: u64,
    title: &'static str,
    nodes_done: u64,
}

impl RotationStep {
    fn of(rotation: &RootRotation) -> Self {
        let RootRotation { certified, trusting, .. } = *rotation;
        let (number, title, nodes_done) = match rotation.phase() {
            RootPhase::Prepared => (1, "distributing the new root", 0),
            RootPhase::Trusting => (1, "distributing the new root", trusting),
            RootPhase::Reissuing => (2, "reissuing node certificates", certified),
            RootPhase::Retiring if !rotation.is_aborted => {
                (3, "retiring the old root", trusting.min(certified))
            }
            RootPhase::Retiring | RootPhase::Withdrawing => {
                (3, "withdrawing the new root", trusting.min(certified))
            }
        };
        Self { number, title, nodes_done }
    }

    fn label(&self) -> String {
        format!("step {}/{STEPS}: {}", self.number, self.title)
    }
}

/// Shows progress until the rotation is over. Returns the final status, and the last state of the
/// rotation that was seen.
pub(super) async fn watch(
    client: &Client,
) -> Result<(RootStatusResponse, Option<RootRotation>), Failure> {
    let mut changes = client.watch_root().await?;
    let mut status = changes.changed().await?;

    let mut last = None;
    let mut progress = ProgressLine::on_stdout();
    // Every update repeats the digest and the warnings, but each is printed only once.
    let mut printed = BTreeSet::new();
    let mut changed_at = Instant::now();

    while let Some(rotation) = status.rotation.take() {
        if last.as_ref() != Some(&rotation) {
            changed_at = Instant::now();
        }

        if !progress.is_on_terminal() && printed.insert(digest_line(&rotation)) {
            out::line(digest_line(&rotation))?;
        }
        show_step(&mut progress, &rotation)?;
        warn(warnings(&rotation).into_iter().filter(|text| printed.insert(text.clone())))?;

        // If the rotation stalls, advise the operator, and then keep waiting without a timeout.
        status = match timeout_at(changed_at + STALL_TIMEOUT, changes.changed()).await {
            Ok(changed) => changed?,
            Err(_stalled) => {
                warn(stall_advice(&rotation).filter(|text| printed.insert(text.clone())))?;
                changes.changed().await?
            }
        };
        last = Some(rotation);
    }

    // Report all nodes as rotated, except after `--compromised`, which can finish before every node
    // has the new root.
    if let Some(rotation) = last.as_ref().filter(|rotation| !rotation.is_compromised) {
        out::line(counters(rotation.nodes, rotation.nodes, rotation.nodes))?;
    }
    Ok((status, last))
}

fn show_step(progress: &mut ProgressLine, rotation: &RootRotation) -> Result<(), Failure> {
    let step = RotationStep::of(rotation);
    let label = match pending_nodes(rotation) {
        Some(nodes) if progress.is_on_terminal() => format!("{} ({nodes})", step.label()),
        _ => step.label(),
    };
    progress.show(&label)?;

    // Every node goes through every step.
    let completed = (step.number - 1) * rotation.nodes + step.nodes_done;
    progress.advance(completed, STEPS * rotation.nodes);
    Ok(())
}

/// Prints the current state of a rotation.
pub(super) fn show(rotation: &RootRotation) -> Result<(), Failure> {
    let (certified, trusting) = rotated_nodes(rotation);
    out::line(digest_line(rotation))?;
    out::line(RotationStep::of(rotation).label())?;
    out::line(counters(certified, trusting, rotation.nodes))?;
    warn(waiting_for(rotation).into_iter().chain(warnings(rotation)))
}

pub(super) fn to_json(rotation: &RootRotation) -> Value {
    let step = RotationStep::of(rotation);
    let (certified, trusting) = rotated_nodes(rotation);
    let ids = |nodes: &[RootNode]| nodes.iter().map(|node| node.id.clone()).collect::<Vec<_>>();
    json!({
        "Digest": format!("sha256:{}", HEXLOWER.encode(&rotation.digest)),
        "Step": step.number,
        "Description": step.title,
        "Nodes": rotation.nodes,
        "RotatedTLSCertificates": certified,
        "RotatedCACertificates": trusting,
        "WaitingFor": ids(&rotation.missing),
        "Skipped": ids(&rotation.stale),
        "Aborted": rotation.is_aborted,
        "Compromised": rotation.is_compromised,
    })
}

pub(super) fn node_name(RootNode { id, hostname }: &RootNode) -> String {
    if hostname.is_empty() { id.clone() } else { format!("{id} ({hostname})") }
}

fn warn(warnings: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    let mut page = Page::for_stdout();
    warnings.into_iter().for_each(|text| page.entry(Tone::Warning, "  ", &text));
    Ok(page.print()?)
}

fn digest_line(rotation: &RootRotation) -> String {
    let suffix = if rotation.is_aborted { " (aborted)" } else { "" };
    format!("desired root digest: sha256:{}{suffix}", HEXLOWER.encode(&rotation.digest))
}

/// Returns how many nodes have a certificate from the desired root, and how many trust that root.
/// The daemon's counters cannot be shown directly, because they restart in each phase.
fn rotated_nodes(rotation: &RootRotation) -> (u64, u64) {
    match rotation.phase() {
        RootPhase::Prepared => (0, 0),
        RootPhase::Trusting => (0, rotation.trusting),
        RootPhase::Reissuing | RootPhase::Withdrawing => (rotation.certified, rotation.trusting),
        RootPhase::Retiring => (rotation.certified, rotation.certified.max(rotation.trusting)),
    }
}

/// Formats the two progress counters, using the same wording as Docker.
fn counters(certified: u64, trusting: u64, nodes: u64) -> String {
    format!(
        "  rotated TLS certificates: {certified}/{nodes} nodes\n  \
         rotated CA certificates: {trusting}/{nodes} nodes"
    )
}

/// Names the first node that the rotation is waiting for, briefly enough for the progress display.
fn pending_nodes(rotation: &RootRotation) -> Option<String> {
    let (first, others) = rotation.missing.split_first()?;
    let name = if first.hostname.is_empty() { &first.id } else { &first.hostname };
    let suffix = if others.is_empty() { String::new() } else { format!(" +{}", others.len()) };
    Some(format!("waiting for {name}{suffix}"))
}

fn waiting_for(rotation: &RootRotation) -> Option<String> {
    let names: Vec<_> = rotation.missing.iter().map(node_name).collect();
    (!names.is_empty()).then(|| format!("waiting for {}", names.join(", ")))
}

fn stall_advice(rotation: &RootRotation) -> Option<String> {
    Some(format!(
        "still {}. Check cofferd's log on those nodes. If a node is gone for good, remove it with \
         'coffer node rm --force'",
        waiting_for(rotation)?
    ))
}

fn warnings(rotation: &RootRotation) -> Vec<String> {
    const NOT_CROSS_SIGNED: &str = "the new root cannot be cross-signed without the old root's \
                                    key; nodes that miss this rotation must rejoin";
    let consequence = if rotation.is_compromised || rotation.lacks_cross_signature {
        "it must rejoin"
    } else {
        "it will catch up when it returns, or must rejoin if it trusts neither root"
    };
    let skipped = |node| format!("skipping unreachable node {}; {consequence}", node_name(node));
    let is_unlinked = rotation.lacks_cross_signature && !rotation.is_compromised;
    let warning = is_unlinked.then(|| NOT_CROSS_SIGNED.to_owned());
    warning.into_iter().chain(rotation.stale.iter().map(skipped)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotation() -> RootRotation {
        let node = |id: &str| vec![RootNode { id: id.to_owned(), hostname: "host".to_owned() }];
        let stale = node("n4");
        let missing = node("n2");
        RootRotation { digest: vec![0xab, 1], nodes: 4, stale, missing, ..RootRotation::default() }
    }

    #[test]
    fn progress_counters_never_decrease_during_normal_rotation() {
        for (phase, certified, trusting, expected) in [
            (RootPhase::Prepared, 4, 4, (0, 0)),
            (RootPhase::Trusting, 4, 1, (0, 1)),
            (RootPhase::Reissuing, 1, 4, (1, 4)),
            (RootPhase::Retiring, 4, 0, (4, 4)),
        ] {
            let rotation = RootRotation { phase: phase.into(), certified, trusting, ..rotation() };
            assert_eq!(rotated_nodes(&rotation), expected, "{phase:?}");
        }
    }

    #[test]
    fn skipped_and_stalled_nodes_are_named() {
        assert!(warnings(&rotation())[0].contains("n4 (host); it will catch up"));
        let rejoin = "skipping unreachable node n4 (host); it must rejoin";
        assert_eq!(warnings(&RootRotation { is_compromised: true, ..rotation() }), [rejoin]);
        let unlinked = warnings(&RootRotation { lacks_cross_signature: true, ..rotation() });
        assert!(unlinked[0].contains("cannot be cross-signed") && unlinked[1] == rejoin);
        assert_eq!(pending_nodes(&rotation()).unwrap(), "waiting for host");
        assert!(stall_advice(&rotation()).unwrap().starts_with("still waiting for n2 (host)."));
    }

    #[test]
    fn aborted_rotation_is_marked() {
        let line = digest_line(&RootRotation { is_aborted: true, ..rotation() });
        assert_eq!(line, "desired root digest: sha256:ab01 (aborted)");
    }
}
