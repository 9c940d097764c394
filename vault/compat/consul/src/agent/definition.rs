//! Parses service and check definitions.
//!
//! Serde's derives do not fit here: Consul ignores the case of field names, and its clients send
//! unused fields with empty values, while a field that is set but unsupported must be refused.

use coffer_proto::spec::{InstanceCheck, InstanceSpec};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::failure::Failure;
use crate::request::parse_duration;

/// The maximum size of a definition, which takes many times more memory once parsed.
const BODY_BYTES_MAX: usize = 32 << 10;
/// The limit on an ID or name, applied before it is copied into the defaults of each check.
const NAME_BYTES_MAX: usize = 256;

/// The fields of a JSON object that have not been read yet.
struct Fields(Map<String, Value>);

/// Parses a service registration, rejecting the fields that are not supported.
pub(super) fn parse_service(body: &[u8]) -> Result<InstanceSpec, Failure> {
    let mut fields = Fields::parse(body)?;
    let service: String =
        fields.take("Name")?.ok_or_else(|| Failure::invalid("Missing service name"))?;
    let id = fields.take("ID")?.unwrap_or_else(|| service.clone());
    if id.len().max(service.len()) > NAME_BYTES_MAX {
        return Err(Failure::invalid(format!("ID or Name is longer than {NAME_BYTES_MAX} bytes")));
    }

    // Clients send one check or a list, and may include empty ones.
    let single_check: Option<Map<String, Value>> = fields.take("Check")?;
    let more_checks: Vec<Map<String, Value>> = fields.take("Checks")?.unwrap_or_default();
    let mut checks: Vec<_> = single_check.into_iter().chain(more_checks).collect();
    checks.retain(|check| !check.values().all(is_unset));

    // As in Consul, the default IDs are numbered only if there are several checks.
    let is_numbered = checks.len() > 1;
    let parsed_checks = checks.into_iter().zip(1_usize..).map(|(check, number)| {
        let default_id =
            if is_numbered { format!("service:{id}:{number}") } else { format!("service:{id}") };
        parse_check(Fields(check), default_id, &service)
    });

    let instance = InstanceSpec {
        checks: parsed_checks.collect::<Result<_, _>>()?,
        address: fields.take("Address")?.unwrap_or_default(),
        port: fields.take("Port")?.unwrap_or_default(),
        tags: fields.take("Tags")?.unwrap_or_default(),
        meta: fields.take("Meta")?.unwrap_or_default(),
        id,
        service,
    };

    // Weights are not implemented, so accept only the defaults.
    fields.allow("Weights", &json!({ "Passing": 1, "Warning": 1 }));
    fields.refuse_rest()?;
    Ok(instance)
}

/// Returns the status in the body of `check/update`.
pub(super) fn parse_update(body: &[u8]) -> Result<String, Failure> {
    Ok(Fields::parse(body)?.take("Status")?.unwrap_or_default())
}

/// Returns the ID of the instance that a separate check is meant for.
pub(super) fn checked_service(body: &[u8]) -> Option<String> {
    Fields::parse(body).ok()?.take("ServiceID").ok()?
}

/// Parses a check of `service`. `id` is used unless the check has its own.
fn parse_check(mut fields: Fields, id: String, service: &str) -> Result<InstanceCheck, Failure> {
    let ttl_ms = fields.take_millis("TTL")?;
    let interval_ms = fields.take_millis("Interval")?;
    let http = fields.take("HTTP")?;
    let tcp = fields.take("TCP")?;
    let check = InstanceCheck {
        id: fields.take("CheckID")?.unwrap_or(id),
        name: fields.take("Name")?.unwrap_or_else(|| format!("Service '{service}' check")),
        timeout_ms: fields.take_millis("Timeout")?,
        deregister_after_ms: fields.take_millis("DeregisterCriticalServiceAfter")?,
        status: fields.take("Status")?.unwrap_or_else(|| "critical".to_owned()),
        ..InstanceCheck::default()
    };

    // Notes are ignored, and the other two fields may only have the value that is implemented.
    fields.take::<String>("Notes")?;
    fields.allow("Method", &json!("GET"));
    fields.allow("DisableRedirects", &json!(true));
    fields.refuse_rest()?;

    // A duration of 0 is unset.
    let is_ttl = ttl_ms > 0 && interval_ms == 0;
    let is_polled = interval_ms > 0 && ttl_ms == 0;
    let (kind, target, period_ms) = match (http, tcp) {
        (None, None) if is_ttl => ("ttl", String::new(), ttl_ms),
        (Some(url), None) if is_polled => ("http", url, interval_ms),
        (None, Some(addr)) if is_polled => ("tcp", addr, interval_ms),
        _ => {
            let message = "Invalid check: expected either a TTL, or HTTP or TCP with an Interval";
            return Err(Failure::invalid(message));
        }
    };
    Ok(InstanceCheck { kind: kind.to_owned(), target, period_ms, ..check })
}

impl Fields {
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        if body.len() > BODY_BYTES_MAX {
            return Err(Failure::invalid(format!("expected at most {BODY_BYTES_MAX} bytes")));
        }
        let invalid = |_| Failure::invalid("Request decode failed: expected a JSON object");
        serde_json::from_slice(body).map(Self).map_err(invalid)
    }

    /// Removes a field, and returns its value unless it is unset.
    fn take<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, Failure> {
        let key = self.0.keys().find(|key| is_named(key, name)).cloned();
        let value = key.and_then(|key| self.0.remove(&key)).filter(|value| !is_unset(value));
        let invalid = |_| Failure::invalid(format!("Request decode failed: invalid {name}"));
        value.map(serde_json::from_value).transpose().map_err(invalid)
    }

    /// Removes a duration, given as text or in nanoseconds. Returns 0 if it is unset.
    fn take_millis(&mut self, name: &str) -> Result<u64, Failure> {
        let nanos = match self.take(name)? {
            None => Some(0),
            Some(Value::String(text)) => parse_duration(&text).map(|time| time.as_nanos()),
            Some(other) => other.as_u64().map(u128::from),
        };
        nanos.and_then(|nanos| nanos.div_ceil(1_000_000).try_into().ok()).ok_or_else(|| {
            Failure::invalid(format!("Request decode failed: {name} must be a duration like 10s"))
        })
    }

    /// Removes a field if its value matches Coffer's fixed behavior.
    fn allow(&mut self, name: &str, expected: &Value) {
        self.0.retain(|key, value| !is_named(key, name) || value != expected);
    }

    fn refuse_rest(self) -> Result<(), Failure> {
        let Some((name, _)) = self.0.iter().find(|(_, value)| !is_unset(value)) else {
            return Ok(());
        };
        Err(Failure::unsupported(&format!("the field {name:?}"), "remove it from the definition"))
    }
}

fn is_named(key: &str, name: &str) -> bool {
    key.replace('_', "").eq_ignore_ascii_case(name)
}

/// Returns whether a value is one that Go's clients send for a field that was not set.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}
