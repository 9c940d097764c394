//! Tests for each warning and its threshold.

use super::*;
use crate::cluster::backups::{FailedBackup, Schedule};
use crate::limits::CAUGHT_UP_ENTRIES;

fn healthy() -> HealthFacts {
    let manager = |name: &str| ManagerFacts {
        hostname: name.into(),
        is_voter: true,
        matched: Some(100),
        silent_ms: Some(0),
        has_missed_call: false,
        certificate_expiry_secs: 100 * 86_400,
        certificate_lifetime_secs: 100 * 86_400,
        clock: Some(ClockOffset::default()),
        ..ManagerFacts::default()
    };
    HealthFacts {
        exposure: ExposureFacts::default(),
        full_limits: Vec::new(),
        slowed_callers: Vec::new(),
        now_secs: 3_600,
        time: TimeFacts { now: Timestamp::from_secs(3_600), ..TimeFacts::default() },
        conflict_index: None,
        hostname: "a".into(),
        has_leader: true,
        has_failed_read: false,
        rotations: Vec::new(),
        delivery: DeliveryProblems::default(),
        certificates: CertificateProblems::default(),
        missing: Vec::new(),
        exclusion: None,
        dispute: None,
        membership_view: MembershipView::default(),
        last_index: 100,
        managers: ["a", "b", "c"].map(manager).into(),
        root_expiry_secs: 4_000 * 86_400,
        disk_free: 10,
        disk_reserve: 5,
        disk_hangs: false,
        memory_used: 1,
        memory_budget: 100,
        is_rotating: false,
        has_autolock: false,
        is_unlock_key_pending: false,
        unlock: unlock::UnlockFacts::default(),
        founded_secs: u64::MAX,
        forged: None,
        is_root_key_exposed: false,
        is_api_root_key_exposed: false,
        backups: Backups::default(),
        webhook: DeliveryStatus::default(),
        silent_engines: vec![],
        api: ApiFacts::default(),
        audit_findings: Vec::new(),
        audit_sinks: Vec::new(),
        stored_certificates: Vec::new(),
        expiry: ExpiryProblems::default(),
        services: ServiceProblems::default(),
        peer_warnings: Vec::new(),
    }
}

fn offset_ms(ms: i64) -> ClockOffset {
    ClockOffset { ahead_ns: ms * 1_000_000, within_ns: 500 }
}

fn skew_all_clocks_but_first(facts: &mut HealthFacts) {
    facts.managers.iter_mut().skip(1).for_each(|manager| manager.clock = Some(offset_ms(20_000)));
}

fn scheduled_backups() -> Backups {
    let schedule = Schedule { every_secs: 600, keep: 1, recipients: vec![], dir: String::new() };
    Backups { schedule: Some(schedule), ..Backups::default() }
}

fn failed_backups() -> Backups {
    let node = NodeId::from_entropy([1; 17]);
    let at = Timestamp::default();
    let failed = FailedBackup { node, at, reason: "no room".into(), consecutive: 1 };
    Backups { failed: Some(failed), ..Backups::default() }
}

fn lose_two_managers(facts: &mut HealthFacts) {
    (facts.has_leader, facts.missing) = (false, vec!["b".into(), "c".into()]);
}

fn mark_superseded(facts: &mut HealthFacts) {
    facts.has_leader = false;
    facts.exclusion = Some(Exclusion::Superseded("10.0.0.1:2377".into()));
}

fn skew_one_peer_clock(facts: &mut HealthFacts) {
    (facts.managers[1].clock, facts.managers[2].clock) = (Some(offset_ms(20_000)), None);
}

#[test]
fn stopped_manager_only_says_how_to_save_and_repair_it() {
    let removed = Some(Exclusion::Removed("10.0.0.2:2377".into()));
    for (managers, exclusion, expected_step) in
        [(3, None, "node promote a"), (2, None, "leave --force"), (3, removed, "leave --force")]
    {
        let mut facts =
            HealthFacts { conflict_index: Some(7), has_leader: false, exclusion, ..healthy() };
        facts.managers.truncate(managers);
        let [warning] = &warnings(&facts)[..] else { panic!("{:?}", warnings(&facts)) };
        assert!(warning.hint.starts_with("first save"), "{warning:?}");
        assert!(warning.hint.contains(expected_step), "{warning:?}");
    }
}

