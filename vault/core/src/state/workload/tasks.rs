//! Decides which certificate a task gets, and tracks the one that it holds.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use coffer_pki::workload::{DnsName, KeyType, Name, Usage};
use ring::digest::{SHA256, digest};

use crate::access::{AccessRefusal, RefusalKind};
use crate::audit::attribution::Note;
use crate::id::{NodeId, ObjectId, ServiceId, TaskId};
use crate::service::task::{Task, TaskState};
use crate::service::{CertificateAddress, CertificateGrant, Per, Service, ServiceSpec};
use crate::state::{Stamp, State};
use crate::workload::{
    CertificateRequest, Holding, Profile, Record, Requester, SharedCertificate,
    TaskCertificateReport, TaskCertificateRequest, Variables,
};

/// How to respond to a node's certificate request.
#[derive(Debug, PartialEq, Eq)]
pub enum TaskCertificatePlan {
    /// The task keeps the certificate that it has.
    Keep(Arc<Record>),
    /// The task gets its service's current certificate and key.
    Share(Arc<Record>, Arc<SharedCertificate>),
    /// The service needs a new key of this type, and a certificate for it.
    Generate(CertificateRequest, KeyType),
    /// The node's CSR is signed.
    Sign(CertificateRequest),
}

/// One certificate of a task that should be running.
pub struct TaskCertificateState<'a> {
    pub service: &'a Service,
    pub task: &'a Task,
    pub grant: &'a CertificateGrant,
    pub holding: Option<&'a Holding>,
    pub record: Option<&'a Record>,
}

impl TaskCertificateState<'_> {
    pub fn task_name(&self) -> String {
        self.task.name(self.service.spec.name.as_str())
    }

    /// Returns whether the files contain the newest certificate and roots.
    pub fn is_current(&self, state: &State, now_secs: u64) -> bool {
        let revision = state.workload.revision_of(self.service.id);
        self.holding.is_some_and(|holding| holding.report.revision >= revision)
            && self.record.is_some_and(|record| state.workload.is_fresh(record, now_secs))
    }

    /// Returns whether the program started with its present files, or was notified of them.
    pub fn is_loaded(&self) -> bool {
        let report = self.holding.map(|holding| &holding.report);
        report.is_some_and(|report| {
            report.serial.is_some() && report.loaded_revision >= report.revision
        })
    }
}

impl CertificateGrant {
    /// Returns whether the program gets a signal or a command when its files change.
    pub(in crate::state) fn notifies(&self) -> bool {
        self.signal.is_some() || self.exec.is_some()
    }

    /// Identifies what the grant asks the CA for. Other changes to a service keep its certificate.
    pub(in crate::state) fn digest(&self) -> ObjectId {
        let addresses = self.addresses.iter().map(|address| match address {
            CertificateAddress::Node => "node".to_owned(),
            CertificateAddress::Fixed(address) => address.to_string(),
        });
        let text = [
            self.profile.as_str(),
            &self.target,
            &self.dns.join(","),
            &addresses.collect::<Vec<_>>().join(","),
            self.usage.map_or("", Usage::as_str),
            &self.ttl_secs.unwrap_or(0).to_string(),
            self.key_type.as_str(),
        ]
        .join("\0");
        let hash = digest(&SHA256, text.as_bytes());
        ObjectId::from_entropy(*hash.as_ref().first_chunk().expect("SHA-256 is longer than an ID"))
    }

    /// Builds the request for this grant, with its templates filled in.
    fn request(
        &self,
        profile: &Profile,
        requester: Requester,
        variables: Variables,
    ) -> Result<CertificateRequest, AccessRefusal> {
        let names = self.names(profile, &variables).map_err(|reason| {
            RefusalKind::Invalid.with_message(format!("certificate {}: {reason}", self.target))
        })?;
        Ok(CertificateRequest {
            profile: self.profile.clone(),
            requester,
            owner: String::new(),
            variables,
            names,
            usage: self.usage,
            ttl_secs: self.ttl_secs,
            replaces: None,
        })
    }

