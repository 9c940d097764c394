//! Parses the settings in a swarm spec. Unsupported settings are rejected with an error that names
//! them.

use coffer_proto::v1;
use coffer_service_spec::request_json::JsonObject;
use serde_json::{Value, json};

use crate::http_error::HttpError;

const SECOND_NS: u64 = 1_000_000_000;
/// Docker's network defaults.
pub(crate) const ADDRESS_POOL: &str = "10.0.0.0/8";
pub(crate) const SUBNET_SIZE: u64 = 24;
pub(crate) const DATA_PATH_PORT: u64 = 4_789;

const SET_AUTOMATICALLY: &str = "managers set this automatically, so omit this option";
const NO_OVERLAY: &str = "there are no overlay networks, so omit this option";

/// The settings that cannot be changed: section, field, Docker's default, and the CLI flag if there
/// is one.
const FIXED: &[(&str, &str, u64, Option<&str>)] = &[
    ("Raft", "SnapshotInterval", 10_000, Some("--snapshot-interval")),
    ("Raft", "KeepOldSnapshots", 0, Some("--max-snapshots")),
    ("Raft", "LogEntriesForSlowFollowers", 500, None),
    ("Raft", "ElectionTick", 10, None),
    ("Raft", "HeartbeatTick", 1, None),
    ("Dispatcher", "HeartbeatPeriod", 5 * SECOND_NS, Some("--dispatcher-heartbeat")),
];

/// Builds an error for an unsupported setting, naming both the CLI flag and the API field.
pub(crate) fn refuse(flag: Option<&str>, field: &str, hint: &str) -> HttpError {
    let name = flag.map_or_else(|| field.to_owned(), |flag| format!("{flag} ({field})"));
    let error = HttpError::unsupported(&name);
    HttpError { message: format!("{}: {hint}", error.message), ..error }
}

/// Returns the spec as JSON, without autolock and external CAs.
pub(crate) fn to_json(settings: &v1::ClusterSettings) -> Value {
    let mut spec = json!({
        "Name": "default",
        "Labels": settings.labels.clone().unwrap_or_default().labels,
        "Orchestration": { "TaskHistoryRetentionLimit": settings.task_history_limit() },
        "Raft": {},
        "Dispatcher": {},
        "CAConfig": {
            "NodeCertExpiry": settings.cert_expiry_secs().saturating_mul(SECOND_NS),
            "ForceRotate": settings.force_rotate(),
        },
        "TaskDefaults": {},
    });
    for (section, field, default, _) in FIXED {
        spec[section][field] = (*default).into();
    }
    spec
}

/// Parses the settings in a spec, rejecting unsupported ones.
pub(crate) fn parse(spec: JsonObject<'_>) -> Result<v1::ClusterSettings, HttpError> {
    refuse_fixed(spec)?;

    let orchestration = spec.object("Orchestration")?;
    let ca_config = spec.object("CAConfig")?;
    let history_field = "TaskHistoryRetentionLimit";
    orchestration.reject_unknown_fields(&[history_field])?;
    ca_config.reject_unknown_fields(&[
        "NodeCertExpiry",
        "ForceRotate",
        "ExternalCAs",
        "SigningCACert",
        "SigningCAKey",
    ])?;

    let labels = if spec.has("Labels") { Some(spec.labels("Labels")?) } else { None };

    // Go clients send 0 for an unset field, so 0 counts as unset here and for `ForceRotate`.
    let expiry_ns = ca_config.number("NodeCertExpiry")?.filter(|nanos| *nanos != 0);

    // The history limit is the exception, because 0 is a valid limit.
    let mut task_history_limit = None;
    if orchestration.has(history_field) {
        task_history_limit = Some(orchestration.signed_number(history_field)?);
    }

    Ok(v1::ClusterSettings {
        task_history_limit,
        cert_expiry_secs: expiry_ns.map(|nanos| nanos / SECOND_NS),
        labels: labels.map(|labels| v1::Labels { labels }),
        force_rotate: ca_config.number("ForceRotate")?.filter(|count| *count != 0),
        ..Default::default()
    })
}

/// Returns only the settings that differ from the current ones, since clients send back the entire
/// spec.
pub(crate) fn changed_settings(
    requested: v1::ClusterSettings,
    current: &v1::ClusterSettings,
) -> v1::ClusterSettings {
    fn if_changed<T: PartialEq>(requested: Option<T>, current: Option<&T>) -> Option<T> {
        requested.filter(|requested| Some(requested) != current)
    }
    v1::ClusterSettings {
        task_history_limit: if_changed(
            requested.task_history_limit,
            current.task_history_limit.as_ref(),
        ),
        cert_expiry_secs: if_changed(requested.cert_expiry_secs, current.cert_expiry_secs.as_ref()),
        labels: if_changed(requested.labels, current.labels.as_ref()),
        force_rotate: if_changed(requested.force_rotate, current.force_rotate.as_ref()),
        ..Default::default()
    }
}

/// Returns the settings of a new swarm.
pub(crate) fn defaults() -> v1::ClusterSettings {
    v1::ClusterSettings {
        task_history_limit: i64::try_from(coffer_core::limits::TASK_HISTORY).ok(),
        cert_expiry_secs: Some(coffer_pki::leaf::LIFETIME_DEFAULT_SECS),
        labels: Some(v1::Labels::default()),
        force_rotate: Some(0),
        ..Default::default()
    }
}

