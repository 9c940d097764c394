//! Displays the managers' verdict on a change, for `--wait`.

use std::fmt::Write as _;

use coffer_core::words::quoted;
use coffer_proto::v1::{ChangeState, SuggestedRollback, Verdict};

use crate::args::WaitFor;
use crate::out;

/// Returns whether a verdict is good enough for what the user is waiting for.
pub(super) fn satisfies(verdict: &Verdict, goal: WaitFor) -> bool {
    verdict.state() == ChangeState::Done
        || verdict.state() == ChangeState::Stale && goal != WaitFor::Opened
}

/// Returns the lines to append to the error for a failed change, each starting with a newline.
pub(super) fn advice(verdict: &Verdict) -> String {
    let commands: Vec<_> = verdict.rollbacks.iter().map(rollback_command).collect();
    let mut advice = match commands.as_slice() {
        [] => String::new(),
        [command] => format!("\nTo undo the likely cause, run: {command}"),
        _ => format!(
            "\nAny of these changes may be the cause. Roll back the wrong ones, and any that must match them:\n  {}",
            commands.join("\n  ")
        ),
    };

    if !verdict.paused_volume.is_empty() {
        write!(
            advice,
            "\nIf the value is right, but its server has not been restarted yet, go on with: coffer volume update --skip-failing {}",
            out::printable(&verdict.paused_volume)
        )
        .ok();
    }
    advice
}

fn rollback_command(rollback: &SuggestedRollback) -> String {
    let SuggestedRollback { name, version, .. } = rollback;
    let class = rollback.class();
    out::printable(&format!("coffer {class} rollback --wait --to {version} {}", quoted(name)))
}
