//! Encoding of the workload CA, its profiles and its certificates.

use std::sync::Arc;

use coffer_core::id::{NodeId, ObjectId, ServiceId, TaskId};
use coffer_core::keys::seal::Sealed;
use coffer_core::workload::{
    Authority, Ca, CertAction, CertificateRequest, Charge, Holding, Phase, Profile, ProfileSpec,
    Record, Replacement, Requester, ServiceRevision, SharedCertificate, StoredKey,
    TaskCertificateReport, Variables, Workload,
};
use coffer_pki::workload::{Name, Reason, Revocation, Serial, Usage};
use coffer_proto::stored;
use coffer_proto::stored::cert_action::Action as Stored;
use coffer_proto::stored::workload_part::Part;

use super::command::decode_all;
use super::common::{decode_sealed, encode_sealed, parse_all, parse_optional};
use super::{CodecError, access, required};

// The values of `CertRecord::requester_kind`. Each kind has its own list of IDs in `requester`.
const USER_KIND: u32 = 0;
const SERVICE_KIND: u32 = 1;
const TASK_KIND: u32 = 2;
const ACME_KIND: u32 = 3;

/// Encodes an action. The time of a revocation and the log index of a key are stored as 0, because
/// applying the action sets them.
pub(super) fn encode_action(action: &CertAction) -> stored::CertAction {
    let action = match action {
        CertAction::Record(record, shared) => Stored::Record(stored::NewCert {
            record: Some(encode_record(record)),
            key: shared.as_ref().map(|(cert, sealed)| encode_key(cert.key, sealed)),
            leaf: shared.as_ref().map_or_default(|(cert, _)| cert.leaf.clone()),
        }),
        &CertAction::Revoke(serial, reason) => {
            Stored::Revoke(encode_revocation(Revocation { serial, at_secs: 0, reason }))
        }
        CertAction::Release(serials, reason) => Stored::Release(stored::ReleaseCerts {
            serials: serials.iter().copied().map(encode_serial).collect(),
            reason: reason.map(|reason| reason.as_str().to_owned()),
        }),
        CertAction::Renew(service) => Stored::Renew(service.to_string()),
        CertAction::Report(node, reports) => Stored::Report(stored::CertReports {
            node: node.to_string(),
            reports: reports.iter().map(encode_report).collect(),
        }),
        CertAction::PutProfile(profile, expected) => {
            Stored::PutProfile(encode_profile(profile, *expected))
        }
        CertAction::RemoveProfile(name) => Stored::RemoveProfile(name.clone()),
        CertAction::Replace(replacement) => Stored::Replace(stored::CaReplacement {
            expected: replacement.expected,
            root: replacement.root.as_ref().map(encode_ca),
            signer: Some(encode_ca(&replacement.signer)),
            keys: replacement.keys.iter().map(|(id, key)| encode_key(*id, key)).collect(),
            is_immediate: replacement.is_immediate,
        }),
        CertAction::Advance(version) => Stored::Advance(*version),
        CertAction::Abort(version) => Stored::Abort(*version),
        CertAction::RequestCa(id, key) => Stored::RequestCa(encode_key(*id, key)),
        CertAction::Sweep(now_secs) => Stored::Sweep(*now_secs),
    };
    stored::CertAction { action: Some(action) }
}

