//! Warnings about managers that cannot unlock themselves.

use super::{HealthFacts, Topic, Warning};

/// Facts about the managers' unlock commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnlockFacts {
    pub has_command: bool,
    /// Why this manager's command would not unlock its disk.
    pub problem: Option<String>,
    /// Whether any other reachable manager has a command.
    pub has_peer_with_command: bool,
    /// The hostnames of the other reachable managers that have none.
    pub peers_without_command: Vec<String>,
}

impl HealthFacts {
    /// Returns whether this manager is expected to unlock itself after a restart, but would not.
    pub fn would_stay_locked(&self) -> bool {
        self.unlock.problem.is_some() || self.expects_commands() && !self.unlock.has_command
    }

    /// Returns whether every manager should have an unlock command. If none has one, the operator
    /// has chosen to enter the key manually.
    fn expects_commands(&self) -> bool {
        self.has_autolock && (self.unlock.has_command || self.unlock.has_peer_with_command)
    }
}

/// Returns a locked manager's warnings, given the last failure of its unlock command.
pub fn locked_warnings(failure: Option<&str>) -> Vec<Warning> {
    let mut warnings = Vec::new();
    if let Some(failure) = failure {
        warnings.push(Warning::urgent(
            format!("the unlock command has not unlocked this manager: {failure}"),
            "if the cause cannot be fixed, enter the key: coffer cluster unlock",
            Topic::for_cluster("unlock-failed"),
        ));
    }
    warnings
}

pub(super) fn warn_about_local_command(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    if let Some(problem) = &facts.unlock.problem {
        let name = &facts.hostname;
        warnings.push(Warning::advisory(
            format!("manager {name} would stay locked after a restart: {problem}"),
            format!("check --unlock-command on {name}, which is retried automatically; until it works, keep the unlock key at hand"),
            Topic::for_manager("would-stay-locked", name),
        ));
    }
}

pub(super) fn warn_about_missing_commands(facts: &HealthFacts, warnings: &mut Vec<Warning>) {
    if !facts.expects_commands() {
        return;
    }
    let local = (!facts.unlock.has_command).then_some(&facts.hostname);
    let mut names: Vec<_> = facts.unlock.peers_without_command.iter().chain(local).collect();
    names.sort();
    for name in names {
        warnings.push(Warning::advisory(
            format!("manager {name} has no unlock command, so it would stay locked after a restart"),
            format!("set COFFERD_UNLOCK_COMMAND on {name} as on the other managers, restart cofferd, and enter the key once: coffer cluster unlock"),
            Topic::for_manager("no-unlock-command", name),
        ));
    }
}
