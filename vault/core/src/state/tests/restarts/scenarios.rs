//! Particular situations, with the simulation's checks running throughout.

use super::engine::{App, Container, POLICIES, Status};
use super::world::World;
use crate::service::holder::Cause;
use crate::state::ChangeState;
use crate::state::command::Outcome;

fn hosts_with(count: usize, apps: &[App]) -> World {
    World::new(0, vec![apps.to_vec(); count])
}

impl World {
    #[track_caller]
    fn wait(&mut self, secs: u64) {
        if let Err(violation) = self.run_for(secs) {
            panic!("{}\n{violation}", self.log.join("\n"));
        }
    }

    fn first(&mut self) -> &mut Container {
        &mut self.hosts[0].containers[0].0
    }

    /// Returns how many containers have been started more than once.
    fn restarted(&self) -> usize {
        let containers = self.hosts.iter().flat_map(|host| &host.containers);
        containers.filter(|(container, _)| container.runs > 1).count()
    }

    fn count(&self, text: &str) -> usize {
        self.log.iter().filter(|line| line.contains(text)).count()
    }

    fn reason(&self) -> String {
        self.verdict("shop").holder.unwrap().1.reason()
    }
}

/// Returns a host whose only container Coffer has stopped, and cannot start.
fn with_blocked_start() -> World {
    let mut world = hosts_with(1, &[App::new("web")]);
    world.first().is_blocked = true;
    world.rotate("shop", None);
    world.wait(20);
    world
}

fn client_and_server() -> [App; 2] {
    [App { server: Some("redis"), policy: "no", ..App::new("client") }, App::new("redis")]
}

#[test]
fn late_failure_stays_on_one_node() {
    let mut world = hosts_with(3, &[App::new("api"), App::new("web")]);
    world.rotate("shop", Some(25));
    world.wait(200);
    assert_eq!(world.restarted(), 2);
}

#[test]
fn only_the_first_node_waits_30_seconds() {
    for (has_health_check, too_soon, enough) in [(false, 30, 60), (true, 15, 35)] {
        let mut world = hosts_with(4, &[App { has_health_check, ..App::new("web") }]);
        world.rotate("shop", None);
        world.wait(too_soon);
        assert!(world.restarted() <= if has_health_check { 3 } else { 1 });
        world.wait(enough - too_soon);
        assert!(world.is_done("shop"), "{has_health_check}");
    }
}

#[test]
fn failure_outlasts_a_reboot() {
    let mut world = hosts_with(2, &[App { policy: "no", ..App::new("web") }]);
    world.rotate("shop", Some(1));
    world.wait(10);

    world.reboot(0, true);
    world.wait(120);
    world.hosts[0].start_daemon(world.now);
    world.hosts[0].start_engine(world.now);
    world.wait(700);
    assert_eq!((world.restarted(), world.verdict("shop").state), (1, ChangeState::Failed));
}

#[test]
fn restart_that_a_dying_engine_finishes_does_not_count() {
    for policy in POLICIES {
        let mut world =
            hosts_with(1, &[App { policy, stop_secs: 8, stop_code: 0, ..App::new("web") }]);
        world.rotate("shop", None);
        world.wait(4);
        world.hosts[0].stop_engine(world.now, false);
        assert_eq!(world.first().runs, 2);

        world.wait(20);
        world.hosts[0].start_engine(world.now);
        world.wait(10);
        assert!(world.first().status == Status::Running && world.is_done("shop"), "{policy}");
    }
}

#[test]
fn attempts_end_after_ten_minutes_and_resume_after_a_boot() {
    let mut world = with_blocked_start();
    assert!(world.reason().contains("cannot start it; port is already allocated"));
    world.wait(550);
    assert!(!world.reason().contains("given up"));
    world.wait(60);
    assert!(world.reason().contains("given up"));

    world.first().is_blocked = false;
    world.wait(60);
    assert_eq!(world.first().status, Status::Exited);

    world.hosts[0].stop_daemon(world.now);
    world.hosts[0].start_daemon(world.now);
    world.wait(10);
    assert!(world.is_done("shop") && world.first().status == Status::Running);
}

#[test]
fn next_change_renews_the_attempts_only_for_a_day() {
    for (hours, expected) in [(23, Status::Running), (25, Status::Exited)] {
        let mut world = with_blocked_start();
        world.wait(700);
        world.now += hours * 3_600;
        world.wait(5);

        world.first().is_blocked = false;
        world.rotate("shop", None);
        world.wait(10);
        assert_eq!((world.first().status, world.is_healthy()), (expected, hours < 24));
    }
}

#[test]
fn operator_can_cancel_an_intent() {
    for changes_policy in [true, false] {
        let mut world = with_blocked_start();
        world.hosts[0].containers[0].1.is_stopped_by_hand = true;
        world.first().is_blocked = false;

        if changes_policy {
            world.first().app.policy = "no";
        } else {
            assert!(matches!(world.leave_stopped("shop", "other"), Outcome::Refused(_)));
            assert_eq!(world.leave_stopped("shop", "web"), Outcome::Done);
        }
        world.wait(60);
        world.rotate("shop", None);
        world.wait(60);
        assert!(world.is_healthy() && world.first().status == Status::Exited);
    }
}