pub(super) fn decode_action(action: stored::CertAction) -> Result<CertAction, CodecError> {
    Ok(match action.action.ok_or(CodecError::UnknownAction)? {
        Stored::Record(stored::NewCert { record, key, leaf }) => {
            let record = decode_record(required("record", record)?)?;
            let serial = record.serial;

            // A key is stored only if a service's tasks share the certificate.
            let shared_key = key.map(decode_key).transpose()?;
            let shared =
                shared_key.map(|(key, sealed)| (SharedCertificate { serial, key, leaf }, sealed));
            CertAction::Record(Box::new(record), shared)
        }
        Stored::Revoke(revocation) => {
            let Revocation { serial, reason, .. } = decode_revocation(revocation)?;
            CertAction::Revoke(serial, reason)
        }
        Stored::Release(stored::ReleaseCerts { serials, reason }) => CertAction::Release(
            decode_all(serials, |serial| decode_serial(&serial))?,
            reason.map(|text| require_in_range("reason", Reason::parse(&text))).transpose()?,
        ),
        Stored::Renew(service) => CertAction::Renew(ServiceId::parse(&service)?),
        Stored::Report(batch) => CertAction::Report(
            NodeId::parse(&batch.node)?,
            decode_all(batch.reports, decode_report)?,
        ),
        Stored::PutProfile(profile) => {
            // In an action, the version is the one that the caller last saw.
            let expected = profile.version;
            CertAction::PutProfile(Box::new(decode_profile(profile)?), expected)
        }
        Stored::RemoveProfile(name) => CertAction::RemoveProfile(name),
        Stored::Replace(replacement) => CertAction::Replace(Box::new(Replacement {
            expected: replacement.expected,
            root: replacement.root.map(decode_ca).transpose()?,
            signer: decode_ca(required("signer", replacement.signer)?)?,
            keys: decode_all(replacement.keys, decode_key)?,
            is_immediate: replacement.is_immediate,
        })),
        Stored::Advance(version) => CertAction::Advance(version),
        Stored::Abort(version) => CertAction::Abort(version),
        Stored::RequestCa(key) => {
            let (id, sealed) = decode_key(key)?;
            CertAction::RequestCa(id, sealed)
        }
        Stored::Sweep(now_secs) => CertAction::Sweep(now_secs),
    })
}

/// Returns the state as parts of a snapshot.
pub(super) fn snapshot_parts(workload: &Workload) -> impl Iterator<Item = stored::WorkloadPart> {
    let start = stored::WorkloadStart {
        authority: workload.authority.as_deref().map(encode_authority),
        requested_key: workload.requested_key.map(|id| id.to_string()),
        revision: workload.revision,
        revocation_index: workload.revocation_index,
        exposed_index: workload.exposed_index,
    };
    // A cluster that has never used the workload CA stores nothing.
    let start = (start != stored::WorkloadStart::default()).then_some(Part::Start(start));

    let keys = workload.keys.iter().map(|(id, key)| {
        Part::Key(stored::WorkloadKey { index: key.index, ..encode_key(*id, &key.sealed) })
    });
    let profiles = workload
        .profiles
        .values()
        .map(|profile| Part::Profile(encode_profile(profile, Some(profile.version))));

    let records = workload.records.after(None).map(|record| Part::Record(encode_record(record)));
    let shared = workload.shared.iter().map(|((service, grant), shared)| {
        Part::Shared(stored::SharedCert {
            service: service.to_string(),
            grant: grant.to_string(),
            serial: encode_serial(shared.serial),
            key: shared.key.to_string(),
            leaf: shared.leaf.clone(),
        })
    });

    let services = workload.services.iter().map(|(id, &ServiceRevision { changed, renewed })| {
        Part::Service(stored::CertRevision { service: id.to_string(), changed, renewed })
    });
    let holdings = workload.holdings.values().map(|holding| {
        let at_secs = holding.at_secs;
        let loaded = holding.loaded.map(encode_serial);
        Part::Holding(stored::CertReport { at_secs, loaded, ..encode_report(&holding.report) })
    });

    let authors = workload.records.former_authors.iter().map(|(requester, authors)| {
        Part::FormerAuthors(stored::FormerAuthors {
            requester: requester.clone(),
            authors: authors.iter().map(ToString::to_string).collect(),
        })
    });

    let parts = start.into_iter().chain(keys).chain(profiles).chain(records).chain(shared);
    let parts = parts.chain(services).chain(holdings).chain(authors);
    parts.map(|part| stored::WorkloadPart { part: Some(part) })
}