#[test]
fn unknown_or_uncertain_clock_gives_no_warning() {
    let mut facts = healthy();
    facts.managers[1].clock = None;
    facts.managers[2].clock =
        Some(ClockOffset { ahead_ns: 3_000_000_000, within_ns: 2_500_000_000 });
    assert_eq!(warnings(&facts), []);
}

#[test]
fn cluster_time_over_a_minute_off_is_urgent() {
    // The cluster's time is 3,600 s. Setting it back helps only if it is ahead.
    for (median_secs, direction) in
        [(3_539, Some("ahead of")), (3_540, None), (3_660, None), (3_661, Some("behind"))]
    {
        let mut facts = healthy();
        facts.time.median = Some(Timestamp::from_secs(median_secs));
        let warnings = warnings(&facts);
        assert_eq!(warnings.len(), usize::from(direction.is_some()), "{median_secs}");
        let Some(direction) = direction else { continue };
        let Warning { text, hint, is_urgent, .. } = &warnings[0];
        assert_eq!(
            *text,
            format!("the cluster's time is 61 seconds {direction} the managers' clocks")
        );
        assert!(*is_urgent, "{text}");
        assert_eq!(hint.contains("--set-back"), direction == "ahead of", "{hint}");
    }
}

#[test]
fn healthy_cluster_has_no_warnings() {
    assert_eq!(warnings(&healthy()), []);
}

#[test]
fn each_problem_has_a_warning_and_a_hint() {
    type Change = fn(&mut HealthFacts);
    let rows: [(Change, bool, &str); 29] = [
        (|facts| facts.has_failed_read = true, true, "cannot serve reads"),
        (|facts| facts.has_leader = false, true, "no leader: "),
        (lose_two_managers, true, "no leader, and b, c are unreachable: "),
        (mark_superseded, true, "managers continued without this one: 10.0.0.1:2377"),
        (
            |facts| facts.exclusion = Some(Exclusion::Superseded("10.0.0.1:2377".into())),
            true,
            "two clusters with this ID",
        ),
        (|facts| facts.disk_hangs = true, true, "disk of manager a is not responding"),
        (|facts| facts.silent_engines = vec!["d".into()], true, "is not responding on d:"),
        (|facts| facts.silent_engines = vec!["d".into(); 12], true, "and 2 more:"),
        (|facts| facts.managers[1].silent_ms = Some(9_000), true, "b is unreachable"),
        (|facts| facts.last_index = 5_000, false, "entries behind"),
        (|facts| facts.managers.truncate(2), false, "two managers"),
        (|facts| facts.disk_free = 1, true, "nearly full"),
        (|facts| facts.memory_used = 100, true, "fill the memory budget"),
        (|facts| facts.memory_used = 95, false, "95% of"),
        (
            |facts| facts.managers[0].certificate_expiry_secs = 90_000,
            false,
            "a expires in 24 hours",
        ),
        (|facts| facts.managers[0].certificate_expiry_secs = 0, true, "a has expired"),
        (|facts| facts.root_expiry_secs = 90_000, false, "root certificate expires in 24 hours"),
        (|facts| facts.root_expiry_secs = 3_600, true, "root certificate has expired"),
        (|facts| facts.is_root_key_exposed = true, false, "still holds the CA's key"),
        (|facts| facts.is_rotating = true, false, "re-encrypted"),
        (
            |facts| facts.managers[1].clock = Some(offset_ms(1_500)),
            false,
            "b is 1.5 s ahead of the others'",
        ),
        (
            |facts| facts.managers[2].clock = Some(offset_ms(-11_000)),
            true,
            "c is 11.0 s behind the others'",
        ),
        (
            |facts| facts.managers[2].clock = Some(offset_ms(-7_200_000)),
            true,
            "c is 2 hours behind",
        ),
        // The other two clocks agree, so the local one is wrong.
        (skew_all_clocks_but_first, true, "a is 20.0 s behind the others'"),
        (|facts| facts.backups = scheduled_backups(), true, "is 50 minutes late"),
        (|facts| facts.backups = failed_backups(), false, "(1 in a row): no room"),
        (skew_one_peer_clock, true, "managers a and b are 20.0 s apart"),
        (|facts| facts.api.tls_problem = Some("no PEM".into()), false, "--tls-key files: no PEM"),
        (
            |facts| facts.api.without_purpose = ["w", "x", "y", "z"].map(str::to_owned).into(),
            false,
            "key usage: w, x, y and 1 more",
        ),
    ];
    for (change, is_urgent, text) in rows {
        let mut facts = healthy();
        change(&mut facts);
        let actual = warnings(&facts);
        let first = actual.first().unwrap_or_else(|| panic!("{text}: no warning"));
        assert!(first.text.contains(text), "{text}: {}", first.text);
        assert!(!first.hint.is_empty(), "{text}");
        assert_eq!(first.is_urgent, is_urgent, "{text}");
    }
}

