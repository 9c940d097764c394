//! Tests who gets which workload certificate, and what is checked when its record is applied.

use coffer_pki::workload::{Name, Reason, Serial};

use super::*;
use crate::cluster::hold::TimeChange;
use crate::health::capacity::full_limits;
use crate::service::holder::HolderReport;
use crate::service::task::HeldVersion;
use crate::service::{CertificateAddress, CertificateGrant, Per};
use crate::state::command::NewTask;
use crate::state::tests::nodes::{admit, node_id};
use crate::workload::limits::CAS_MAX;
use crate::workload::{
    Ca, CertAction, CertificateRequest, Charge, Profile, ProfileSpec, Record, Records, Replacement,
    Requester, SharedCertificate, TaskCertificateReport, TaskCertificateRequest, Variables,
};

const WEEK: u64 = 7 * 86_400;

fn profile(name: &str, dns: &str, expected: Option<u64>) -> Action {
    let name = name.into();
    let dns = vec![dns.into()];
    let ip = vec!["node".into()];
    let profile = Profile::parse(ProfileSpec { name, dns, ip, ..ProfileSpec::default() }).unwrap();
    Action::Cert(CertAction::PutProfile(Box::new(profile), expected))
}

fn spec_with_certificate(service: &str, grant: CertificateGrant) -> ServiceSpec {
    with(spec_with_secrets(service, &[]), |task| task.certificates = vec![grant])
}

fn grant_from_profile(profile: &str) -> CertificateGrant {
    CertificateGrant { profile: profile.into(), ..CertificateGrant::new("tls") }
}

fn manual_request(profile: &str, service: Option<&str>, name: &str) -> CertificateRequest {
    CertificateRequest {
        profile: profile.into(),
        requester: Requester::User,
        owner: String::new(),
        variables: Variables { service: service.map(Into::into), ..Variables::default() },
        names: vec![Name::parse(name).unwrap()],
        usage: None,
        ttl_secs: None,
        replaces: None,
    }
}

fn serial(number: u64) -> Serial {
    let mut bytes = [0x40; 20];
    bytes[12..].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    bytes.copy_within(12..15, 1);
    Serial::from_random(bytes)
}

fn issue(record: Record) -> Action {
    let serial = record.serial;
    let key = id_of(&format!("key-{}", record.index));
    let shared = matches!(record.request.requester, Requester::Service { .. })
        .then(|| (SharedCertificate { serial, key, leaf: String::new() }, sealed()));
    Action::Cert(CertAction::Record(Box::new(record), shared))
}

impl World {
    /// Returns a cluster with a CA, three profiles and a worker, node 3.
    fn with_ca() -> Self {
        let mut world = shop();
        world.new_root("first");
        world.apply_as_root([
            profile("shop-tls", "shop.test", None),
            profile("bank-tls", "bank.test", None),
        ]);
        world.apply_as_root([profile("hosts", "{{.Node.Hostname}}", None), admit(3, Role::Worker)]);
        world
    }

    fn ca_version(&self) -> u64 {
        self.state.workload().authority.as_ref().map_or(0, |authority| authority.version)
    }

    fn new_root(&mut self, name: &str) {
        let ca = |id: &str| Ca {
            id: id_of(id),
            root: id_of(name),
            certificate: id.into(),
            cross: String::new(),
            subject: id.into(),
            start_secs: 0,
            expiry_secs: 52 * WEEK,
        };
        let root = ca(name);
        let signer = ca(&format!("{name}-signer"));
        let keys = vec![(root.id, sealed()), (signer.id, sealed())];
        let new = Replacement {
            expected: self.ca_version(),
            root: Some(root),
            signer,
            keys,
            is_immediate: false,
        };
        self.apply_as_root([Action::Cert(CertAction::Replace(Box::new(new)))]);
    }

    fn advance(&mut self) {
        self.apply_as_root([Action::Cert(CertAction::Advance(self.ca_version()))]);
    }

    fn sweep(&mut self) {
        self.apply_as_root([Action::Cert(CertAction::Sweep(self.now.secs()))]);
    }

