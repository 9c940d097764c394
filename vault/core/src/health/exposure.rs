//! The checklists of open cases, and a reminder about nodes that were removed by force.

use super::{Topic, Warning};
use crate::access::{Kind, Permissions, Verb};
use crate::id::NodeId;
use crate::state::State;
use crate::time::Timestamp;
use crate::words::truncated_list;

const CASES_SHOWN: usize = 10;
const ITEMS_SHOWN: usize = 10;
/// How long `status` mentions a node that was removed by force.
const REMINDER_NS: u64 = 7 * 86_400 * 1_000_000_000;

/// The open cases and suspect nodes that one caller may see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExposureFacts {
    cases: Vec<Checklist>,
    suspect_nodes: Vec<(NodeId, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Checklist {
    number: u64,
    title: String,
    /// The open items, each with its state.
    open: Vec<String>,
    total: usize,
}

impl State {
    /// Returns the open cases and the suspect nodes that a caller may see.
    pub fn exposure_facts(&self, permissions: &Permissions, now: Timestamp) -> ExposureFacts {
        let mut facts = ExposureFacts::default();
        for case in self.exposure().open_cases() {
            let visible =
                case.items.values().filter(|item| permissions.may_see_item(&case.subject, item));
            let (closed, mut open): (Vec<_>, Vec<_>) =
                visible.partition(|item| item.state.is_closed());
            if open.is_empty() {
                continue;
            }

            open.sort_by_key(|item| (item.kind, item.name()));
            facts.cases.push(Checklist {
                number: case.number,
                title: permissions.case_title(case).to_owned(),
                open: open.iter().map(|item| format!("{} ({})", item.name(), item.state)).collect(),
                total: open.len().saturating_add(closed.len()),
            });
        }

        // Remind only those who may remove nodes. That permission does not depend on a node's name,
        // so the name that is checked is empty.
        for (id, node) in &self.exposure().removed_nodes {
            let is_recent = now.since(node.at) < REMINDER_NS;
            if node.is_suspect && is_recent && permissions.may(Verb::Remove, Kind::Node, "") {
                facts.suspect_nodes.push((*id, node.hostname.clone()));
            }
        }

        facts
    }
}

impl ExposureFacts {
    /// Returns the text and the hint of a note for `status`.
    pub fn note(&self) -> Option<(String, String)> {
        let (first, _) = self.suspect_nodes.first()?;
        let names: Vec<_> = self.suspect_nodes.iter().map(|(_, name)| name.clone()).collect();
        Some((
            format!(
                "these nodes knew secrets when they were removed by force: {}",
                truncated_list(&names, ITEMS_SHOWN)
            ),
            format!("if one was lost or stolen, open a case: coffer exposure open node:{first}"),
        ))
    }
}

pub(super) fn warn(facts: &ExposureFacts, warnings: &mut Vec<Warning>) {
    for (position, Checklist { number, title, open, total }) in (0..=CASES_SHOWN).zip(&facts.cases)
    {
        // The last warning also stands for the cases after it.
        let count = if position == CASES_SHOWN { usize::MAX } else { 1 };
        let cases = facts.cases.iter().skip(position).take(count);
        let hint = match cases.len() {
            1 => format!("see what to do: coffer exposure case:{number}"),
            _ => format!("see all {} open cases: coffer exposure ls", facts.cases.len()),
        };
        let names = cases
            .flat_map(|case| case.open.iter().map(|item| format!("case:{} {item}", case.number)));
        let list = truncated_list(open, ITEMS_SHOWN);
        warnings.push(Warning::advisory(
            format!("case {number} ({title}) has open items, {} of {total}: {list}", open.len()),
            hint,
            Topic::for_objects("cases-open", names),
        ));
    }
}
