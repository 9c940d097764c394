//! Tests for holds after a jump in time, and for setting the time back.

use super::logins::is_logged_in;
use super::programs::{token, token_login};
use super::trash::{trash, with_deleted};
use super::*;
use crate::cluster::backups::{BackupChange, PendingBackup, Schedule};
use crate::cluster::hold::TimeChange;
use crate::limits::{BACKUP_RETRY_SECS, HOLD_NS, HOLD_TICK_NS, INVITATION_NS};
use crate::secret::trash::TrashStep;

const HOUR: u64 = 3_600;
const DAY: u64 = 86_400;

impl World {
    fn tick(&mut self, secs: u64, lead_secs: u64) {
        self.now = self.later(secs);
        self.apply_as_root([TimeChange::Tick {
            lead_ns: lead_secs * SECOND,
            compares_states: false,
        }
        .into()]);
    }

    pub(super) fn set_back(&mut self, to: Timestamp) {
        self.apply_as_root([TimeChange::SetBack(to).into()]);
        self.now = to;
    }

    fn is_on_hold(&self) -> bool {
        self.state.time_history().hold.is_some()
    }

    fn accepts_token(&self, secret: &str) -> bool {
        self.clone().apply(None, token_login("login", secret, "10.0.0.1")).is_ok()
    }

    fn add_token(&mut self, name: &str, secret: &str, secs: u64) {
        self.apply_as_root([token(name, secret, self.later(secs).nanos())]);
    }
}

#[test]
fn hold_lasts_a_day_of_running_time() {
    let mut world = with_deleted(&["shop-old"]);
    world.tick(400 * DAY, 0);
    // Outages and further jumps do not count as running time.
    (0..3).for_each(|_| world.tick(23 * HOUR, 0));
    for _ in 0..HOLD_NS / HOLD_TICK_NS - 6 {
        assert!(world.state.expired_secrets(world.now).is_empty());
        assert!(world.apply(None, trash(TrashStep::Expire, &["shop-old"])).is_err());
        world.tick(HOLD_TICK_NS / SECOND, 0);
    }
    assert_eq!(world.state.expired_secrets(world.now), [id_of("shop-old")]);
}

#[test]
fn command_that_jumps_is_itself_on_hold() {
    let mut world = with_deleted(&["shop-old"]);
    world.now = world.later(400 * DAY);
    assert!(world.state.expired_secrets(world.now).is_empty());
    assert!(world.apply(None, trash(TrashStep::Expire, &["shop-old"])).is_err());
}

#[test]
fn hold_cannot_end_while_the_time_is_ahead() {
    let mut world = shop();
    world.tick(400 * DAY, 0);
    (0..2_000).for_each(|_| world.tick(60, 400 * DAY));
    assert!(world.apply(None, TimeChange::EndHold.into()).is_err());
    assert!(world.is_on_hold());
    world.tick(1, 0);
    assert!(!world.is_on_hold());
    // The clocks are corrected only after the hold has ended.
    world.tick(1, 400 * DAY);
    assert!(world.is_on_hold());
}

#[test]
fn only_root_changes_the_time() {
    for change in [TimeChange::EndHold, TimeChange::SetBack(Timestamp::default())] {
        assert!(!shop().error_for("dev", change.into()).is_empty());
        assert!(!shop().error_for("ops", change.into()).is_empty());
    }
}