    fn sign(&self, request: CertificateRequest) -> Record {
        let workload = self.state.workload();
        Record {
            serial: serial(self.state.index()),
            issuer: workload.authority.as_ref().unwrap().active,
            key: key_of("key"),
            profile_version: workload.profile(&request.profile).unwrap().version,
            charge: self.state.charge_for(&request),
            request,
            issued_secs: 0,
            expiry_secs: WEEK,
            index: self.state.index(),
            revoked: None,
            is_replaced: false,
            is_archived: false,
        }
    }

    /// Creates the service `shop-api` with one task on node 3.
    fn with_running_task(mut self, grant: CertificateGrant) -> Self {
        let id = id_of("task").into();
        let service = id_of("shop-api").into();
        let task = NewTask { id, service, slot: 1, node: node_id(3), attempt: 0, beside: vec![] };
        let schedule = Action::Service(ServiceAction::ChangeTasks(vec![TaskChange::Create(task)]));
        self.apply_as_root([create(spec_with_certificate("shop-api", grant)), schedule]);
        self
    }

    /// Returns the request that the task's node would trigger, or `None` if nothing is due.
    fn due_request(&self, held: Option<Serial>, now_secs: u64) -> Option<CertificateRequest> {
        let task = id_of("task").into();
        let address = Some([10, 0, 0, 3].into());
        let request = TaskCertificateRequest { task, position: 0, csr: Vec::new(), held, address };
        self.state.plan_task_certificate(node_id(2), &request, now_secs).unwrap_err();
        match self.state.plan_task_certificate(node_id(3), &request, now_secs).unwrap() {
            TaskCertificatePlan::Generate(request, _) | TaskCertificatePlan::Sign(request) => {
                Some(request)
            }
            TaskCertificatePlan::Keep(_) | TaskCertificatePlan::Share(..) => None,
        }
    }

    fn deliver(&mut self) -> Serial {
        let record = self.sign(self.due_request(None, 0).unwrap());
        self.apply_as_root([issue(record.clone())]);
        record.serial
    }

    fn report(&mut self, serial: Option<Serial>, is_loaded: bool) {
        let task = id_of("task").into();
        let revision = self.state.index();
        let error = String::new();
        let loaded_revision = if is_loaded { revision } else { 0 };
        let report =
            TaskCertificateReport { task, position: 0, serial, revision, loaded_revision, error };
        self.apply_as_root([Action::Cert(CertAction::Report(node_id(3), vec![report]))]);
    }
}

#[test]
fn certificates_need_permissions_on_profile_and_service() {
    let mut world = World::with_ca();
    let bank_record = world.sign(manual_request("bank-tls", None, "bank.test"));
    world.apply_as_root([
        issue(bank_record.clone()),
        create(spec_with_certificate("shop-old", grant_from_profile("bank-tls"))),
    ]);
    let hidden = world.sign(manual_request("shop-tls", Some("bank-web"), "shop.test"));
    world.apply_as_root([issue(hidden.clone())]);
    let sign = |profile, service, name| issue(world.sign(manual_request(profile, service, name)));
    let foreign_grant =
        CertificateGrant { dns: vec!["bank-web".into()], ..grant_from_profile("default") };
    for (action, allowed) in [
        (sign("default", Some("shop-web"), "shop-web"), "lead dev ci boss"),
        (sign("default", Some("bank-web"), "bank-web"), "boss"),
        (sign("default", Some("shop-web"), "bank-web"), ""),
        (sign("shop-tls", None, "shop.test"), "lead dev ci boss"),
        (sign("bank-tls", Some("shop-web"), "bank.test"), "boss"),
        (
            create(spec_with_certificate("shop-new", grant_from_profile("default"))),
            "lead dev ci boss",
        ),
        (create(spec_with_certificate("shop-new", grant_from_profile("bank-tls"))), "boss"),
        (create(spec_with_certificate("shop-new", foreign_grant)), ""),
        (update(spec_with_secrets("shop-old", &[])), "boss"),
        (Action::Cert(CertAction::Revoke(bank_record.serial, Reason::Unspecified)), "boss"),
        (Action::Cert(CertAction::Revoke(hidden.serial, Reason::Unspecified)), "lead boss"),
        (Action::Cert(CertAction::Revoke(serial(0), Reason::Unspecified)), "boss"),
        (profile("shop-any", "bank.test", None), "boss"),
        (Action::Cert(CertAction::RemoveProfile("bank-tls".into())), ""),
        (Action::Cert(CertAction::Advance(world.ca_version())), "boss"),
    ] {
        let sessions = ["lead", "dev", "ci", "app", "ops", "audit", "boss"].into_iter();
        let passed: Vec<_> = sessions
            .filter(|session| world.error_for(session, action.clone()).is_empty())
            .collect();
        assert_eq!(passed.join(" "), allowed, "{action:?}");
    }
}