#[test]
fn holder_without_one_of_its_volumes_keeps_running() {
    let mut world = hosts_with(1, &[App { volumes: vec!["shop", "bank"], ..App::new("web") }]);
    world.hosts[0].broken_volume = Some("bank");
    world.rotate("shop", None);
    world.wait(60);

    let (_, holder) = world.verdict("shop").holder.unwrap();
    assert_eq!((world.restarted(), holder.cause), (0, Some(Cause::LacksVolume("bank".into()))));
    assert_eq!(world.problems().unrestartable_holders.len(), 1);
}

#[test]
fn server_goes_first_also_in_a_rollback() {
    let mut world = hosts_with(1, &client_and_server());
    world.rotate("shop", None);
    world.wait(30);
    world.roll_back("shop");
    world.wait(60);

    let actions = world.log.iter().filter(|line| line.contains("start: "));
    let order: Vec<_> = actions.map(|line| line.contains("redis")).collect();
    assert_eq!(order, [true, false, true, false]);
    assert!(world.is_done("shop"));
}

#[test]
fn client_that_restarts_by_itself_does_not_block_its_server() {
    let mut world = hosts_with(2, &client_and_server());
    world.rotate("shop", None);
    world.wait(3);

    world.hosts[1].containers[0].0.stop(world.now, true);
    world.wait(120);
    assert!(world.is_done("shop") && world.find_straggler().is_none());
}

#[test]
fn cycle_delays_no_one() {
    let api = App { server: Some("web"), ..App::new("api") };
    let web = App { server: Some("api"), volumes: vec!["bank"], ..App::new("web") };
    let mut world = hosts_with(1, &[api, web]);
    world.rotate("shop", None);
    world.rotate("bank", None);
    world.wait(10);
    assert_eq!(world.restarted(), 2);
}

#[test]
fn another_teams_container_is_no_dependency() {
    for (team, expected) in [("", 1), ("other", 2)] {
        let web = App { server: Some("db"), ..App::new("web") };
        let db = App { team, volumes: vec!["bank"], ..App::new("db") };
        let mut world = hosts_with(1, &[web, db]);
        world.rotate("bank", None);
        world.rotate("shop", None);
        world.wait(4);
        assert_eq!(world.restarted(), expected, "{team}");
    }
}

#[test]
fn container_follows_the_owner_of_its_network() {
    let guest = App {
        server: Some("vpn"),
        shares_network: true,
        volumes: vec!["bank"],
        ..App::new("guest")
    };
    let mut world = hosts_with(1, &[guest, App::new("vpn")]);
    world.rotate("shop", None);
    world.wait(6);
    assert_eq!(world.first().runs, 1);
    world.wait(60);
    assert_eq!((world.first().runs, world.count("restart: ")), (2, 2));
}

#[test]
fn failure_does_not_block_a_holder_of_another_volume() {
    let api = App { volumes: vec!["shop", "bank"], ..App::new("api") };
    let pay = App { volumes: vec!["bank"], ..App::new("pay") };
    let mut world = World::new(0, vec![vec![pay], vec![api, App::new("web")]]);
    world.rotate("bank", Some(1));
    world.wait(10);
    world.rotate("shop", None);
    world.wait(10);
    assert_eq!(
        world.hosts[1].containers.iter().map(|(container, _)| container.runs).collect::<Vec<_>>(),
        [1, 2]
    );
}

#[test]
fn skipped_server_no_longer_delays_its_client() {
    let client = App { server: Some("redis"), volumes: vec!["bank"], ..App::new("client") };
    let mut world = hosts_with(1, &[client, App::new("redis")]);
    world.rotate("shop", Some(1));
    world.rotate("bank", None);
    world.wait(60);
    assert_eq!(world.first().runs, 1);

    world.skip_failing("shop");
    world.wait(20);
    assert!(world.is_done("bank"));
}

#[test]
fn advice_goes_back_to_the_versions_that_worked() {
    let mut world = hosts_with(1, &[App { volumes: vec!["shop", "bank"], ..App::new("web") }]);
    let working = ["shop", "bank"].map(|volume| (world.current(volume).object, 1));
    for (volume, lifetime) in [("shop", Some(1)), ("shop", Some(1)), ("bank", None)] {
        world.rotate(volume, lifetime);
        world.wait(30);
    }
    assert_eq!(world.verdict("bank").rollbacks, working.into());
}

#[test]
fn crash_at_the_first_start_is_reported() {
    for policy in ["no", "always"] {
        let mut world = hosts_with(1, &[App { policy, ..App::new("web") }]);
        world.stop_by_hand(0, "web");
        world.rotate("shop", Some(0));
        world.wait(30);
        assert!(world.is_healthy());

        world.start_by_hand(0, "web");
        world.wait(3);
        assert!(!world.is_healthy(), "{policy}");
    }
}