    /// Returns the distinct names to certify, or the reason that one of them is unknown or invalid.
    fn names(&self, profile: &Profile, variables: &Variables) -> Result<Vec<Name>, String> {
        // Without names of its own, a grant gets those that the profile spells out.
        let templates = if self.dns.is_empty() {
            profile.exact_templates(variables)
        } else {
            self.dns.iter().collect()
        };

        let mut names = Vec::new();
        for template in templates {
            let text = variables.render(template).ok_or(
                "the node's hostname is invalid or unconfirmed; see: coffer node confirm --help",
            )?;
            let name = DnsName::parse(&text).map_err(|error| format!("{text}: {error}"))?;
            names.push(Name::Dns(name));
        }
        for address in &self.addresses {
            let address = match address {
                CertificateAddress::Fixed(address) => *address,
                CertificateAddress::Node => {
                    variables.address.ok_or("the node's address is unknown")?
                }
            };
            names.push(Name::Ip(address.to_canonical()));
        }

        // Remove duplicates without sorting, since the first DNS name may become the common name.
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
        Ok(names)
    }
}

impl State {
    /// Rejects a spec whose certificates cannot be issued. Names that depend on a task's node can
    /// only be checked when the task starts.
    pub(in crate::state) fn require_certifiable(
        &self,
        spec: &ServiceSpec,
    ) -> Result<(), AccessRefusal> {
        for grant in &spec.task.certificates {
            let profile = self.workload.profile(&grant.profile)?;
            let example = Variables::example(spec.name.as_str());
            let variables = match grant.per {
                Per::Service => Variables { service: example.service, ..Variables::default() },
                Per::Task => Variables { address: Some(Ipv4Addr::UNSPECIFIED.into()), ..example },
            };
            let allowed =
                profile.check_request(&grant.request(&profile, Requester::User, variables)?);
            let has_networks = !profile.spec().ip.is_empty() && !profile.allows_node_address();
            let depends_on_node = has_networks
                && grant.addresses.contains(&CertificateAddress::Node)
                || grant.dns.iter().any(|name| name.contains("{{.Node."));
            if !depends_on_node {
                allowed?;
            }
        }
        Ok(())
    }

    /// Decides how to respond to a node's certificate request. A certificate that is still fresh is
    /// reused. Otherwise, a task gets one for its own key, or its service gets a new shared key.
    pub fn plan_task_certificate(
        &self,
        node: NodeId,
        task_request: &TaskCertificateRequest,
        now_secs: u64,
    ) -> Result<TaskCertificatePlan, AccessRefusal> {
        let (service, task) = self.task_on(node, task_request.task)?;
        // A task with an older spec is renewed only while its service still uses the profile.
        let grant = self.grant_at(task, task_request.position).filter(|grant| {
            service.spec.task.certificates.iter().any(|current| current.profile == grant.profile)
        });
        let grant = grant.ok_or_else(|| {
            RefusalKind::Denied.with_message("the service no longer has this certificate")
        })?;

        // Find the latest certificate. A node can claim to hold any serial number, so ignore a
        // record that belongs to another requester.
        let requester = requester_of(task, grant);
        let shared = match grant.per {
            Per::Service => self.workload.shared.get(&(service.id, grant.digest())),
            Per::Task => None,
        };
        let latest_serial = match grant.per {
            Per::Service => shared.map(|shared| shared.serial),
            Per::Task => task_request.held,
        };
        let record = latest_serial
            .and_then(|serial| self.workload.certificate(serial))
            .filter(|record| record.request.requester == requester);

        // Build the request. A shared certificate cannot name any one task or node.
        let mut variables = match grant.per {
            Per::Service => Variables::default(),
            Per::Task => self.variables_of(task, task_request.address),
        };
        variables.service = Some(service.spec.name.as_str().to_ascii_lowercase());
        let profile = self.workload.profile(&grant.profile)?;
        // A shared certificate is replaced even if its record has been dropped.
        let is_renewal = record.is_some() || shared.is_some();
        let request = CertificateRequest {
            owner: service.certificate_owner(),
            replaces: if is_renewal { latest_serial } else { None },
            ..grant.request(&profile, requester, variables)?
        };

        // Reuse a fresh certificate with the same names. Send a shared one if the task lacks it.
        if let Some(record) = record.cloned()
            && self.workload.is_fresh(&record, now_secs)
            && record.request.names == request.names
        {
            return Ok(match shared {
                Some(shared) if task_request.held != latest_serial => {
                    TaskCertificatePlan::Share(record, Arc::clone(shared))
                }
                Some(_) | None => TaskCertificatePlan::Keep(record),
            });
        }

        Ok(match grant.per {
            Per::Service => TaskCertificatePlan::Generate(request, grant.key_type),
            Per::Task => TaskCertificatePlan::Sign(request),
        })
    }