#[test]
fn warnings_start_exactly_at_their_thresholds() {
    type Change = fn(&mut HealthFacts, u64);
    let set_lag = |facts: &mut HealthFacts, entries| facts.last_index = 100 + entries;
    let set_clock = |facts: &mut HealthFacts, ns| {
        let ahead_ns = i64::try_from(ns).unwrap();
        facts.managers[1].clock = Some(ClockOffset { ahead_ns, within_ns: 0 });
    };
    let set_expiry =
        |facts: &mut HealthFacts, secs| facts.managers[0].certificate_expiry_secs = secs;
    // Each row has the last healthy value and the first unhealthy one.
    let rows: [(Change, u64, u64, &str); 7] = [
        (
            |facts, ms| facts.managers[1].silent_ms = Some(ms),
            MANAGER_SILENT_MS - 1,
            MANAGER_SILENT_MS,
            "b is unreachable",
        ),
        (set_lag, CAUGHT_UP_ENTRIES, CAUGHT_UP_ENTRIES + 1, "a is 1001 entries behind"),
        (|facts, free| facts.disk_free = free, 5, 4, "only 0 MiB is free"),
        (|facts, used| facts.memory_used = used, 88, 89, "use 89% of"),
        (
            set_expiry,
            3_600 + CERTIFICATE_WARN_SECS,
            3_599 + CERTIFICATE_WARN_SECS,
            "a expires in 13 days",
        ),
        (
            |facts, secs| facts.root_expiry_secs = secs,
            3_600 + ROOT_WARN_SECS,
            3_599 + ROOT_WARN_SECS,
            "expires in 364 days",
        ),
        (set_clock, CLOCK_WARN_NS - 1, CLOCK_WARN_NS, "b is 1.0 s ahead"),
    ];
    for (change, last_good, first_bad, text) in rows {
        let warnings_at = |value| {
            let mut facts = healthy();
            change(&mut facts, value);
            warnings(&facts)
        };
        assert_eq!(warnings_at(last_good), [], "{text}");
        let actual = warnings_at(first_bad);
        assert!(
            actual.first().is_some_and(|warning| warning.text.contains(text)),
            "{text}: {actual:?}"
        );
    }
    for (ns, is_urgent) in [(CLOCK_BAD_NS - 1, false), (CLOCK_BAD_NS, true)] {
        let mut facts = healthy();
        set_clock(&mut facts, ns);
        assert_eq!(warnings(&facts)[0].is_urgent, is_urgent, "{ns}");
    }
}

fn stored(class: Class, name: &str, days: [u64; 2]) -> StoredCertificate {
    let [not_before_secs, not_after_secs] = days.map(|day| day * 86_400);
    let validity = Validity { not_before_secs, not_after_secs };
    StoredCertificate { class, name: name.into(), validity }
}

#[test]
fn stored_certificate_triggers_a_warning_shortly_before_expiry() {
    // Each row has the first and last day of the certificate's validity, the current day, and
    // whether a warning is expected.
    for (days, today, is_warned) in [
        ([0, 365], 335, false),
        ([0, 365], 336, true),
        ([0, 365], 400, true),
        ([0, 40], 30, false),
        ([0, 40], 31, true),
    ] {
        let mut facts = HealthFacts { now_secs: today * 86_400, ..healthy() };
        facts.stored_certificates = vec![stored(Class::Secret, "web-tls", days)];
        let mut actual = Vec::new();
        warn_about_stored_certificates(&facts, &mut actual);
        assert_eq!(!actual.is_empty(), is_warned, "{days:?} on day {today}");
        assert!(actual.iter().all(|warning| !warning.is_urgent));
    }
}

