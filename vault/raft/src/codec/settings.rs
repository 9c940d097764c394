//! Encoding of the cluster settings.

use coffer_core::cluster::settings::{Settings, SettingsChange};
use coffer_core::labels::Labels;
use coffer_proto::stored;

use super::CodecError;

/// Encodes the settings. Returns `None` for the defaults, so that the field is omitted from the
/// cluster record.
pub(super) fn settings_to(settings: &Settings) -> Option<stored::Settings> {
    (*settings != Settings::default()).then(|| stored::Settings {
        task_history: settings.task_history,
        labels: settings.labels.as_map().clone(),
        force_rotate: settings.force_rotate,
    })
}

pub(super) fn settings_from(stored: stored::Settings) -> Result<Settings, CodecError> {
    let stored::Settings { task_history, labels, force_rotate } = stored;
    Ok(Settings { task_history, labels: Labels::parse(labels)?, force_rotate })
}

pub(super) fn change_to(change: &SettingsChange) -> stored::ChangeSettings {
    let labels = |labels: &Labels| stored::Labels { labels: labels.as_map().clone() };
    stored::ChangeSettings {
        task_history: change.task_history,
        cert_expiry_secs: change.cert_expiry_secs,
        labels: change.labels.as_ref().map(labels),
        force_rotate: change.force_rotate,
    }
}

pub(super) fn change_from(stored: stored::ChangeSettings) -> Result<SettingsChange, CodecError> {
    let stored::ChangeSettings { task_history, cert_expiry_secs, labels, force_rotate } = stored;
    let labels = labels.map(|labels| Labels::parse(labels.labels)).transpose()?;
    Ok(SettingsChange { task_history, cert_expiry_secs, labels, force_rotate })
}