    /// Decides what a task gets when a renewal was refused. It keeps its certificate, so that it
    /// still receives the current roots. A new task gets the shared one while that is allowed.
    pub fn plan_after_refusal(
        &self,
        node: NodeId,
        task_request: &TaskCertificateRequest,
        now_secs: u64,
    ) -> Option<TaskCertificatePlan> {
        let (_, task) = self.task_on(node, task_request.task).ok()?;
        let grant = self.grant_at(task, task_request.position)?;
        if let Some(held) = task_request.held {
            let record = self.workload.certificate(held)?;
            let is_same_requester = record.request.requester == requester_of(task, grant);
            return is_same_requester.then(|| TaskCertificatePlan::Keep(Arc::clone(record)));
        }
        let Ok(TaskCertificatePlan::Generate(request, _)) =
            self.plan_task_certificate(node, task_request, now_secs)
        else {
            return None;
        };
        let shared = self.workload.shared.get(&(task.service, grant.digest()))?;
        let record = self.workload.certificate(shared.serial)?;
        self.workload.profile(&request.profile).ok()?.check_request(&record.request).ok()?;
        let is_valid = self.certificate_status(record, now_secs).is_in_use();
        is_valid.then(|| TaskCertificatePlan::Share(Arc::clone(record), Arc::clone(shared)))
    }

    /// A worker reports its own hostname, so only a confirmed one may appear in a certificate.
    fn variables_of(&self, task: &Task, seen_address: Option<IpAddr>) -> Variables {
        let node = self.node(task.node);
        let advertised = || Some(node?.addr.parse::<SocketAddr>().ok()?.ip());
        let confirmed = node.filter(|node| node.has_confirmed_hostname());
        Variables {
            service: None,
            slot: Some(task.slot),
            hostname: confirmed.map(|node| node.hostname.clone()),
            address: seen_address.or_else(advertised).map(|address| address.to_canonical()),
        }
    }

    /// Returns a task that should be running on this node, and its service.
    pub(super) fn task_on(
        &self,
        node: NodeId,
        id: TaskId,
    ) -> Result<(&Service, &Task), AccessRefusal> {
        let task = self.tasks.get(id).filter(|task| task.node == node && should_run(task));
        let task = task.filter(|task| self.nodes.contains(&node) && !self.is_displaced(task));
        let assigned =
            task.and_then(|task| Some((&**self.services.get(task.service.object())?, &**task)));
        assigned.ok_or_else(|| {
            RefusalKind::Denied.with_message(format!("task {id} is not assigned to this node"))
        })
    }

    fn grant_at(&self, task: &Task, position: u8) -> Option<&CertificateGrant> {
        self.task_spec(task)?.certificates.get(usize::from(position))
    }

    /// Returns a report as it would be stored, or `None` if it changes nothing or this node may not
    /// send it.
    pub fn filter_certificate_report(
        &self,
        node: NodeId,
        mut report: TaskCertificateReport,
    ) -> Option<TaskCertificateReport> {
        let (_, task) = self.task_on(node, report.task).ok()?;
        let requester = requester_of(task, self.grant_at(task, report.position)?);
        let record = report.serial.and_then(|serial| self.workload.certificate(serial));
        report.serial = record
            .filter(|record| record.request.requester == requester)
            .map(|record| record.serial);
        report.revision = report.revision.min(self.index);
        report.loaded_revision = report.loaded_revision.min(report.revision);
        report.error = Note::new(&report.error).as_str().into();
        let existing = self.workload.holdings.get(&(report.task, report.position));
        existing.is_none_or(|existing| existing.report != report).then_some(report)
    }

