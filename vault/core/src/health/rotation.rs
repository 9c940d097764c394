//! Warnings about rotation schedules that are stuck or have failed.

use super::{Topic, Warning};
use crate::name::SecretName;
use crate::secret::canary::Failure;
use crate::state::State;
use crate::words::quoted;

/// The maximum number of schedules that get a warning of their own.
const SCHEDULES_SHOWN: usize = 10;

impl State {
    /// Returns each secret whose schedule is stuck or has failed, with the reason.
    pub fn rotation_failures(&self) -> Vec<(SecretName, Failure)> {
        let failures = self.scheduled_secrets().filter_map(|secret| {
            let failure = secret.rotation()?.failure.clone()?;
            Some((secret.name.clone(), failure))
        });
        failures.collect()
    }
}

/// Adds the rotation warnings. None is urgent, because the current values still work.
pub(super) fn warn(failures: &[(SecretName, Failure)], warnings: &mut Vec<Warning>) {
    for (name, Failure { reason, .. }) in failures.iter().take(SCHEDULES_SHOWN) {
        warnings.push(Warning::advisory(
            format!("the scheduled rotation of {name} needs attention: {reason}"),
            format!("see its progress: coffer secret inspect --pretty {}", quoted(name.as_str())),
            Topic::for_objects("rotations-stuck", [name]),
        ));
    }
    if failures.len() > SCHEDULES_SHOWN {
        warnings.push(Warning::advisory(
            format!("more scheduled rotations need attention, {} in total", failures.len()),
            "see the NEXT ROTATION column of: coffer secret ls",
            Topic::for_objects("rotations-stuck", failures.iter().map(|(name, _)| name)),
        ));
    }
}
