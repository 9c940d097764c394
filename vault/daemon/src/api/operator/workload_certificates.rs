//! The `Certs` and `CertProfiles` services, for workload certificates and their profiles.

use std::collections::BTreeSet;

use coffer_core::access::{Kind, RequiredPermission, Verb};
use coffer_core::name::ServiceName;
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_core::state::command::Action;
use coffer_core::state::{CertificateStatus, TaskCertificateState};
use coffer_core::workload::{CertAction, DEFAULT_PROFILE, Profile, ProfileSpec, Record};
use coffer_manager::SignRequest;
use coffer_pki::workload::{Csr, NAMES_MAX, Name, Reason, Serial, Usage};
use coffer_proto::v1;
use coffer_proto::v1::cert_profiles_server::CertProfiles;
use coffer_proto::v1::certs_server::Certs;
use coffer_raft::View;
use tonic::{Request, Response, Status};

use crate::api::convert::{non_empty, non_zero};
use crate::api::enums::ToWire as _;
use crate::api::errors::{OrStatus as _, invalid};
use crate::api::{Reply, convert};
use crate::node::Daemon;

/// A page ends after this many names, or after this many records were examined.
const PAGE_NAMES_MAX: usize = 1_000;
const PAGE_SCAN_MAX: usize = 10_000;
/// The number of tasks' certificates in a response. Those that need attention come first.
const TASK_CERTS_MAX: usize = 4_000;

impl Certs for Daemon {
    async fn sign(&self, request: Request<v1::SignCertRequest>) -> Reply<v1::SignCertResponse> {
        let context = convert::request_context(&request);
        let sign_request = parse_sign(request.into_inner())?;
        let signed = self.manager()?.sign_for_user(&context, &sign_request).await?;
        Ok(Response::new(v1::SignCertResponse {
            cert: Some(cert(&signed.record, CertificateStatus::Valid)),
            chain: signed.chain,
            roots: signed.roots,
            is_shortened: signed.is_shortened,
            issuer_path: signed.issuer_path,
        }))
    }

    /// Returns one page of the certificates that match the query and that the caller may see. A
    /// page may be empty even though more follow, because the number of records scanned is limited.
    async fn list(&self, request: Request<v1::ListCertsRequest>) -> Reply<v1::ListCertsResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let query = request.get_ref();
        let now_secs = manager.wall_time().secs();
        let name = non_empty(&query.name).map(Name::parse).transpose().map_err(invalid)?;
        let after = non_empty(&query.after).map(parse_position).transpose()?;

        let mut page = v1::ListCertsResponse::default();
        let mut name_count = 0;
        for (scanned, record) in (1..).zip(view.state.workload().records.after(after)) {
            if permissions.can_see_certificate(record)
                && matches_query(record, query, name.as_ref())
                && let status = view.state.certificate_status(record, now_secs)
                && (query.all || status.is_in_use())
            {
                name_count += record.request.names.len();
                page.certs.push(cert(record, status));
            }

            if name_count >= PAGE_NAMES_MAX || scanned >= PAGE_SCAN_MAX {
                // The next request passes this back as `after`, for `parse_position` to read.
                page.next = format!("{}.{}", record.expiry_secs, record.serial);
                break;
            }
        }
        Ok(Response::new(page))
    }

    async fn inspect(&self, request: Request<v1::InspectCertRequest>) -> Reply<v1::Cert> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let record =
            permissions.find_certificate(&view.state, &request.get_ref().serial).or_status()?;
        Ok(Response::new(cert(
            record,
            view.state.certificate_status(record, manager.wall_time().secs()),
        )))
    }

    /// Revokes a requester's certificates, or one certificate by its serial number. With
    /// `is_unlisted`, the serial number needs no record, but must be given in full.
    async fn revoke(&self, request: Request<v1::RevokeCertRequest>) -> Reply<v1::ChangeResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let query = request.get_ref();
        let reason = match query.reason.as_str() {
            "" => Reason::Unspecified,
            text => Reason::parse(text).ok_or_else(|| invalid("unknown revocation reason"))?,
        };

        // Only a single certificate with a record can be checked against the caller's names. The
        // other two forms therefore need permission over all certificates.
        let is_by_requester = !query.requester.is_empty();
        if is_by_requester || query.is_unlisted {
            let required = RequiredPermission::on_all(Verb::Write, Kind::Cert);
            permissions.require(&required).or_status()?;
        }

        if is_by_requester {
            let serials = serials_of_requester(&view, query.requester.clone()).await?;
            let context = convert::request_context(&request);
            let index =
                self.manager()?.release_certificates(&context, &serials, Some(reason)).await?;
            return Ok(Response::new(v1::ChangeResponse { index }));
        }

        let serial = if query.is_unlisted {
            parse_full_serial(&query.serial)?
        } else {
            permissions.find_certificate(&view.state, &query.serial).or_status()?.serial
        };
        self.change_certs(&request, CertAction::Revoke(serial, reason)).await
    }

    async fn renew(&self, request: Request<v1::RenewCertsRequest>) -> Reply<v1::ChangeResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let service = permissions
            .find_service_or_volume(&view.state, &request.get_ref().service)
            .or_status()?;
        self.change_certs(&request, CertAction::Renew(service.id)).await
    }

    async fn tasks(&self, request: Request<v1::TaskCertsRequest>) -> Reply<v1::TaskCertsResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        let state = &view.state;
        let now_secs = manager.wall_time().secs();
        let service =
            permissions.find_service_or_volume(state, &request.get_ref().service).or_status()?;

        let mut certs: Vec<_> = state.task_certificates(service).collect();
        let omitted = certs.len().saturating_sub(TASK_CERTS_MAX);
        if omitted > 0 {
            // Keep the ones that need attention.
            certs.sort_by_cached_key(|cert| (cert.is_current(state, now_secs), cert.is_loaded()));
        }

        let shown = certs.iter().take(TASK_CERTS_MAX).map(|cert| task_cert(state, cert, now_secs));
        let response = v1::TaskCertsResponse { certs: shown.collect(), omitted: saturate(omitted) };
        Ok(Response::new(response))
    }
}