#[test]
fn certificate_signed_before_a_change_is_not_recorded() {
    let world = World::with_ca();
    let signed = world.sign(manual_request("shop-tls", None, "shop.test"));
    let [mut narrowed, mut rotated] = [world.clone(), world];
    narrowed.apply_as_root([profile("shop-tls", "other.test", Some(signed.profile_version))]);
    assert!(narrowed.error_for("dev", issue(signed.clone())).contains("does not allow"));
    rotated.new_root("second");
    rotated.advance();
    assert_eq!(rotated.apply_as("dev", issue(signed)), Err(Refusal::NumberTaken));
}

#[test]
fn automatic_rollback_does_not_restore_profile_access() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("bank-tls"));
    world.apply_as_root([grant_role("ci deployer bank-tls", FOREVER)]);
    world
        .apply_as("ci", update(spec_with_certificate("shop-api", grant_from_profile("default"))))
        .unwrap();
    let id = id_of("shop-api");
    let since = world.state.index();
    let failure = TaskChange::UpdateTransition(
        id.into(),
        since,
        UpdateTransition::RollBack(id_of("task").into()),
    );
    world.apply_as_root([
        revoke_role("ci deployer bank-tls"),
        Action::Service(ServiceAction::ChangeTasks(vec![failure])),
    ]);
    assert_eq!(
        world.state.services().get(id).unwrap().spec.task.certificates,
        [grant_from_profile("default")]
    );
}

#[test]
fn only_a_confirmed_hostname_is_certified() {
    let grant = CertificateGrant {
        per: Per::Task,
        addresses: vec![CertificateAddress::Node],
        ..grant_from_profile("hosts")
    };
    let mut world = World::with_ca().with_running_task(grant);
    let task = id_of("task").into();
    let address = Some([10, 0, 0, 3].into());
    let request =
        TaskCertificateRequest { task, position: 0, csr: Vec::new(), held: None, address };
    let refusal = world.state.plan_task_certificate(node_id(3), &request, 0).unwrap_err();
    assert!(refusal.text.contains("unconfirmed"), "{refusal}");
    let reported = world.state.node(node_id(3)).unwrap().reported();
    world.apply_as_root([Action::Node(NodeAction::Confirm(node_id(3), reported))]);
    assert_eq!(world.due_request(None, 0).unwrap().names_text(), "host-3, 10.0.0.3");
}

#[test]
fn service_has_one_shared_key_until_removed() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("default"));
    let loser = Record { serial: serial(0), ..world.sign(world.due_request(None, 0).unwrap()) };
    let held = Some(world.deliver());
    assert_eq!(world.apply(None, issue(loser)), Err(Refusal::NumberTaken));
    assert!(
        world.due_request(held, WEEK / 2 - 1).is_none()
            && world.due_request(held, WEEK * 2 / 3).is_some()
    );
    world.apply_as_root([Action::Cert(CertAction::Renew(id_of("shop-api").into()))]);
    world.deliver();
    assert_eq!(world.state.workload().keys.len(), 3);
    world.apply_as_root([Action::Service(ServiceAction::Remove(id_of("shop-api").into()))]);
    assert_eq!(world.state.workload().keys.len(), 2);
}

