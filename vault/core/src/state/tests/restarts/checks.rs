//! The promises that the simulation checks. They compare Coffer's actions and screens with what has
//! really happened to the containers.

use std::iter::{repeat, successors};

use super::engine::{Container, Status};
use super::host::Host;
use super::world::{VOLUMES, Violation, World};
use crate::restarts::{Action, Condition, Verb};
use crate::service::task::HeldVersion;

impl World {
    /// Checks an action before it is performed, and records it.
    pub(super) fn check_action(&mut self, host: usize, action: &Action) -> Result<(), Violation> {
        let index = self.hosts[host].index_of(&action.id);
        let (container, history) = &self.hosts[host].containers[index];
        let reported = self.hosts[host].reported(&action.id);
        let is_failing = reported.is_some_and(|holder| holder.failure.is_some());

        // A stop that left no trace looks like a crash, and a holder on trial has an intent.
        if history.is_stopped_by_hand && !(history.is_stop_unseen && is_failing) {
            return Err(format!("{} on host {host} was stopped by hand", action.id));
        }
        if action.verb == Verb::Restart && !container.app.has_opted_in {
            return Err(format!("{} on host {host} has not opted in", action.id));
        }
        if action.verb == Verb::Restart && !is_failing {
            self.check_spread(host, container)?;
        }

        let Host { containers, files, .. } = &mut self.hosts[host];
        let (container, history) = &mut containers[index];
        history.is_stopped_by_hand = false;
        history.is_excused = false;
        history.interrupted_run = Some(container.runs);
        if action.verb == Verb::Restart && !is_failing {
            let changed = container.held.iter().filter(|(name, held)| files[*name] != **held);
            history.longest_run_secs.extend(changed.map(|(name, _)| (name.clone(), 0)));
        }
        Ok(())
    }

    /// Checks that every earlier restart has shown that a healthy container may get its change.
    fn check_spread(&self, host: usize, container: &Container) -> Result<(), Violation> {
        let local = &self.hosts[host];
        let mut changed: Vec<_> = container.held.keys().collect();
        changed.retain(|volume| container.held[*volume] != local.files[*volume]);

        let is_rollback = changed
            .iter()
            .all(|volume| self.used.contains(&(local.number, local.files[*volume][0])));
        if is_rollback || is_needed_by_failing(local, container.app.name) {
            return Ok(());
        }

        let others = self.hosts.iter().flat_map(|host| repeat(host).zip(&host.containers));
        for (other_host, (other, history)) in
            others.filter(|(_, (other, _))| !std::ptr::eq(other, container))
        {
            for (volume, secs) in
                history.longest_run_secs.iter().filter(|(volume, _)| changed.contains(volume))
            {
                let is_local = other_host.number == local.number;
                let required_secs = if is_local {
                    5
                } else {
                    self.required_secs(other_host, other, other.held[volume][0])
                };

                if *secs < required_secs {
                    let names = [container.app.name, other.app.name];
                    return Err(format!(
                        "on host {host}, {names:?}: the first is restarted, although the second has not run for {required_secs} s"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns how long a container must have run before its change may leave its host.
    fn required_secs(&self, host: &Host, container: &Container, version: HeldVersion) -> u64 {
        let has_precedent = self.hosts.iter().any(|other| {
            other.number != host.number
                && self.precedents.contains(&(container.app.name, version, other.number))
        });
        if container.app.has_health_check || has_precedent { 5 } else { 30 }
    }

    /// Checks that neither `--wait` nor `status` claims too much.
    pub(super) fn check_screens(&self) -> Result<(), Violation> {
        let done: Vec<_> = VOLUMES.into_iter().filter(|volume| self.is_done(volume)).collect();

        for (index, host) in self.hosts.iter().enumerate() {
            let is_known = host
                .daemon
                .as_ref()
                .is_some_and(|daemon| daemon.is_reported && daemon.next_step > 0);

            for (container, history) in &host.containers {
                let name = container.app.name;
                let is_stranded = host.is_engine_up
                    && container.facts(self.now).condition() == Condition::Stranded;
                let is_down = container.status == Status::Exited
                    && (history.interrupted_run.is_some() || is_stranded)
                    && !history.is_stopped_by_hand;

                if is_down && is_known && self.is_healthy() {
                    return Err(format!(
                        "the status is healthy, but {name} on host {index} is down"
                    ));
                }

                for volume in container.app.volumes.iter().filter(|volume| done.contains(volume)) {
                    // A version that returns may still be in a report from before it left.
                    let current = self.current(volume);
                    let is_certain = is_known || !self.rolled_back.contains(&current.object);
                    let lacks_change = container.app.has_opted_in
                        && container.status == Status::Running
                        && container.held[*volume] != [current];

                    if lacks_change && is_certain || is_down && is_known {
                        return Err(format!(
                            "{volume} is done, but not for {name} on host {index}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn is_healthy(&self) -> bool {
        let problems = self.problems();
        problems.failing_holders.is_empty() && problems.blind_nodes.is_empty()
    }

    /// Returns a container that should be running with the current values, but is not.
    pub(super) fn find_straggler(&self) -> Option<(usize, &Container)> {
        self.hosts.iter().enumerate().find_map(|(index, host)| {
            let (container, _) = host.containers.iter().find(|(container, history)| {
                if container.status == Status::Exited {
                    return !history.is_stopped_by_hand && !history.is_excused;
                }

                let mut held = container.held.iter();
                let is_current = held.all(|(volume, held)| *held == [self.current(volume)]);
                container.status != Status::Running || container.app.has_opted_in && !is_current
            })?;
            Some((index, container))
        })
    }
}

/// Returns whether a failing container depends on this one, directly or not.
fn is_needed_by_failing(host: &Host, server: &str) -> bool {
    let app_named = |name| &host.containers[host.index_of(name)].0.app;

    host.containers.iter().any(|(client, _)| {
        let servers = successors(client.app.server, |name| app_named(name).server);
        host.reported(client.app.name).is_some_and(|holder| holder.failure.is_some())
            && servers.take(host.containers.len()).any(|name| name == server)
    })
}
