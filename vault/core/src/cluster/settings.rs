//! Cluster-wide settings other than autolock, backups and the root CA.

use std::collections::BTreeMap;
use std::fmt;

use coffer_pki::leaf::LIFETIME_MIN_SECS;

use crate::cluster::api_port::{ApiChange, ApiSettings};
use crate::labels::{Labels, LabelsError};
use crate::limits::{CERTIFICATE_LIFETIME_SECS_MAX, TASK_HISTORY, TASK_HISTORY_MAX};
use crate::time::format_duration;

/// The default time for which a removed secret can be undeleted.
const KEEP_DELETED_SECS_DEFAULT: u64 = 7 * 86_400;
const KEEP_DELETED_SECS_MAX: u64 = 365 * 86_400;

/// A cluster's settings. The certificate lifetime is stored with the root CA state instead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The number of tasks to keep for each slot, if configured.
    pub task_history: Option<u32>,
    /// The time for which a removed secret can be undeleted, if configured.
    pub keep_deleted_secs: Option<u64>,
    pub labels: Labels,
    /// A counter that Docker clients increment to request a root CA rotation.
    pub force_rotate: u64,
    pub api: ApiSettings,
}

impl Settings {
    /// Returns the time for which a removed secret can be undeleted.
    pub fn deleted_kept_secs(&self) -> u64 {
        self.keep_deleted_secs.unwrap_or(KEEP_DELETED_SECS_DEFAULT)
    }

    /// Returns the number of tasks to keep for each slot, including the current one.
    pub fn tasks_kept(&self) -> usize {
        self.task_history.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(TASK_HISTORY)
    }
}

/// A partial update to the settings. Unset fields keep their current values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsChange {
    pub task_history: Option<u32>,
    pub keep_deleted_secs: Option<u64>,
    /// The lifetime of node certificates issued after this change.
    pub cert_expiry_secs: Option<u64>,
    /// Replaces all existing labels.
    pub labels: Option<Labels>,
    pub force_rotate: Option<u64>,
    pub api: ApiChange,
}

/// An error for a setting that is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error(
        "--task-history-limit must be 0 to {TASK_HISTORY_MAX}, not {0}: managers keep the history in memory, so it cannot be unlimited"
    )]
    TaskHistory(i64),
    /// The message matches Swarm's.
    #[error("minimum certificate expiry time is: 1h0m0s")]
    ShortExpiry,
    #[error("maximum certificate expiry time is: {}h0m0s", CERTIFICATE_LIFETIME_SECS_MAX / 3_600)]
    LongExpiry,
    #[error("--keep-deleted must be at most {}d", KEEP_DELETED_SECS_MAX / 86_400)]
    KeepDeleted,
    #[error(transparent)]
    Labels(#[from] LabelsError),
}

impl SettingsChange {
    /// Builds an update, checking that each setting is in range.
    pub fn parse(
        task_history: Option<i64>,
        cert_expiry_secs: Option<u64>,
        labels: Option<BTreeMap<String, String>>,
        force_rotate: Option<u64>,
    ) -> Result<Self, SettingsError> {
        let check_limit = |requested: i64| {
            let limit = u32::try_from(requested).ok().filter(|limit| *limit <= TASK_HISTORY_MAX);
            limit.ok_or(SettingsError::TaskHistory(requested))
        };
        match cert_expiry_secs {
            Some(secs) if secs < LIFETIME_MIN_SECS => Err(SettingsError::ShortExpiry),
            Some(secs) if secs > CERTIFICATE_LIFETIME_SECS_MAX => Err(SettingsError::LongExpiry),
            Some(_) | None => Ok(Self {
                task_history: task_history.map(check_limit).transpose()?,
                cert_expiry_secs,
                labels: labels.map(Labels::parse).transpose()?,
                force_rotate,
                ..Self::default()
            }),
        }
    }

    /// Adds the retention period of deleted secrets, checking that it is in range.
    pub fn with_deleted_retention(
        self,
        keep_deleted_secs: Option<u64>,
    ) -> Result<Self, SettingsError> {
        if keep_deleted_secs.is_some_and(|secs| secs > KEEP_DELETED_SECS_MAX) {
            return Err(SettingsError::KeepDeleted);
        }
        Ok(Self { keep_deleted_secs, ..self })
    }

    /// Returns whether the update changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Formats the new values for the audit log, under the names of their flags.
impl fmt::Display for SettingsChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { task_history, keep_deleted_secs, cert_expiry_secs, labels, force_rotate, api } =
            self;
        let ApiChange { addr, names, certificate, consul, dns, balancers, min_tls } = api;

        let settings = [
            ("task-history-limit", task_history.map(|limit| limit.to_string())),
            ("keep-deleted", keep_deleted_secs.map(format_duration)),
            ("cert-expiry", cert_expiry_secs.map(format_duration)),
            ("labels", labels.as_ref().map(|labels| list(labels.as_map().keys()))),
            ("force-rotate", force_rotate.map(|count| count.to_string())),
            ("api-addr", addr.map(|addr| addr.to_string())),
            ("api-name", names.as_ref().map(|names| list(names.as_slice()))),
            ("api-cert", certificate.map(|source| list(source.secrets().iter().flatten()))),
            ("consul-addr", consul.map(|addr| addr.to_string())),
            ("dns-addr", dns.map(|addr| addr.to_string())),
            ("load-balancer", balancers.as_ref().map(|balancers| list(balancers.to_strings()))),
            ("min-tls", min_tls.map(|version| version.as_str().to_owned())),
        ];

        f.write_str("set")?;
        for (name, value) in settings {
            let Some(value) = value else { continue };
            write!(f, " {name}={value}")?;
        }
        Ok(())
    }
}

/// Formats the value of a flag that takes a list.
fn list(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "none".to_owned() } else { items.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_settings_are_rejected() {
        use SettingsError::{LongExpiry, ShortExpiry, TaskHistory};
        for (history, expiry_secs, expected) in [
            (0, 3_600, None),
            (100, CERTIFICATE_LIFETIME_SECS_MAX, None),
            (-1, 3_600, Some(TaskHistory(-1))),
            (101, 3_600, Some(TaskHistory(101))),
            (5, 3_599, Some(ShortExpiry)),
            (5, CERTIFICATE_LIFETIME_SECS_MAX + 1, Some(LongExpiry)),
        ] {
            let parsed = SettingsChange::parse(Some(history), Some(expiry_secs), None, None);
            assert_eq!(parsed.err(), expected, "{history} {expiry_secs}");
        }
    }
}