#[test]
fn setting_back_restores_only_credentials_from_before_the_jump() {
    for jump in [8 * DAY, 400 * DAY] {
        let mut world = shop();
        world.add_token("early", "early", 90 * DAY);
        world.apply_as_root([log_in("left", "dev", None)]);
        world.apply_as_root([Action::Access(PolicyChange::Logout(key_of("left")))]);
        let correct_time = world.later(10);
        world.tick(jump, 0);
        assert!(!is_logged_in(&world, "dev"));
        world.add_token("late", "late", 30 * DAY);
        world.apply_as_root([
            log_in("during", "dev", None),
            grant_role("dev reader bank-*", world.later(HOUR)),
        ]);
        let revived = world.state.revived_at(world.now, correct_time).listed;
        let lists = |text| revived.iter().any(|(description, _)| description.contains(text));
        assert_eq!(
            [lists("dev's session"), lists("of early"), lists("of late")],
            [true, jump > 90 * DAY, false]
        );

        world.set_back(correct_time);
        assert!(!world.is_on_hold());
        assert_eq!(
            ["dev", "during", "left"].map(|key| is_logged_in(&world, key)),
            [true, true, false]
        );
        assert!(world.permissions("during").may(Verb::Read, Of::Secret, "bank-db"));
        world.now = world.later(HOUR);
        assert!(!world.permissions("during").may(Verb::Read, Of::Secret, "bank-db"));
        for (days, expected) in
            [(29, [true, true]), (30, [true, false]), (89, [true, false]), (90, [false, false])]
        {
            world.now = correct_time.plus(days * DAY * SECOND);
            assert_eq!(
                ["early", "late"].map(|secret| world.accepts_token(secret)),
                expected,
                "{jump} {days}"
            );
        }
    }
}

#[test]
fn setting_back_tells_an_outage_from_a_later_jump() {
    let mut world = shop();
    world.tick(3 * DAY, 0);
    world.add_token("early", "early", 90 * DAY);
    let correct_time = world.later(10);
    world.tick(2 * DAY, 0);
    world.add_token("late", "late", 30 * DAY);
    world.tick(400 * DAY, 0);
    world.set_back(correct_time);
    world.now = world.later(30 * DAY);
    assert_eq!(["early", "late"].map(|secret| world.accepts_token(secret)), [true, false]);
}

#[test]
fn setting_back_in_two_steps_or_after_two_holds_keeps_expiries() {
    for is_in_two_steps in [true, false] {
        let mut world = shop();
        world.add_token("short", "short", 30 * DAY);
        world.add_token("long", "long", 80 * DAY);
        let correct_time = world.later(10);
        world.tick(100 * DAY, 0);
        if is_in_two_steps {
            world.set_back(correct_time.plus(50 * DAY * SECOND));
        } else {
            world.apply_as_root([TimeChange::EndHold.into()]);
            world.tick(100 * DAY, 0);
        }
        world.set_back(correct_time);
        world.now = world.later(79 * DAY);
        assert_eq!(["short", "long"].map(|secret| world.accepts_token(secret)), [false, true]);
    }
}

#[test]
fn short_jump_before_a_long_one_extends_no_credential() {
    let mut world = shop();
    let correct_time = world.now;
    world.tick(20 * HOUR, 0);
    world.add_token("late", "late", HOUR);
    world.tick(100 * DAY, 0);
    assert_eq!(world.state.revived_at(world.now, correct_time).shortened_ns, 20 * HOUR * SECOND);
    world.set_back(correct_time);
    assert!(world.accepts_token("late"));
    world.now = world.later(HOUR);
    assert!(!world.accepts_token("late"));
}

#[test]
fn setting_back_a_short_jump_extends_no_credential() {
    let mut world = shop();
    let correct_time = world.now;
    world.tick(20 * HOUR, 0);
    world.add_token("late", "late", HOUR);
    world.set_back(correct_time);
    assert!(world.accepts_token("late"));
    world.now = world.later(HOUR);
    assert!(!world.accepts_token("late"));
}

#[test]
fn hold_keeps_expired_credentials_until_a_limit() {
    let mut world = World::with_bindings(&["dev developer *"]);
    world.add_token("app", "first", DAY);
    world.apply_as_root([grant_role("dev reader a-*", world.later(DAY))]);
    world.tick(400 * DAY, 0);
    world.add_token("app", "second", DAY);
    world.apply_as_root([grant_role("dev reader b-*", FOREVER), log_in("new", "dev", None)]);
    let policy = world.state.policy();
    assert_eq!(policy.identity("app").unwrap().tokens.len(), 2);
    assert_eq!(policy.identity("dev").unwrap().sessions.len(), 2);
    assert_eq!(policy.bindings_of("dev").len(), 3);
    world.add_token("app", "third", DAY);
}