#[test]
fn root_rotation_waits_until_programs_have_reloaded() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("default"));
    let assert_blocker = |world: &World, now_secs, text| {
        let blockers: String = world
            .state
            .rotation_blockers(now_secs)
            .into_iter()
            .map(|blocker| blocker.text)
            .collect();
        assert!(
            blockers.contains(text) && blockers.is_empty() == str::is_empty(text),
            "{blockers}"
        );
    };
    let old = Some(world.deliver());
    world.report(old, true);
    world.new_root("second");
    assert_blocker(&world, 60, "has not received the new files");
    world.report(old, false);
    assert_blocker(&world, 60, "was not restarted");
    world.report(old, true);
    assert_blocker(&world, 2, "is reloading");
    assert_blocker(&world, 60, "");
    world.apply_as_root([issue(world.sign(manual_request("shop-tls", None, "shop.test")))]);
    world.advance();
    let new = Some(world.deliver());
    world.report(new, true);
    assert_blocker(&world, 60, "user root has 1 certificate from the old root (shop-tls)");
    for (serial, blocker) in [(old, "still uses an old certificate"), (new, "user root has")] {
        let opened = vec![HeldVersion::of_certificate("tls", serial.unwrap())];
        let report = HolderReport::Tasks(vec![(id_of("task").into(), opened)]);
        world.apply_as_root([Action::Service(ServiceAction::ReportHolders(vec![(
            node_id(3),
            report,
        )]))]);
        assert_blocker(&world, 60, blocker);
    }
    assert_blocker(&world, WEEK + 1, "");
    world.advance();
    let workload = world.state.workload();
    assert_eq!(workload.authority.as_ref().unwrap().bundle(), "second");
    assert!(!workload.keys.contains_key(&id_of("first")));
}

#[test]
fn stale_certificate_is_a_warning_in_its_last_quarter() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("default"));
    let opened = vec![HeldVersion::of_certificate("tls", world.deliver())];
    let report = HolderReport::Tasks(vec![(id_of("task").into(), opened)]);
    world
        .apply_as_root([Action::Service(ServiceAction::ReportHolders(vec![(node_id(3), report)]))]);
    world.now = world.later(WEEK * 2 / 3);
    let request = world.due_request(None, WEEK * 2 / 3).unwrap();
    let renewed =
        Record { issued_secs: WEEK * 2 / 3, expiry_secs: WEEK * 5 / 3, ..world.sign(request) };
    world.apply_as_root([issue(renewed.clone())]);
    world.report(Some(renewed.serial), true);
    assert_eq!(world.state.certificate_problems(WEEK * 7 / 10).unloaded, [""; 0]);
    assert_eq!(world.state.certificate_problems(WEEK * 8 / 10).unloaded, ["shop-api"]);
}

#[test]
fn retired_signers_key_is_deleted_only_after_the_hold() {
    let mut world = World::with_ca();
    world.apply_as_root([issue(world.sign(manual_request("shop-tls", None, "shop.test")))]);
    world.new_root("second");
    world.advance();
    let has_key = |world: &World| world.state.workload().keys.contains_key(&id_of("first-signer"));
    world.now = world.later(2 * WEEK);
    world.sweep();
    assert!(has_key(&world));
    world.apply_as_root([TimeChange::EndHold.into()]);
    world.sweep();
    assert!(!has_key(&world));
}

#[test]
fn hold_keeps_retired_signers_until_the_limit() {
    let mut world = World::with_ca();
    world.now = world.later(2 * WEEK);
    let authority = |world: &World| world.state.workload().authority.clone().unwrap();
    for number in 0..CAS_MAX {
        let id = id_of(&format!("signer-{number}"));
        let replacement = Replacement {
            expected: world.ca_version(),
            root: None,
            signer: Ca { id, ..authority(&world).signer().clone() },
            keys: vec![(id, sealed())],
            is_immediate: false,
        };
        world.apply_as_root([Action::Cert(CertAction::Replace(Box::new(replacement)))]);
        assert_eq!(authority(&world).cas.len(), (number + 3).min(CAS_MAX - 1));
    }
    // Its certificates are the most likely to be valid after all.
    assert!(world.state.workload().keys.contains_key(&id_of("first-signer")));
}

#[test]
fn setting_back_notifies_tasks_with_future_certificates() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("default"));
    let correct_time = world.now;
    world.now = world.later(10 * WEEK);
    let issued_secs = world.now.secs();
    let record = world.sign(world.due_request(None, issued_secs).unwrap());
    let serial = Some(record.serial);
    world.apply_as_root([issue(Record { issued_secs, expiry_secs: issued_secs + WEEK, ..record })]);
    world.report(serial, true);
    assert!(world.due_request(serial, issued_secs).is_none());
    world.set_back(correct_time);
    assert_eq!(world.state.workload().revision, world.state.index());
    assert!(world.due_request(serial, correct_time.secs()).is_some());
}

