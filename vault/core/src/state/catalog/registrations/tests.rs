//! Tests for the registration rules that depend on time or volume.

use super::*;
use crate::access::{Binding, FOREVER, Identity, IdentityName, Names, Role};
use crate::catalog::Health::{Critical, Passing};
use crate::catalog::check_timers::CheckTimers;
use crate::catalog::instance_spec::{CheckSpec, InstanceError, InstanceSpec, Probe};
use crate::catalog::registration::Owner;
use crate::labels::Labels;
use crate::name::ServiceName;
use crate::state::command::{Action, ServiceAction};
use crate::state::tests::{at, cluster};

fn id(n: usize) -> ObjectId {
    ObjectId::parse(&format!("{n:025}")).unwrap()
}

fn owner(state: &mut State, n: usize) -> Owner {
    let name = IdentityName::parse(&format!("app{n}")).unwrap();
    let policy = Arc::make_mut(&mut state.policy);
    let identity = name.clone();
    policy.put_identity(Identity::new(id(n), name.clone()));
    policy.put_binding(Binding {
        identity,
        role: Role::Registrar,
        names: Names::all(),
        until: FOREVER,
    });
    Owner { id: id(n), name }
}

fn instance(owner: &Owner, n: usize, checks: usize) -> Registration {
    let checks = (0..checks).map(|index| CheckSpec {
        id: format!("{n}:{index}"),
        name: String::new(),
        probe: None,
        period_ms: 100,
        timeout_ms: 0,
        deregister_after_ms: 5_000,
        status: Passing,
    });
    let spec = InstanceSpec {
        id: n.to_string(),
        service: ServiceName::parse("web").unwrap(),
        address: None,
        port: 80,
        tags: [].into(),
        meta: Labels::default(),
        checks: checks.collect(),
    };
    Registration { serial: id(n), owner: owner.clone(), agent: [10, 0, 0, 9].into(), spec }
}

/// Applies the timers' report, and returns whether there was one.
fn tick(state: &mut State, timers: &mut CheckTimers, now_ms: u64) -> bool {
    let Some(report) = timers.report(state, state.clock, now_ms) else { return false };
    let action = Action::Service(ServiceAction::Registration(RegistrationAction::Report(report)));
    assert_eq!(state.run(state.index + 1, at(20, action)), Outcome::Done);
    assert_eq!(state.catalog_index, state.index);
    true
}

#[test]
fn instances_and_checks_are_bounded() {
    for (count, checks, limit) in [
        (500, 0, "500 instances per identity"),
        (125, 8, "1000 checks per identity"),
        (5_000, 0, "5000 registered instances"),
    ] {
        let mut state = cluster();
        let owners: Vec<_> = (0..11).map(|n| owner(&mut state, n)).collect();
        (0..count).for_each(|n| state.registrations.insert(instance(&owners[n / 500], n, checks)));
        let attempt =
            |owner: usize, n| state.require_registrable(&instance(&owners[owner], n, checks));
        assert_eq!(attempt(0, 0), Ok(()), "a replacement at {limit}");
        let refused = attempt(10, count).and_then(|()| attempt(0, count)).unwrap_err();
        assert!(refused.text.contains(limit), "{refused}");
        assert_eq!(attempt(10, count).is_ok(), count < INSTANCES_MAX, "{limit}");
        assert_eq!(state.suggests("coffer access suspend"), count == INSTANCES_MAX, "{limit}");
    }
}

#[test]
fn updates_and_new_leaders_restart_the_ttl() {
    let mut state = cluster();
    let mut timers = CheckTimers::default();
    let registration = instance(&owner(&mut state, 1), 1, 1);
    state.registrations.insert(registration.clone());
    assert!(!tick(&mut state, &mut timers, 0));
    timers.update(&registration, "1:0", Passing, 90);
    assert!(!tick(&mut state, &mut timers, 189));
    timers.reset();
    let reports = [200, 299, 300, 5_299, 5_300].map(|ms| tick(&mut state, &mut timers, ms));
    assert_eq!(reports, [false, false, true, false, true]);
    assert_eq!(state.registrations, Registrations::default());
}

#[test]
fn flapping_check_delays_only_its_owner() {
    let mut state = cluster();
    let mut timers = CheckTimers::default();
    let [noisy, quiet] = [1, 2].map(|n| instance(&owner(&mut state, n), n, 1));
    state.registrations.insert(noisy.clone());
    let reports = [Critical, Passing].into_iter().cycle().take(201).filter(|status| {
        timers.update(&noisy, "1:0", *status, 0);
        tick(&mut state, &mut timers, 0)
    });
    assert_eq!(reports.count(), 60);
    state.registrations.insert(quiet.clone());
    timers.update(&quiet, "2:0", Critical, 0);
    assert_eq!([0, 1, 2_000].map(|ms| tick(&mut state, &mut timers, ms)), [true, false, true]);
}

#[test]
fn slow_probes_use_only_their_owners_share() {
    let mut state = cluster();
    let mut timers = CheckTimers::default();
    let owners = [1, 2].map(|n| owner(&mut state, n));
    for n in 0..=100 {
        let mut registration = instance(&owners[n / 100], n, 1);
        registration.spec.checks[0].probe = Probe::parse_tcp("10.0.0.9:80").ok();
        state.registrations.insert(registration);
    }
    let no_ports = BTreeSet::new();
    let started = timers.start_probes(&state, &no_ports, 0);
    assert_eq!(started.len(), 33);
    timers.finish(&started[32], Passing);
    assert!(timers.start_probes(&state, &no_ports, 999).is_empty(), "at most once a second");
    assert!(timers.start_probes(&state, &[80].into(), 1_000).is_empty(), "now Coffer's port");
    assert_eq!(timers.start_probes(&state, &no_ports, 1_000).len(), 1);
}

#[test]
fn reserved_addresses_are_never_probed() {
    let hosts = "127.8.0.1 0.0.0.0 169.254.169.254 224.0.0.1 255.255.255.255 [::] [::1] [fe80::1] \
        [::ffff:127.0.0.1] [::10.0.0.1] [fd00:ec2::254]";
    for host in hosts.split(' ') {
        let probe = Probe::parse_http(&format!("http://{host}")).unwrap();
        let allowed = probe.require_allowed(probe.addr.ip(), &BTreeSet::new());
        assert_eq!(allowed, Err(InstanceError::ReservedAddress), "{host}");
    }
    for rest in ["localhost", "2130706433", "10.0.0.9@a", "[fd00::1%2]", "10.0.0.9/\r\nA: b"] {
        assert!(Probe::parse_http(&format!("http://{rest}")).is_err(), "{rest}");
    }
}