#[test]
fn stored_certificates_are_listed_by_expiry() {
    let mut facts = HealthFacts { now_secs: 100 * 86_400, ..healthy() };
    facts.stored_certificates = vec![
        stored(Class::Secret, "b", [0, 101]),
        stored(Class::Config, "a", [0, 99]),
        stored(Class::Secret, "c", [0, 999]),
    ];
    let mut actual = Vec::new();
    warn_about_stored_certificates(&facts, &mut actual);
    let text = "certificates in secrets or configs expire soon or have expired: config a on 1970-04-10, secret b on 1970-04-12";
    assert_eq!(actual.iter().map(|warning| warning.text.as_str()).collect::<Vec<_>>(), [text]);
    facts.stored_certificates = vec![stored(Class::Secret, "b", [0, 101]); 12];
    actual.clear();
    warn_about_stored_certificates(&facts, &mut actual);
    assert!(actual[0].text.ends_with(" and 2 more"), "{actual:?}");
}

#[test]
fn local_warnings_appear_once_on_every_manager() {
    let mut full = HealthFacts { disk_free: 1, memory_used: 100, ..healthy() };
    let local = local_warnings(&full);
    assert_eq!(local.len(), 2, "{local:?}");
    let other =
        HealthFacts { hostname: "b".into(), memory_used: 100, peer_warnings: local, ..healthy() };
    assert_eq!(warnings(&full), warnings(&other));
    full.peer_warnings = local_warnings(&other);
    assert_eq!(warnings(&full), warnings(&other));
}

#[test]
fn urgent_warnings_come_first() {
    let mut facts = healthy();
    facts.managers.truncate(2);
    facts.disk_free = 1;
    facts.is_rotating = true;
    let urgent: Vec<_> = warnings(&facts).iter().map(|warning| warning.is_urgent).collect();
    assert_eq!(urgent, [true, false, false]);
}

#[test]
fn failed_backup_warning_names_the_host() {
    let mut facts = healthy();
    facts.backups = failed_backups();
    let failed = facts.backups.failed.as_ref().unwrap().node;
    assert!(
        warnings(&facts)[0].text.contains(failed.as_str()),
        "a removed host is shown by its ID"
    );
    facts.managers[0].node = Some(NodeId::from_entropy([2; 17]));
    facts.managers[1].node = Some(failed);
    assert!(warnings(&facts)[0].text.contains("failed on b (1 in a row)"));
}

/// With the ordinary token, such a worker would become a new node, without its volumes.
#[test]
fn dormant_worker_without_its_state_is_told_to_reenroll() {
    let mut facts = healthy();
    facts.delivery.dormant_workers = vec!["w".into()];
    facts.delivery.is_restore_confirmed = true;

    let hint = &warnings(&facts)[0].hint;
    assert!(hint.contains("coffer node reenroll NODE"), "{hint}");
}

#[test]
fn missing_backup_schedule_warns_after_a_day() {
    for (age_secs, is_scheduled, expected) in [
        (0, false, false),
        (NO_BACKUPS_WARN_SECS - 1, false, false),
        (NO_BACKUPS_WARN_SECS, false, true),
        (NO_BACKUPS_WARN_SECS * 9, false, true),
        (NO_BACKUPS_WARN_SECS * 9, true, false),
    ] {
        let mut facts = HealthFacts { now_secs: 10 * 86_400, ..healthy() };
        facts.time.now = Timestamp::from_secs(facts.now_secs);
        facts.founded_secs = facts.now_secs - age_secs;
        if is_scheduled {
            facts.backups = scheduled_backups();
        }
        let warnings = warnings(&facts);
        let backup_warning =
            warnings.iter().find(|warning| warning.text.contains("no backups are scheduled"));
        assert_eq!(backup_warning.is_some(), expected, "{age_secs}, {is_scheduled}");
        assert!(backup_warning.is_none_or(|warning| !warning.is_urgent && warning.hint.contains("--backup-every")));
    }
}