#[test]
fn setting_back_unarchives_unexpired_certificates() {
    let mut world = World::with_ca();
    let record = world.sign(manual_request("shop-tls", None, "shop.test"));
    let serial = record.serial;
    world.apply_as_root([issue(record)]);
    let is_archived =
        |world: &World| world.state.workload().certificate(serial).unwrap().is_archived;
    let correct_time = world.now;
    world.now = world.later(50 * WEEK);
    world.sweep();
    assert!(is_archived(&world));
    world.set_back(correct_time);
    assert!(!is_archived(&world));
}

#[test]
fn full_quota_affects_only_its_owner_until_expiry() {
    let mut request = manual_request("shop-tls", None, &vec!["a".repeat(60); 4].join("."));
    (request.names, request.owner) = (vec![request.names[0].clone(); 100], "user dev".into());
    let mut records = Records::default();
    let mut record = Record { charge: Charge::Owner, ..World::with_ca().sign(request) };
    for number in 0..2_000 {
        if records.require_capacity(&record).is_ok() {
            records.insert(Record { serial: serial(number), ..record.clone() });
        }
    }
    assert!(
        records.require_capacity(&record).unwrap_err().text.starts_with("user dev has too many")
    );
    let mut swept = records.clone();
    swept.sweep(WEEK + 1, true);
    swept.require_capacity(&record).unwrap();
    record.request.owner = "user ci".into();
    records.require_capacity(&record).unwrap();
    let mut during_hold = records.clone();
    while during_hold.needs_sweep(6 * WEEK, true) {
        during_hold.sweep(6 * WEEK, true);
    }
    during_hold.unarchive(0);
    assert_eq!(during_hold, records, "a sweep during a hold can be undone");
    while records.needs_sweep(6 * WEEK, false) {
        records.sweep(6 * WEEK, false);
    }
    assert_eq!(records, Records::default());
}

#[test]
fn renewals_spread_between_half_and_two_thirds() {
    let record = World::with_ca().sign(manual_request("shop-tls", None, "shop.test"));
    let mut per_hour = [0; 168];
    for number in 0..10_000 {
        let window = Record { serial: serial(number), ..record.clone() }.renewal_window();
        assert!(WEEK / 2 <= window.start && window.end <= WEEK * 2 / 3, "{window:?}");
        per_hour[usize::try_from(window.start / 3_600).unwrap()] += 1;
    }
    assert!(per_hour.iter().all(|count| *count < 600), "{per_hour:?}");
}

#[test]
fn crash_loop_evicts_only_its_own_replaced_records() {
    let mut world = World::with_ca()
        .with_running_task(CertificateGrant { per: Per::Task, ..grant_from_profile("default") });
    let mut request = world.due_request(None, 0).unwrap();
    request.names = vec![Name::parse(&vec!["a".repeat(60); 4].join(".")).unwrap(); 100];
    let healthy = world.deliver();
    let record = world.sign(request);
    let mut records = world.state.workload().records.clone();
    for index in 1_000..2_000 {
        let mut record = record.clone();
        let id = id_of(&format!("task-{index}")).into();
        let Requester::Task { task, .. } = &mut record.request.requester else { unreachable!() };
        *task = id;
        records.require_capacity(&record).unwrap();
        records.add(Record { serial: serial(index), index, ..record });
        records.mark_task_replaced(id);
    }
    let is_present =
        [healthy, serial(1_000), serial(1_999)].map(|serial| records.get(serial).is_some());
    assert_eq!(is_present, [true, false, true]);
}

#[test]
fn unresponsive_task_eventually_requires_an_operator() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("default"));
    world.deliver();
    world.new_root("second");
    let needs_operator =
        |now_secs| world.state.rotation_blockers(now_secs).first().unwrap().needs_operator;
    assert_eq!([60, 600].map(needs_operator), [false, true]);
}

#[test]
fn revoked_certificate_is_reported_until_the_program_reloads() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("default"));
    let old = world.deliver();
    world.report(Some(old), true);
    world.apply_as_root([Action::Cert(CertAction::Revoke(old, Reason::KeyCompromise))]);
    let new = world.deliver();
    for is_loaded in [false, true] {
        world.report(Some(new), is_loaded);
        assert_eq!(world.state.certificate_problems(0).unloaded.is_empty(), is_loaded);
    }
}