/// Rejects a spec that changes a setting that Coffer does not let users choose.
fn refuse_fixed(spec: JsonObject<'_>) -> Result<(), HttpError> {
    spec.reject_unknown_fields(&[
        "Name",
        "Labels",
        "Orchestration",
        "Raft",
        "Dispatcher",
        "CAConfig",
        "TaskDefaults",
        "EncryptionConfig",
    ])?;
    if !["", "default"].contains(&spec.text("Name")?.as_str()) {
        return Err(HttpError::bad_request("swarm spec must be named \"default\""));
    }

    for &(section, field, default, flag) in FIXED {
        if !is_default(spec.object(section)?, field, default) {
            return Err(refuse(flag, &format!("{section}.{field}"), SET_AUTOMATICALLY));
        }
    }

    // These two sections have no supported fields apart from the fixed ones.
    let fixed_fields: Vec<_> = FIXED.iter().map(|(_, field, ..)| *field).collect();
    spec.object("Raft")?.reject_unknown_fields(&fixed_fields)?;
    spec.object("Dispatcher")?.reject_unknown_fields(&fixed_fields)?;

    spec.object("EncryptionConfig")?.reject_unknown_fields(&["AutoLockManagers"])?;
    // Docker defines only `LogDriver` in `TaskDefaults`, so the error can name it.
    let result = spec.object("TaskDefaults")?.reject_unknown_fields(&[]);
    result.map_err(|_| refuse(None, "TaskDefaults.LogDriver", "set it on each service instead"))
}

/// Rejects overlay network options in `init` and `join` requests.
pub(crate) fn refuse_overlay(fields: JsonObject<'_>) -> Result<(), HttpError> {
    let has_default_pool = fields.texts("DefaultAddrPool")?.iter().all(|pool| pool == ADDRESS_POOL);
    let has_default_size = is_default(fields, "SubnetSize", SUBNET_SIZE);
    let options = [
        (has_default_pool, "--default-addr-pool", "DefaultAddrPool"),
        (has_default_size, "--default-addr-pool-mask-length", "SubnetSize"),
        (fields.text("DataPathAddr")?.is_empty(), "--data-path-addr", "DataPathAddr"),
        (is_default(fields, "DataPathPort", DATA_PATH_PORT), "--data-path-port", "DataPathPort"),
    ];
    match options.into_iter().find(|(is_unchanged, ..)| !is_unchanged) {
        Some((_, flag, field)) => Err(refuse(Some(flag), field, NO_OVERLAY)),
        None => Ok(()),
    }
}

/// Returns whether a numeric field is unset or equal to its default.
fn is_default(fields: JsonObject<'_>, field: &str, default: u64) -> bool {
    fields.number(field).is_ok_and(|number| [0, default].contains(&number.unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_settings(spec: &Value) -> Result<v1::ClusterSettings, String> {
        let requested =
            parse(JsonObject::from_value(spec).unwrap()).map_err(|error| error.message)?;
        Ok(changed_settings(requested, &defaults()))
    }

    #[test]
    fn client_defaults_change_nothing() {
        let from_go_client = json!({ "Labels": null, "Orchestration": {}, "CAConfig": {}, "TaskDefaults": {},
            "Raft": { "ElectionTick": 0, "HeartbeatTick": 0 }, "Dispatcher": {} });
        for spec in [json!(null), from_go_client, to_json(&defaults())] {
            assert_eq!(parse_settings(&spec), Ok(v1::ClusterSettings::default()), "{spec}");
        }
    }

    #[test]
    fn settings_round_trip() {
        let settings = v1::ClusterSettings {
            task_history_limit: Some(0),
            cert_expiry_secs: Some(7_200),
            labels: Some(v1::Labels { labels: [("a".into(), "b".into())].into() }),
            force_rotate: Some(6_000_000_000_000),
            keep_deleted_secs: None,
            api: None,
        };
        assert_eq!(parse_settings(&to_json(&settings)), Ok(settings));
    }

    #[test]
    fn unsupported_settings_are_named_in_the_error() {
        for (spec, expected_prefix) in [
            (json!({ "Raft": { "SnapshotInterval": 5 } }), "--snapshot-interval (Raft.Snap"),
            (json!({ "Raft": { "KeepOldSnapshots": 1 } }), "--max-snapshots"),
            (json!({ "Raft": { "ElectionTick": 3 } }), "Raft.ElectionTick is not"),
            (json!({ "Dispatcher": { "HeartbeatPeriod": -1 } }), "--dispatcher-heartbeat"),
            (json!({ "TaskDefaults": { "LogDriver": { "Name": "syslog" } } }), "TaskDefaults"),
            (json!({ "Orchestration": { "Other": 1 } }), "Other"),
            (json!({ "Other": 1 }), "Other"),
        ] {
            let error = parse_settings(&spec).unwrap_err();
            assert!(error.starts_with(expected_prefix), "{spec}: {error}");
        }
        let default_options = json!({ "DefaultAddrPool": [ADDRESS_POOL], "SubnetSize": 24 });
        assert_eq!(refuse_overlay(JsonObject::from_value(&default_options).unwrap()), Ok(()));
        for (init, name) in [
            (json!({ "DefaultAddrPool": ["2.0.0.0/16"] }), "--default-addr-pool ("),
            (json!({ "SubnetSize": 26 }), "--default-addr-pool-mask-length"),
            (json!({ "DataPathAddr": "eth0" }), "--data-path-addr"),
            (json!({ "DataPathPort": 4242 }), "--data-path-port"),
        ] {
            let error = refuse_overlay(JsonObject::from_value(&init).unwrap()).unwrap_err().message;
            assert!(error.starts_with(name), "{init}: {error}");
        }
    }
}