#[test]
fn stamp_from_an_earlier_era_cannot_raise_the_time() {
    let mut world = shop();
    let correct_time = world.now;
    world.tick(400 * DAY, 0);
    let stale_command = |action| at(world.now.nanos(), action);
    let [write, grant] = [
        stale_command(secret("new")),
        stale_command(grant_role("dev reader bank-*", world.later(HOUR))),
    ];
    world.set_back(correct_time);
    assert!(matches!(world.state.run(1_000, write), Outcome::Created(_)));
    assert!(matches!(world.state.run(1_001, grant), Outcome::Refused(_)));
    assert_eq!(world.state.clock(), correct_time);
}

#[test]
fn secret_removed_during_a_jump_is_purged_on_time() {
    let mut world = shop();
    let correct_time = world.now;
    world.tick(400 * DAY, 0);
    world.apply_as_root([Action::Secret(SecretAction::Remove(Class::Secret, id_of("shopping")))]);
    world.set_back(correct_time);
    (0..7).for_each(|_| world.tick(DAY, 0));
    assert_eq!(world.state.expired_secrets(world.now), [id_of("shopping")]);
}

#[test]
fn secret_removed_before_a_jump_is_purged_on_time() {
    // The time is already wrong when the secret is removed, with or without a hold.
    for earlier_jump in [HOUR, 30 * DAY] {
        let mut world = shop();
        // Leave the epoch, before which no date can move.
        world.tick(1_000 * DAY, 0);
        world.apply_as_root([TimeChange::EndHold.into()]);
        let correct_time = world.now;
        world.tick(earlier_jump, 0);
        let removal = SecretAction::Remove(Class::Secret, id_of("shopping"));
        world.apply_as_root([Action::Secret(removal)]);
        world.tick(400 * DAY, 0);
        world.set_back(correct_time);
        for _ in 0..7 {
            assert!(world.state.expired_secrets(world.now).is_empty(), "{earlier_jump}");
            world.tick(DAY, 0);
        }
        assert_eq!(world.state.expired_secrets(world.now), [id_of("shopping")]);
    }
}

#[test]
fn invitation_from_a_jump_expires_on_time() {
    let mut world = World::with_bindings(&[]);
    let correct_time = world.now;
    world.tick(400 * DAY, 0);
    world.apply_as_root([invite("alice", "code")]);
    world.set_back(correct_time);
    for (age_ns, is_accepted) in [(INVITATION_NS - 1, true), (INVITATION_NS, false)] {
        world.now = correct_time.plus(age_ns);
        let error = world.error_for("a", log_in("a", "key", Some("code")));
        assert_eq!(error.is_empty(), is_accepted, "{error}");
    }
}

#[test]
fn setting_back_repairs_the_backup_schedule() {
    let node = NodeId::from_entropy(entropy(2));
    for (result, wait_secs) in [
        (None, 0),
        (Some(Ok((1, 1))), DAY),
        (Some(Err("the disk is full".to_owned())), BACKUP_RETRY_SECS),
    ] {
        let mut world = World::with_bindings(&[]);
        let correct_time = world.now;
        world.tick(400 * DAY, 0);
        let schedule = Schedule { every_secs: DAY, keep: 1, recipients: vec![], dir: "/".into() };
        let pending = PendingBackup { node, at: world.now };
        let report = result.map(|result| BackupChange::Report(pending, result));
        let steps = [BackupChange::Set(Some(schedule)), BackupChange::Request(node)];
        let steps = steps.into_iter().chain(report);
        world.apply_as_root(steps.map(|step| Action::Cluster(ClusterAction::Backup(step))));
        world.set_back(correct_time);
        let backups = &world.state.cluster().unwrap().backups;
        assert_eq!(backups.due_at(), Some(world.later(wait_secs)));
        assert!(backups.pending.is_none_or(|pending| pending.at == correct_time));
    }
}