/// At renewal, a 30-day certificate may have only 6 days left, and a 12-hour one only 2.4 hours.
#[test]
fn short_lived_certificate_does_not_warn_before_renewal() {
    for (lifetime, left_secs, is_warned) in
        [(30 * 86_400, 6 * 86_400, false), (30 * 86_400, 4 * 86_400, true), (43_200, 8_640, false)]
    {
        let mut facts = healthy();
        facts.managers[0].certificate_lifetime_secs = lifetime;
        facts.managers[0].certificate_expiry_secs = facts.now_secs + left_secs;
        assert_eq!(!warnings(&facts).is_empty(), is_warned, "{lifetime} {left_secs}");
    }
}

#[test]
fn hint_suggests_unlocking_first_when_autolock_is_on() {
    let mut silent = healthy();
    silent.managers[1].silent_ms = Some(MANAGER_SILENT_MS);
    let leaderless = HealthFacts { has_leader: false, ..healthy() };
    for (facts, managers) in [(silent, "b"), (leaderless, "each manager that restarted")] {
        let base_hint = warnings(&facts).remove(0).hint;
        assert!(!base_hint.contains("unlock"), "{base_hint}");
        let hint = warnings(&HealthFacts { has_autolock: true, ..facts }).remove(0).hint;
        let prefix = format!("{managers} may be locked: run coffer cluster unlock there");
        assert_eq!(hint, format!("{prefix}. Otherwise {base_hint}"));
    }
}

#[test]
fn voter_unreachable_from_two_managers_is_down_immediately() {
    for (has_missed_call, matched, silent_ms, is_down) in [
        (true, None, 20, true),
        (true, Some(100), RESPONSIVE_MS, true),
        (true, Some(100), 20, false),
        (false, None, 20, false),
    ] {
        let mut facts = healthy();
        let other = &mut facts.managers[1];
        (other.has_missed_call, other.matched) = (has_missed_call, matched);
        other.silent_ms = Some(silent_ms);
        let is_named =
            warnings(&facts).iter().any(|warning| warning.text == "manager b is unreachable");
        assert_eq!(is_named, is_down, "{has_missed_call} {matched:?} {silent_ms}");
    }
}

#[test]
fn responsive_new_manager_is_not_reported_down() {
    let mut facts = healthy();
    let new = ManagerFacts { is_voter: false, matched: None, ..facts.managers[0].clone() };
    let id = NodeId::from_entropy([4; 17]);
    facts.managers.push(ManagerFacts { silent_ms: Some(60_000), node: Some(id), ..new });
    assert_eq!(warnings(&facts), []);
    facts.managers[3].has_missed_call = true;
    assert!(warnings(&facts)[0].hint.contains(&format!("coffer node demote {id}")));
}

#[test]
fn differing_manager_is_named_if_a_majority_agrees() {
    let digest = |index, version: &str, byte| StateDigest {
        index,
        version: version.into(),
        digest: vec![byte],
    };
    let old = || digest(5, "1", 0);
    for (digests, expected) in [
        ([vec![old()], vec![old()], vec![]], None),
        (
            [vec![old()], vec![old()], vec![digest(5, "1", 1)]],
            Some("the data of manager c differs"),
        ),
        ([vec![old()], vec![], vec![digest(5, "1", 1)]], Some("managers a, c have different data")),
        // Only digests of the same entry by the same version can be compared.
        ([vec![old()], vec![old()], vec![digest(6, "1", 1)]], None),
        ([vec![old()], vec![old()], vec![digest(5, "2", 1)]], None),
        // The warning stays while the manager that differs is still computing the next digest.
        (
            [
                vec![digest(6, "1", 0), old()],
                vec![digest(6, "1", 0), old()],
                vec![digest(5, "1", 1)],
            ],
            Some("the data of manager c differs"),
        ),
    ] {
        let mut facts = healthy();
        facts
            .managers
            .iter_mut()
            .zip(digests)
            .for_each(|(manager, digests)| manager.digests = digests);
        let actual = warnings(&facts);
        assert_eq!(actual.len(), usize::from(expected.is_some()), "{actual:?}");
        assert!(
            actual
                .iter()
                .zip(expected)
                .all(|(warning, text)| warning.is_urgent && warning.text.starts_with(text))
        );
    }
}
