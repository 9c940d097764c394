//! Encoding of registered service instances and their commands.

use coffer_core::catalog::Health;
use coffer_core::catalog::registration::{CheckReport, Owner, Registration, RegistrationAction};
use coffer_core::id::ObjectId;
use coffer_core::state::command::{Action, ServiceAction};
use coffer_proto::stored;
use coffer_proto::stored::registration_action::Action as Stored;
use coffer_service_spec::instance;

use super::workload::valid;
use super::{CodecError, access, required};

pub(super) fn action_to(action: &RegistrationAction) -> stored::RegistrationAction {
    let action = match action {
        RegistrationAction::Register(registration) => Stored::Register(record_to(registration)),
        RegistrationAction::Deregister(serial) => Stored::Deregister(serial.to_string()),
        RegistrationAction::Report(report) => Stored::Report(report_to(report)),
    };
    stored::RegistrationAction { action: Some(action) }
}

pub(super) fn action_from(action: stored::RegistrationAction) -> Result<Action, CodecError> {
    let action = match action.action.ok_or(CodecError::UnknownAction)? {
        Stored::Register(registration) => {
            RegistrationAction::Register(Box::new(record_from(registration)?))
        }
        Stored::Deregister(serial) => RegistrationAction::Deregister(ObjectId::parse(&serial)?),
        Stored::Report(report) => {
            RegistrationAction::Report(valid("report", report_from(&report))?)
        }
    };
    Ok(Action::Service(ServiceAction::Registration(action)))
}

pub(super) fn record_to(record: &Registration) -> stored::Registration {
    stored::Registration {
        serial: record.serial.to_string(),
        owner_id: record.owner.id.to_string(),
        owner: record.owner.name.to_string(),
        agent: record.agent.to_string(),
        spec: Some(instance::to_message(&record.spec)),
    }
}

pub(super) fn record_from(record: stored::Registration) -> Result<Registration, CodecError> {
    let id = ObjectId::parse(&record.owner_id)?;
    let name = access::subject_from(&record.owner)?;
    Ok(Registration {
        serial: ObjectId::parse(&record.serial)?,
        owner: Owner { id, name },
        agent: valid("agent", record.agent.parse().ok())?,
        spec: valid("spec", instance::from_message(required("spec", record.spec)?).ok())?,
    })
}

fn report_to(report: &CheckReport) -> stored::CheckReport {
    let changed = report.changed.iter().map(|(serial, statuses)| stored::CheckStatuses {
        serial: serial.to_string(),
        statuses: statuses.iter().map(|status| status.as_str().to_owned()).collect(),
    });
    let expired = report.expired.iter().map(ToString::to_string).collect();
    stored::CheckReport { changed: changed.collect(), expired }
}

fn report_from(report: &stored::CheckReport) -> Option<CheckReport> {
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
