//! Converts a registered instance to and from the message that the API and the log share.

use coffer_core::catalog::Health;
use coffer_core::catalog::instance_spec::InstanceError::{self, Field};
use coffer_core::catalog::instance_spec::{CheckSpec, InstanceSpec, Probe};
use coffer_core::labels::Labels;
use coffer_core::name::ServiceName;
use coffer_proto::spec;

pub fn to_message(instance: &InstanceSpec) -> spec::InstanceSpec {
    let checks = instance.checks.iter().map(|check| spec::InstanceCheck {
        id: check.id.clone(),
        name: check.name.clone(),
        kind: check.kind().as_str().to_owned(),
        target: check.probe.as_ref().map_or_default(Probe::to_string),
        period_ms: check.period_ms,
        timeout_ms: check.timeout_ms,
        deregister_after_ms: check.deregister_after_ms,
        status: check.status.as_str().to_owned(),
    });
    spec::InstanceSpec {
        id: instance.id.clone(),
        service: instance.service.to_string(),
        address: instance.address.map_or_default(|address| address.to_string()),
        port: instance.port.into(),
        tags: instance.tags.to_vec(),
        meta: instance.meta.as_map().clone(),
        checks: checks.collect(),
    }
}

pub fn from_message(message: spec::InstanceSpec) -> Result<InstanceSpec, InstanceError> {
    let address = (!message.address.is_empty()).then(|| message.address.parse()).transpose();
    let instance = InstanceSpec {
        id: message.id,
        service: ServiceName::parse(&message.service)
            .map_err(|_| Field("Name", "up to 63 letters and digits, with '-' or '_' inside"))?,
        address: address.map_err(|_| Field("Address", "an IP address, or none for your own"))?,
        port: message.port.try_into().map_err(|_| Field("Port", "a number from 0 to 65535"))?,
        tags: message.tags.into(),
        meta: Labels::parse(message.meta).map_err(|_| InstanceError::TooLarge)?,
        checks: message.checks.into_iter().map(decode_check).collect::<Result<_, _>>()?,
    };
    instance.bounded()
}

pub fn parse_status(text: &str) -> Result<Health, InstanceError> {
    Health::parse(text).ok_or(Field("check status", "passing, warning or critical"))
}

fn decode_check(check: spec::InstanceCheck) -> Result<CheckSpec, InstanceError> {
    let probe = match check.kind.as_str() {
        "ttl" => None,
        "http" => Some(Probe::parse_http(&check.target)?),
        "tcp" => Some(Probe::parse_tcp(&check.target)?),
        _ => return Err(Field("check type", "ttl, http or tcp")),
    };
    Ok(CheckSpec {
        id: check.id,
        name: check.name,
        probe,
        period_ms: check.period_ms,
        timeout_ms: check.timeout_ms,
        deregister_after_ms: check.deregister_after_ms,
        status: parse_status(&check.status)?,
    })
}