/// Adds one part of a snapshot to `workload`.
pub(super) fn restore(
    part: stored::WorkloadPart,
    workload: &mut Workload,
) -> Result<(), CodecError> {
    match part.part.ok_or(CodecError::UnknownAction)? {
        Part::Start(start) => {
            workload.authority = start.authority.map(decode_authority).transpose()?.map(Arc::new);
            workload.requested_key =
                start.requested_key.as_deref().map(ObjectId::parse).transpose()?;
            workload.revision = start.revision;
            workload.revocation_index = start.revocation_index;
            workload.exposed_index = start.exposed_index;
        }
        Part::Key(key) => {
            let index = key.index;
            let (id, sealed) = decode_key(key)?;
            workload.keys.insert(id, StoredKey { sealed, index });
        }
        Part::Profile(profile) => {
            // `decode_profile` leaves out the version, because it has another meaning in an action.
            let version = profile.version();
            let mut profile = decode_profile(profile)?;
            profile.version = version;
            workload.profiles.insert(profile.name().to_owned(), Arc::new(profile));
        }
        Part::Record(record) => workload.records.insert(decode_record(record)?),
        Part::Shared(stored::SharedCert { service, grant, serial, key, leaf }) => {
            let grant_key = (ServiceId::parse(&service)?, ObjectId::parse(&grant)?);
            let serial = decode_serial(&serial)?;
            let key = ObjectId::parse(&key)?;
            workload.shared.insert(grant_key, Arc::new(SharedCertificate { serial, key, leaf }));
        }
        Part::Service(stored::CertRevision { service, changed, renewed }) => {
            let service = ServiceId::parse(&service)?;
            workload.services.insert(service, ServiceRevision { changed, renewed });
        }
        Part::FormerAuthors(stored::FormerAuthors { requester, authors }) => {
            let authors = access::decode_identity_names(&authors)?;
            workload.records.former_authors.insert(requester, authors);
        }
        Part::Holding(report) => {
            let loaded = report.loaded.as_deref().map(decode_serial).transpose()?;
            let at_secs = report.at_secs;
            let report = decode_report(report)?;
            let holding_key = (report.task, report.position);
            workload.holdings.insert(holding_key, Arc::new(Holding { report, at_secs, loaded }));
        }
    }
    Ok(())
}

pub(super) fn encode_record(record: &Record) -> stored::CertRecord {
    let request = &record.request;
    let (requester_kind, requester) = match request.requester {
        Requester::User => (USER_KIND, Vec::new()),
        Requester::Service { service, grant } => (SERVICE_KIND, vec![service.object(), grant]),
        Requester::Task { service, grant, task, node } => {
            (TASK_KIND, vec![service.object(), grant, task.object(), node.object()])
        }
        Requester::Acme { key, account } => (ACME_KIND, vec![key, account]),
    };

    stored::CertRecord {
        serial: encode_serial(record.serial),
        issuer: record.issuer.to_string(),
        key: record.key.bytes().to_vec(),
        profile: request.profile.clone(),
        requester_kind,
        requester: requester.iter().map(ToString::to_string).collect(),
        owner: request.owner.clone(),
        service: request.variables.service.clone(),
        slot: request.variables.slot,
        hostname: request.variables.hostname.clone(),
        address: request.variables.address.map(|address| address.to_string()),
        names: request.names.iter().map(ToString::to_string).collect(),
        usage: encode_usage(request.usage),
        ttl_secs: request.ttl_secs,
        replaces: request.replaces.map(encode_serial),
        profile_version: record.profile_version,
        issued_secs: record.issued_secs,
        expiry_secs: record.expiry_secs,
        index: record.index,
        revoked: record.revoked.map(encode_revocation),
        charged_team: match &record.charge {
            Charge::Team(team) => Some(team.to_string()),
            Charge::Owner | Charge::Released => None,
        },
        is_released: record.charge == Charge::Released,
        is_replaced: record.is_replaced,
        is_archived: record.is_archived,
    }
}