    pub(super) fn report_certificates(
        &mut self,
        stamp: &Stamp,
        node: NodeId,
        reports: Vec<TaskCertificateReport>,
    ) {
        for report in reports {
            let Some(report) = self.filter_certificate_report(node, report) else { continue };
            let key = (report.task, report.position);
            let before = self.workload.holdings.get(&key).and_then(|existing| existing.loaded);
            let is_loaded = report.loaded_revision >= report.revision;
            let loaded = before.filter(|_| !is_loaded).or(report.serial);
            let holding = Holding { report, at_secs: stamp.at.secs(), loaded };
            self.workload_mut().holdings.insert(key, Arc::new(holding));
        }
    }

    /// Returns the certificates of a service's tasks that should be running.
    pub fn task_certificates<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = TaskCertificateState<'a>> {
        let tasks = self.tasks.of_service(service.id).filter(|task| should_run(task));
        tasks.flat_map(move |task| {
            let grants =
                service.task_spec(task.spec_index).into_iter().flat_map(|spec| &spec.certificates);
            grants.zip(0..=u8::MAX).map(move |(grant, position)| {
                let holding = self.workload.holdings.get(&(task.id, position)).map(AsRef::as_ref);
                let record =
                    holding.and_then(|holding| self.workload.certificate(holding.report.serial?));
                TaskCertificateState {
                    service,
                    task,
                    grant,
                    holding,
                    record: record.map(AsRef::as_ref),
                }
            })
        })
    }

    /// Returns the digests of the shared certificates in all specs that a service's tasks may run.
    pub(super) fn certificate_grants(&self, id: ServiceId) -> BTreeSet<ObjectId> {
        let service = self.services.get(id.object()).into_iter();
        let specs = service.flat_map(|service| service.task_specs());
        let grants = specs.flat_map(|spec| &spec.certificates);
        grants.filter(|grant| grant.per == Per::Service).map(CertificateGrant::digest).collect()
    }

    /// Returns whether a shared grant is used by the service's current spec, or by a task that
    /// still runs an older spec.
    pub(super) fn uses_shared(&self, id: ServiceId, digest: ObjectId) -> bool {
        let is_match =
            |grant: &CertificateGrant| grant.per == Per::Service && grant.digest() == digest;
        self.services.get(id.object()).is_some_and(|service| {
            service.spec.task.certificates.iter().any(is_match)
                || self.task_certificates(service).any(|certificate| is_match(certificate.grant))
        })
    }

    /// Deletes the shared keys that a changed or removed service no longer needs.
    pub(in crate::state) fn drop_unused_certificates(&mut self, id: ServiceId) {
        let needed = self.certificate_grants(id);
        let exists = self.services.get(id.object()).is_some();
        let workload = self.workload_mut();
        let all_shared = workload.shared.clone();
        let certificates = all_shared.range((id, ObjectId::MIN)..);
        for (&(_, grant), shared) in certificates.take_while(|((service, _), _)| *service == id) {
            if !needed.contains(&grant) {
                workload.records.mark_replaced(shared.serial);
                workload.shared.remove(&(id, grant));
                workload.keys.remove(&shared.key);
            }
        }
        if !exists {
            workload.services.remove(&id);
        }
    }

    pub(in crate::state) fn forget_holdings(&mut self, task: TaskId) {
        self.workload_mut().records.mark_task_replaced(task);
        self.forget_certificate_reports(task);
    }

    pub(in crate::state) fn forget_certificate_reports(&mut self, task: TaskId) {
        let holdings = self.workload.holdings.range((task, 0)..=(task, u8::MAX));
        for key in holdings.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.workload_mut().holdings.remove(&key);
        }
    }
}

fn should_run(task: &Task) -> bool {
    task.desired == TaskState::Running && !task.status.state.has_ended()
}

fn requester_of(task: &Task, granted: &CertificateGrant) -> Requester {
    let service = task.service;
    let grant = granted.digest();
    match granted.per {
        Per::Service => Requester::Service { service, grant },
        Per::Task => Requester::Task { service, grant, task: task.id, node: task.node },
    }
}