/// Returns the certificates that count against a requester. It is an error if there are none.
async fn serials_of_requester(view: &View, requester: String) -> Result<Vec<Serial>, Status> {
    let search = view.run_blocking(move |state| {
        state.workload().records.charged(|record| record.belongs_to(&requester))
    });
    let serials = search.await;
    if serials.is_empty() {
        return Err(Status::not_found(
            "this requester has no certificates left to revoke: expected 'team PATTERN', 'user NAME', 'service NAME' or 'acme ID'",
        ));
    }
    Ok(serials)
}

/// Parses a workload certificate's serial number, in either case and with optional colons.
fn parse_full_serial(text: &str) -> Result<Serial, Status> {
    Serial::parse(&text.replace(':', "").to_ascii_lowercase())
        .filter(|serial| serial.is_workload())
        .ok_or_else(|| invalid("expected the full serial number of a workload certificate"))
}

fn task_cert(state: &State, cert: &TaskCertificateState<'_>, now_secs: u64) -> v1::TaskCert {
    v1::TaskCert {
        task_id: cert.task.id.to_string(),
        task: cert.task_name(),
        node: state.node_name(cert.task.node),
        target: cert.grant.target.clone(),
        serial: cert.record.map_or_default(|record| record.serial.to_string()),
        expires_at: cert.record.map_or(0, |record| record.expiry_secs),
        is_current: cert.is_current(state, now_secs),
        is_loaded: cert.is_loaded(),
        error: cert.holding.map_or_default(|holding| holding.report.error.clone()),
        reported_at: cert.holding.map_or(0, |holding| holding.at_secs),
        ..worst_holder(state, cert, now_secs)
    }
}

/// Returns the state of a task, or the most serious one among a volume's holders, and its reason.
fn worst_holder(state: &State, cert: &TaskCertificateState<'_>, now_secs: u64) -> v1::TaskCert {
    let holders = state.certificate_holders(cert, now_secs);
    let Some(worst) = holders.iter().max_by_key(|holder| holder.state) else {
        return v1::TaskCert::default();
    };
    let reason = worst.cause.as_ref().map(|_| {
        let node = state.node_name(worst.node);
        format!("{} {} on {node}: {}", worst.kind, worst.name, worst.reason())
    });
    v1::TaskCert {
        state: worst.state.to_wire(),
        reason: reason.unwrap_or_default(),
        ..v1::TaskCert::default()
    }
}

impl CertProfiles for Daemon {
    async fn put(
        &self,
        mut request: Request<v1::PutCertProfileRequest>,
    ) -> Reply<v1::ChangeResponse> {
        let message = request.get_mut().profile.take().unwrap_or_default();
        let spec = ProfileSpec {
            name: message.name,
            dns: message.dns,
            ip: message.ip,
            allows_wildcards: message.allows_wildcards,
            usage: parse_usage(&message.usage)?,
            ttl_secs: non_zero(message.ttl_secs),
            max_ttl_secs: non_zero(message.max_ttl_secs),
            common_name: message.common_name,
            trust_domain: message.trust_domain,
            per_hour: non_zero(message.per_hour),
        };
        let profile = Profile::parse(spec).or_status()?;
        let expected = request.get_ref().expected;
        self.change_certs(&request, CertAction::PutProfile(Box::new(profile), expected)).await
    }