pub(super) fn decode_record(record: stored::CertRecord) -> Result<Record, CodecError> {
    let ids = decode_all(record.requester, |id| Ok(ObjectId::parse(&id)?))?;
    let requester = match (record.requester_kind, &ids[..]) {
        (USER_KIND, []) => Requester::User,
        (SERVICE_KIND, &[service, grant]) => Requester::Service { service: service.into(), grant },
        (TASK_KIND, &[service, grant, task, node]) => {
            Requester::Task { service: service.into(), grant, task: task.into(), node: node.into() }
        }
        (ACME_KIND, &[key, account]) => Requester::Acme { key, account },
        _ => return Err(CodecError::Range { field: "requester" }),
    };

    let address = parse_optional("address", record.address.as_deref(), str::parse)?;
    let stored::CertRecord { service, slot, hostname, .. } = record;

    Ok(Record {
        serial: decode_serial(&record.serial)?,
        issuer: ObjectId::parse(&record.issuer)?,
        key: access::decode_key(&record.key)?,
        request: CertificateRequest {
            profile: record.profile,
            requester,
            owner: record.owner,
            variables: Variables { service, slot, hostname, address },
            names: parse_all("name", &record.names, Name::parse)?,
            usage: decode_usage(record.usage)?,
            ttl_secs: record.ttl_secs,
            replaces: record.replaces.as_deref().map(decode_serial).transpose()?,
        },
        profile_version: record.profile_version,
        issued_secs: record.issued_secs,
        expiry_secs: record.expiry_secs,
        index: record.index,
        revoked: record.revoked.map(decode_revocation).transpose()?,
        charge: match record.charged_team {
            Some(team) => Charge::Team(access::decode_names(&team)?),
            None if record.is_released => Charge::Released,
            None => Charge::Owner,
        },
        is_replaced: record.is_replaced,
        is_archived: record.is_archived,
    })
}

fn encode_profile(profile: &Profile, version: Option<u64>) -> stored::CertProfile {
    let spec = profile.spec().clone();
    stored::CertProfile {
        name: spec.name,
        dns: spec.dns,
        ip: spec.ip,
        allows_wildcards: spec.allows_wildcards,
        usage: encode_usage(spec.usage),
        ttl_secs: spec.ttl_secs,
        max_ttl_secs: spec.max_ttl_secs,
        common_name: spec.common_name,
        trust_domain: spec.trust_domain,
        per_hour: spec.per_hour,
        version,
    }
}

fn decode_profile(profile: stored::CertProfile) -> Result<Profile, CodecError> {
    let spec = ProfileSpec {
        name: profile.name,
        dns: profile.dns,
        ip: profile.ip,
        allows_wildcards: profile.allows_wildcards,
        usage: decode_usage(profile.usage)?,
        ttl_secs: profile.ttl_secs,
        max_ttl_secs: profile.max_ttl_secs,
        common_name: profile.common_name,
        trust_domain: profile.trust_domain,
        per_hour: profile.per_hour,
    };
    require_in_range("profile", Profile::parse(spec).ok())
}

fn encode_authority(authority: &Authority) -> stored::CertAuthority {
    let mut stored = stored::CertAuthority {
        cas: authority.cas.iter().map(encode_ca).collect(),
        active: authority.active.to_string(),
        version: authority.version,
        changed_secs: authority.changed_secs,
        is_reissuing: authority.phase == Phase::Reissuing,
        ..stored::CertAuthority::default()
    };
    if let Phase::Distributing { next, since_index } = authority.phase {
        (stored.next, stored.since_index) = (Some(next.to_string()), since_index);
    }
    stored
}

