//! Tests for expiry dates and maximum ages.

use super::*;
use crate::health::{HealthFacts, warnings};
use crate::state::filter::{FilterError, Filters};

const DAY_SECS: u32 = 86_400;

fn day(number: u64) -> Timestamp {
    Timestamp::from_nanos(number * 86_400_000_000_000)
}

fn expires_on_day(number: u64) -> ExpiryChange {
    ExpiryChange::of_date(Some(day(number)))
}

fn expires_after_days(days: u32) -> ExpiryChange {
    ExpiryChange { max_age_secs: Some(days * DAY_SECS), ..ExpiryChange::default() }
}

fn run(state: &mut State, today: u64, action: Action) {
    let outcome = state.run(state.index() + 1, at(day(today).nanos(), action));
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

fn create(n: u8, expiry: ExpiryChange) -> Action {
    let secret = NewObject { expiry, ..new_secret(n, &format!("s{n}")) };
    Action::Secret(SecretAction::Create(Class::Secret, vec![secret]))
}

fn update(expiry: ExpiryChange) -> Action {
    let update = UpdateObject { id: id(5), expected: None, labels: None, limit: None, expiry };
    Action::Secret(SecretAction::Update(Class::Secret, update))
}

/// Returns a state with a secret that was created on day 100.
fn with_expiry(expiry: ExpiryChange) -> State {
    let mut state = cluster();
    run(&mut state, 100, create(5, expiry));
    state
}

/// Returns every expiry time in the index.
fn indexed_expiries(state: &State) -> Vec<Timestamp> {
    state.expiry_problems(day(9_999)).expired.iter().map(|secret| secret.expires_at).collect()
}

#[test]
fn warning_starts_ahead_of_the_earlier_deadline() {
    for (change, warning_day, expiry_day) in [
        (expires_on_day(200), 186, 200),
        (expires_after_days(90), 176, 190),
        (expires_after_days(8), 106, 108),
        (ExpiryChange { date: Some(day(150)), ..expires_after_days(90) }, 136, 150),
        (ExpiryChange { date: Some(day(300)), ..expires_after_days(90) }, 176, 190),
        (ExpiryChange { warn_secs: Some(60 * DAY_SECS), ..expires_on_day(200) }, 140, 200),
    ] {
        let state = with_expiry(change);
        let counts = [warning_day - 1, warning_day, expiry_day - 1, expiry_day].map(|today| {
            let problems = state.expiry_problems(day(today));
            (problems.expiring.len(), problems.expired.len())
        });
        assert_eq!(counts, [(0, 0), (1, 0), (1, 0), (0, 1)], "{change}");
    }
}

#[test]
fn deadline_follows_the_current_version() {
    let mut state = with_expiry(expires_on_day(200));
    let pending = NewVersion { activate: false, expires: Some(day(300)), ..new_version(5, 3) };
    let activate = SecretAction::Activate(Class::Secret, vec![(id(5), VersionRef::Number(3))], 0);
    let rollback = || Action::Secret(SecretAction::Rollback(Class::Secret, vec![id(5)], vec![]));
    for (today, action, expected) in [
        (101, rotate(vec![new_version(5, 2)]), None),
        (102, rollback(), Some(200)),
        (103, rotate(vec![pending]), Some(200)),
        (104, Action::Secret(activate), Some(300)),
        (105, update(expires_after_days(10)), Some(113)),
        (106, rotate(vec![new_version(5, 4)]), Some(116)),
        (107, rollback(), Some(113)),
        (108, update(expires_after_days(0)), Some(300)),
        (109, update(expires_on_day(0)), None),
        (110, update(expires_on_day(400)), Some(400)),
        (111, Action::Secret(SecretAction::Remove(Class::Secret, id(5))), None),
    ] {
        run(&mut state, today, action);
        assert_eq!(indexed_expiries(&state), Vec::from_iter(expected.map(day)), "day {today}");
    }
}

#[test]
fn dates_are_dropped_with_their_versions() {
    let mut state = with_expiry(expires_on_day(200));
    for number in 2..10 {
        run(&mut state, 101, rotate(vec![new_version(5, number)]));
    }
    assert_eq!(state.secrets().get(id(5)).unwrap().versions.lifecycle(), None);
}

#[test]
fn expiry_counts_against_the_memory_budget() {
    let mut state = with_expiry(ExpiryChange::default());
    let before = state.total_memory_bytes();
    let growth = state.growth(&update(expires_on_day(200))).memory_bytes;
    run(&mut state, 101, update(expires_on_day(200)));
    assert!((before + 1..=before + growth).contains(&state.total_memory_bytes()));
    assert_eq!(state.growth(&update(expires_on_day(0))).memory_bytes, 0);
}

#[test]
fn expires_filter_selects_by_deadline() {
    let state = with_expiry(expires_on_day(200));
    let secret = state.secrets().get(id(5)).unwrap();
    let parse = |value| Filters::parse(Class::Secret, [("expires", value)].into_iter());
    for (value, today, expected) in [
        ("any", 100, true),
        ("never", 100, false),
        ("soon", 185, false),
        ("soon", 186, true),
        ("past", 199, false),
        ("past", 200, true),
        ("30d", 169, false),
        ("30d", 170, true),
        ("1970-07-19", 100, false),
        ("1970-07-20", 100, true),
    ] {
        let is_listed = parse(value).unwrap().matches_expiry(secret, day(today));
        assert_eq!(is_listed, expected, "{value} on day {today}");
    }
    for value in ["", "30", "+3d", "99999999d", "2030-02-30"] {
        assert_eq!(parse(value), Err(FilterError::Expires), "{value}");
    }
}

#[test]
fn warning_names_the_ten_closest_secrets() {
    let mut state = cluster();
    for n in 20..32 {
        run(&mut state, 1, create(n, expires_on_day(n.into())));
    }
    let warnings =
        warnings(&HealthFacts { expiry: state.expiry_problems(day(99)), ..HealthFacts::default() });
    let start = "these secrets have expired: s31 on 1970-02-01, ";
    let text = &warnings.iter().find(|warning| warning.text.starts_with(start)).unwrap().text;
    assert!(text.ends_with("s22 on 1970-01-23 and 2 more"), "{text}");
    assert_eq!(&*state.expiry_problems(day(19)).expiring[0].name, "s20");
}