    async fn list(
        &self,
        request: Request<v1::ListCertProfilesRequest>,
    ) -> Reply<v1::ListCertProfilesResponse> {
        let (_, view, permissions) = self.view_for(&request).await?;
        let is_visible =
            |name: &str| name == DEFAULT_PROFILE || permissions.may(Verb::See, Kind::Cert, name);
        let visible =
            view.state.workload().all_profiles().filter(|stored| is_visible(stored.name()));
        let profiles = visible.map(|stored| profile(&stored)).collect();
        Ok(Response::new(v1::ListCertProfilesResponse { profiles }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveCertProfileRequest>,
    ) -> Reply<v1::ChangeResponse> {
        let name = non_empty(&request.get_ref().name)
            .ok_or_else(|| invalid("expected a profile's name"))?;
        let name = Profile::parse_name(name).or_status()?;
        self.change_certs(&request, CertAction::RemoveProfile(name)).await
    }
}

impl Daemon {
    async fn change_certs<T>(
        &self,
        request: &Request<T>,
        action: CertAction,
    ) -> Reply<v1::ChangeResponse> {
        let context = convert::request_context(request);
        let index = self.manager()?.act_for(context, Action::Cert(action)).await?.index;
        Ok(Response::new(v1::ChangeResponse { index }))
    }
}

/// Returns whether a certificate passes a query's filters. `name` is its parsed name filter.
fn matches_query(record: &Record, query: &v1::ListCertsRequest, name: Option<&Name>) -> bool {
    let request = &record.request;
    name.is_none_or(|name| request.names.contains(name))
        && matches_filter(&query.profile, &request.profile)
        && matches_filter(&query.service, request.variables.service.as_deref().unwrap_or_default())
}

fn matches_filter(filter: &str, value: &str) -> bool {
    filter.is_empty() || filter.eq_ignore_ascii_case(value)
}

/// Validates a signing request. If it lists no names, those in its CSR are used.
fn parse_sign(request: v1::SignCertRequest) -> Result<SignRequest, Status> {
    if request.names.len() > NAMES_MAX {
        return Err(invalid(format!("a certificate may have at most {NAMES_MAX} names")));
    }

    let csr = Csr::parse(&request.csr).map_err(invalid)?;
    let mut names = if request.names.is_empty() {
        csr.names().map_err(invalid)?
    } else {
        let parsed = request.names.iter().map(|name| Name::parse(name).map_err(invalid));
        parsed.collect::<Result<_, _>>()?
    };
    // Remove duplicates without changing the order.
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));

    let service =
        non_empty(&request.service).map(ServiceName::parse).transpose().map_err(invalid)?;
    Ok(SignRequest {
        profile: Profile::parse_name(&request.profile).or_status()?,
        key: csr.key,
        names,
        service: service.map(|name| name.as_str().to_ascii_lowercase()),
        usage: parse_usage(&request.usage)?,
        ttl_secs: request.ttl_secs,
        fit_to_profile: request.fit_to_profile,
    })
}

fn parse_usage(text: &str) -> Result<Option<Usage>, Status> {
    let parse =
        |text| Usage::parse(text).ok_or_else(|| invalid("the use must be server, client or both"));
    non_empty(text).map(parse).transpose()
}

fn parse_position(text: &str) -> Result<(u64, Serial), Status> {
    let (secs, serial) = text.split_once('.').unwrap_or_default();
    secs.parse().ok().zip(Serial::parse(serial)).ok_or_else(|| invalid("invalid page position"))
}

fn cert(record: &Record, status: CertificateStatus) -> v1::Cert {
    let request = &record.request;
    v1::Cert {
        serial: record.serial.to_string(),
        names: request.names.iter().map(ToString::to_string).collect(),
        profile: request.profile.clone(),
        requester: request.requester_name(),
        usage: request.usage.map_or("", Usage::as_str).to_owned(),
        issued_at: record.issued_secs,
        expires_at: record.expiry_secs,
        status: status.to_wire(),
        revoked_at: record.revoked.map(|revocation| revocation.at_secs),
        revocation_reason: record
            .revoked
            .map_or("", |revocation| revocation.reason.as_str())
            .to_owned(),
        key_digest: format!("{:?}", record.key),
        issuer: record.issuer.to_string(),
    }
}

fn profile(profile: &Profile) -> v1::CertProfile {
    let spec = profile.spec().clone();
    v1::CertProfile {
        name: spec.name,
        dns: spec.dns,
        ip: spec.ip,
        allows_wildcards: spec.allows_wildcards,
        usage: profile.usage().as_str().to_owned(),
        ttl_secs: spec.ttl_secs.unwrap_or(0),
        max_ttl_secs: spec.max_ttl_secs.unwrap_or(0),
        common_name: spec.common_name,
        trust_domain: spec.trust_domain,
        per_hour: profile.per_hour(),
        version: profile.version,
    }
}