#[test]
fn former_specs_certificate_is_replaced_once_its_tasks_stop() {
    let mut world = World::with_ca().with_running_task(grant_from_profile("default"));
    let serial = world.deliver();
    let status = |World { state, .. }: &World| {
        state.certificate_status(state.workload().certificate(serial).unwrap(), 0)
    };
    world
        .apply_as_root([update(spec_with_certificate("shop-api", grant_from_profile("shop-tls")))]);
    assert_eq!(status(&world), CertificateStatus::Valid);
    let stop = TaskChange::Desire(id_of("task").into(), TaskState::Shutdown);
    world.apply_as_root([Action::Service(ServiceAction::ChangeTasks(vec![stop]))]);
    assert_eq!(status(&world), CertificateStatus::Replaced);
}

/// Adds the largest possible records for a user until one is refused, and returns that one.
fn fill_quota(world: &mut World, user: &str, service: &str) -> Record {
    let mut request = manual_request("default", Some(service), &vec!["a".repeat(60); 4].join("."));
    request.names = vec![request.names[0].clone(); 100];
    request.owner = format!("user {user}");
    let record = world.sign(request);
    let records = &mut world.state.workload_mut().records;
    while records.require_capacity(&record).is_ok() {
        let number = u64::try_from(records.unexpired_count()).unwrap() + 1_000;
        records.add(Record { serial: serial(number), ..record.clone() });
    }
    record
}

#[test]
fn full_record_space_leaves_other_teams_their_share() {
    let mut world = World::with_ca().with_running_task(CertificateGrant::new("tls"));
    for number in 0..8 {
        fill_quota(&mut world, &format!("user-{number}"), "web");
    }
    let total: usize =
        world.state.workload().records.usage_by_owner().map(|(_, bytes)| bytes).sum();
    assert!((192..224).contains(&(total >> 20)), "{total}");
    world.deliver();

    // Even a team that has used up its share can renew what it has.
    fill_quota(&mut world, "dev", "shop-web");
    for _ in 0..100 {
        let renewal = world.sign(world.due_request(None, WEEK).unwrap());
        world.apply_as_root([issue(renewal)]);
    }
}

#[test]
fn leads_users_share_one_quota_that_root_can_free() {
    let mut world = World::with_ca();
    let [.., refused] = ["lead", "dev", "ci"].map(|user| fill_quota(&mut world, user, "shop-web"));
    let records = &world.state.workload().records;
    assert!(records.require_capacity(&refused).unwrap_err().text.starts_with("team shop-*"));
    let limits = format!("{:?}", full_limits(&world.state));
    assert!(limits.contains("coffer cert revoke --requester 'team shop-*'"), "{limits}");

    let serials = records.charged(|record| record.belongs_to("team shop-*"));
    let release = Action::Cert(CertAction::Release(serials.clone(), Some(Reason::Unspecified)));
    world.apply_as("lead", release.clone()).unwrap_err();
    world.apply_as("boss", release).unwrap();
    let records = &world.state.workload().records;
    assert_eq!(records.usage_by_owner().count(), 0);
    assert_eq!(records.revoked_by(refused.issuer).count(), serials.len());
}

#[test]
fn service_without_a_team_is_charged_to_its_author() {
    let mut world = World::with_ca();
    world.apply_as("boss", create(spec_with_secrets("web", &[]))).unwrap();
    assert_eq!(world.state.service_named("web").unwrap().certificate_owner(), "user boss");
}

#[test]
fn certificate_of_a_removed_service_is_a_leftover() {
    let mut world = World::with_ca().with_running_task(CertificateGrant::new("tls"));
    let serial = world.deliver();
    world.apply_as("ci", update(spec_with_secrets("shop-api", &[]))).unwrap();
    world.apply_as("ci", Action::Service(ServiceAction::Remove(id_of("shop-api").into()))).unwrap();
    let leftover =
        &world.state.exposure_report(&exposure::person("ci"), None, world.now).entries[0];
    assert_eq!(leftover.remedy, "coffer cert revoke --requester 'service shop-api'");
    world.apply_as_root([Action::Cert(CertAction::Release(
        vec![serial],
        Some(Reason::Unspecified),
    ))]);
    assert!(world.state.workload().records.former_authors.is_empty());
}
