//! Encoding of registered service instances and their commands.

use coffer_core::catalog::Health;
use coffer_core::catalog::registration::{CheckReport, Owner, Registration, RegistrationAction};
use coffer_core::id::ObjectId;
use coffer_core::state::command::{Action, ServiceAction};
use coffer_proto::stored;
use coffer_proto::stored::registration_action::Action as Stored;
use coffer_service_spec::instance;

use super::workload::require_in_range;
use super::{CodecError, access, required};

pub(super) fn encode_action(action: &RegistrationAction) -> stored::RegistrationAction {
    let action = match action {
        RegistrationAction::Register(registration) => Stored::Register(encode_record(registration)),
        RegistrationAction::Deregister(serial) => Stored::Deregister(serial.to_string()),
        RegistrationAction::Report(report) => Stored::Report(encode_report(report)),
    };
    stored::RegistrationAction { action: Some(action) }
}

pub(super) fn decode_action(action: stored::RegistrationAction) -> Result<Action, CodecError> {
    let action = match action.action.ok_or(CodecError::UnknownAction)? {
        Stored::Register(registration) => {
            RegistrationAction::Register(Box::new(decode_record(registration)?))
        }
        Stored::Deregister(serial) => RegistrationAction::Deregister(ObjectId::parse(&serial)?),
        Stored::Report(report) => {
            RegistrationAction::Report(require_in_range("report", decode_report(&report))?)
        }
    };
    Ok(Action::Service(ServiceAction::Registration(action)))
}

pub(super) fn encode_record(record: &Registration) -> stored::Registration {
    stored::Registration {
        serial: record.serial.to_string(),
        owner_id: record.owner.id.to_string(),
        owner: record.owner.name.to_string(),
        agent: record.agent.to_string(),
        spec: Some(instance::to_message(&record.spec)),
    }
}

pub(super) fn decode_record(record: stored::Registration) -> Result<Registration, CodecError> {
    let id = ObjectId::parse(&record.owner_id)?;
    let name = access::decode_identity_name(&record.owner)?;
    Ok(Registration {
        serial: ObjectId::parse(&record.serial)?,
        owner: Owner { id, name },
        agent: require_in_range("agent", record.agent.parse().ok())?,
        spec: require_in_range(
            "spec",
            instance::from_message(required("spec", record.spec)?).ok(),
        )?,
    })
}

fn encode_report(report: &CheckReport) -> stored::CheckReport {
    let changed = report.changed.iter().map(|(serial, statuses)| stored::CheckStatuses {
        serial: serial.to_string(),
        statuses: statuses.iter().map(|status| status.as_str().to_owned()).collect(),
    });
    let expired = report.expired.iter().map(ToString::to_string).collect();
    stored::CheckReport { changed: changed.collect(), expired }
}

fn decode_report(report: &stored::CheckReport) -> Option<CheckReport> {
    let changed = report.changed.iter().map(|change| {
        let statuses = change.statuses.iter().map(|text| Health::parse(text));
        ObjectId::parse(&change.serial).ok().zip(statuses.collect::<Option<Vec<_>>>())
    });
    let expired = report.expired.iter().map(|serial| ObjectId::parse(serial).ok());
    Some(CheckReport {
        changed: changed.collect::<Option<_>>()?,
        expired: expired.collect::<Option<_>>()?,
    })
}