fn decode_authority(stored: stored::CertAuthority) -> Result<Authority, CodecError> {
    let stored::CertAuthority { since_index, changed_secs, version, .. } = stored;
    let phase = match stored.next {
        Some(next) => Phase::Distributing { next: ObjectId::parse(&next)?, since_index },
        None if stored.is_reissuing => Phase::Reissuing,
        None => Phase::Stable,
    };
    let cas = stored.cas.into_iter().map(decode_ca).collect::<Result<_, _>>()?;
    let authority =
        Authority { cas, active: ObjectId::parse(&stored.active)?, phase, version, changed_secs };
    require_in_range("authority", Some(authority).filter(Authority::is_complete))
}

fn encode_ca(ca: &Ca) -> stored::Ca {
    let Ca { id, root, certificate, cross, subject, start_secs, expiry_secs } = ca.clone();
    let id = id.to_string();
    let root = root.to_string();
    stored::Ca { id, root, certificate, cross, subject, start_secs, expiry_secs }
}

fn decode_ca(ca: stored::Ca) -> Result<Ca, CodecError> {
    let stored::Ca { id, root, certificate, cross, subject, start_secs, expiry_secs } = ca;
    let id = ObjectId::parse(&id)?;
    let root = ObjectId::parse(&root)?;
    Ok(Ca { id, root, certificate, cross, subject, start_secs, expiry_secs })
}

fn encode_report(report: &TaskCertificateReport) -> stored::CertReport {
    stored::CertReport {
        task: report.task.to_string(),
        position: report.position.into(),
        serial: report.serial.map(encode_serial),
        revision: report.revision,
        loaded_revision: report.loaded_revision,
        error: report.error.clone(),
        ..stored::CertReport::default()
    }
}

fn decode_report(report: stored::CertReport) -> Result<TaskCertificateReport, CodecError> {
    Ok(TaskCertificateReport {
        task: TaskId::parse(&report.task)?,
        position: require_in_range("position", report.position.try_into().ok())?,
        serial: report.serial.as_deref().map(decode_serial).transpose()?,
        revision: report.revision,
        loaded_revision: report.loaded_revision,
        error: report.error,
    })
}

fn encode_revocation(Revocation { serial, at_secs, reason }: Revocation) -> stored::CertRevocation {
    stored::CertRevocation { serial: encode_serial(serial), at_secs, reason: reason.code().into() }
}

fn decode_revocation(stored: stored::CertRevocation) -> Result<Revocation, CodecError> {
    let reason =
        require_in_range("reason", stored.reason.try_into().ok().and_then(Reason::from_code))?;
    Ok(Revocation { serial: decode_serial(&stored.serial)?, at_secs: stored.at_secs, reason })
}

/// Encodes a sealed key without its log index, which only `snapshot_parts` adds.
fn encode_key(id: ObjectId, key: &Sealed) -> stored::WorkloadKey {
    stored::WorkloadKey { id: id.to_string(), key: Some(encode_sealed(key)), index: 0 }
}

fn decode_key(key: stored::WorkloadKey) -> Result<(ObjectId, Sealed), CodecError> {
    Ok((ObjectId::parse(&key.id)?, decode_sealed(key.key)?))
}

fn encode_usage(usage: Option<Usage>) -> Option<String> {
    usage.map(|usage| usage.as_str().to_owned())
}

fn decode_usage(text: Option<String>) -> Result<Option<Usage>, CodecError> {
    text.map(|text| require_in_range("usage", Usage::parse(&text))).transpose()
}

pub(super) fn encode_serial(serial: Serial) -> Vec<u8> {
    serial.bytes().to_vec()
}

pub(super) fn decode_serial(bytes: &[u8]) -> Result<Serial, CodecError> {
    require_in_range("serial", Serial::from_bytes(bytes))
}

pub(super) fn require_in_range<T>(field: &'static str, value: Option<T>) -> Result<T, CodecError> {
    value.ok_or(CodecError::Range { field })
}
