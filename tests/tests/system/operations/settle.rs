//! Waits until every node has the role stored in its node record and no change is pending.
//!
//! The operator helps only where the documentation says so: by removing the records of nodes that
//! are gone, and by resetting nodes that were removed or cannot find the managers any more.

use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::cluster::text;
use coffer_tests::wait::WAIT_TIMEOUT;
use serde_json::Value;

use super::machine::{Machine, Vote};
use super::{Cluster, Episode, NODES};

const PAUSE: Duration = Duration::from_millis(200);
/// How long a node must be continuously unhealthy before the operator may reset it.
const RESET_AFTER: Duration = Duration::from_secs(15);
/// Warnings that persist until an operator intervenes. All other warnings must clear on their own.
const LASTING_WARNINGS: [&str; 4] = [
    "two managers are no safer",
    "former manager",
    "no backups are scheduled",
    "unlock key is pending",
];

/// A snapshot of the cluster: the leader's node records, and each machine's status.
struct ClusterSnapshot {
    leader: usize,
    /// The output of `coffer status` on each machine that is in a cluster.
    statuses: Vec<Option<Value>>,
    records: Vec<Value>,
}

impl ClusterSnapshot {
    fn record(&self, id: &str) -> Option<&Value> {
        self.records.iter().find(|record| record["ID"] == id)
    }

    /// Returns the Raft members, including learners.
    fn members(&self) -> &[Value] {
        self.statuses[self.leader].as_ref().map_or(&[], |status| list(status, "Managers"))
    }

    fn voter(&self, id: &str) -> Option<&Value> {
        self.members().iter().find(|member| member["NodeID"] == id && member["Voter"] == true)
    }

    fn id_of(&self, index: usize) -> Option<String> {
        self.statuses[index].as_ref().map(|status| text(status, "NodeID"))
    }
}

impl Cluster<'_> {
    /// Starts every machine, waits until the cluster has settled, and checks its state.
    pub(super) fn settle(&mut self) {
        self.start_all();
        self.check_majority_serves();

        let start = Instant::now();
        let mut healthy_at = [start; NODES];
        let survey = loop {
            self.machines.iter_mut().for_each(Machine::assert_not_exited);
            match self.try_settle(&mut healthy_at) {
                Ok(survey) => break survey,
                Err(reason) => {
                    assert!(
                        start.elapsed() < WAIT_TIMEOUT,
                        "unsettled: {reason}\n{}",
                        self.describe()
                    );
                }
            }
            thread::sleep(PAUSE);
        };
        self.journal.measure("settled", start.elapsed());

        self.episode = Episode::default();
        for (index, machine) in self.machines.iter_mut().enumerate() {
            machine.assert_no_panic();
            machine.id = survey.id_of(index);
            let voter = machine.id.as_ref().filter(|id| survey.voter(id).is_some());
            let vote = if voter.is_some() { Vote::Yes } else { Vote::No };
            let expected = std::mem::replace(&mut machine.vote, vote);
            assert!(
                [vote, Vote::Unknown].contains(&expected),
                "node {index} has the wrong voter status; expected {expected:?}"
            );
            self.episode.managers.extend(voter.map(|id| (id.clone(), machine.address.clone())));
        }

        let roles: Vec<_> =
            self.machines.iter().map(|machine| (&machine.id, machine.vote)).collect();
        self.journal.log(&format!("leader {}, nodes {roles:?}", survey.leader));
        let managers = self.machines.iter().filter(|machine| machine.vote == Vote::Yes);
        self.writes.check(&managers.map(|machine| machine.node).collect::<Vec<_>>());
    }

    fn try_settle(&mut self, healthy_at: &mut [Instant; NODES]) -> Result<ClusterSnapshot, String> {
        let survey = self.take_snapshot().ok_or("no leader answers")?;
        for (status, healthy_at) in survey.statuses.iter().zip(&mut *healthy_at) {
            if status.as_ref().is_some_and(|status| status["Healthy"] == true) {
                *healthy_at = Instant::now();
            }
        }

        if self.episode.may_be_ahead {
            let leader = self.machines[survey.leader].node;
            if leader.coffer(&["status"]).stdout.contains("cluster time --set-back") {
                self.journal.count("cleanup", "time set back");
                let run = leader.coffer(&["cluster", "time", "--set-back", "--yes"]);
                return Err(format!("the time was ahead: {run:?}"));
            }
        }

        let has_removed = self.remove_orphaned_records(&survey);
        if self.reset_stranded_nodes(&survey, healthy_at) || has_removed {
            return Err("the operator is still cleaning up".to_owned());
        }

        for index in 0..NODES {
            self.check_node(&survey, index).map_err(|reason| format!("node {index}: {reason}"))?;
        }
        let is_voter = |member: &Value| member["Voter"] == true;
        require(survey.members().iter().all(is_voter), "a learner is left")?;
        let rotation = self.machines[survey.leader].node.coffer(&["cluster", "ca", "--status"]);
        require(rotation.stderr.contains("no root CA rotation"), &format!("{rotation:?}"))?;
        Ok(survey)
    }

    fn take_snapshot(&self) -> Option<ClusterSnapshot> {
        let statuses: Vec<_> = self.machines.iter().map(Machine::status).collect();
        let leader = statuses.iter().position(|status| {
            let is_leader =
                |status: &&Value| status["NodeID"] == status["LeaderID"] && status["NodeID"] != "";
            status.as_ref().filter(is_leader).is_some()
        })?;
        let query = |args: &[&str]| {
            let run = self.machines[leader].spawn(args).finish(Duration::from_secs(5));
            (run.code == Some(0)).then_some(run.stdout)
        };
        let ids = query(&["node", "ls", "-q"])?;
        let inspect_args: Vec<_> = ["node", "inspect"].into_iter().chain(ids.lines()).collect();
        let records = serde_json::from_str(&query(&inspect_args)?).ok()?;
        Some(ClusterSnapshot { leader, statuses, records })
    }

    /// Removes the records of nodes that left, were wiped, or never finished joining.
    fn remove_orphaned_records(&mut self, survey: &ClusterSnapshot) -> bool {
        let is_orphan = |id: &String| {
            let is_owner = |index: usize| {
                survey.id_of(index).as_ref().or(self.machines[index].id.as_ref()) == Some(id)
            };
            !(0..NODES).any(is_owner)
        };
        let ids = survey.records.iter().map(|record| text(record, "ID"));
        let orphans: Vec<_> = ids.filter(is_orphan).collect();
        for id in &orphans {
            self.journal.log(&format!("remove the record of {id}"));
            let leader = self.machines[survey.leader].node;
            leader.coffer(&["node", "demote", id]);
            if leader.coffer(&["node", "rm", "--force", id]).code == Some(0) {
                self.journal.count("cleanup", "record removed");
            }
        }
        !orphans.is_empty()
    }

    fn reset_stranded_nodes(
        &mut self,
        survey: &ClusterSnapshot,
        healthy_at: &[Instant; NODES],
    ) -> bool {
        let mut has_reset = false;
        for (index, since) in healthy_at.iter().enumerate() {
            let Some(reason) = self.reason_to_reset(survey, index, *since) else { continue };
            self.journal.log(&format!("reset {index}: {reason}"));
            self.machines[index].id = None;
            if self.machines[index].node.coffer(&["cluster", "leave", "--force"]).code == Some(0) {
                self.journal.count("cleanup", reason);
            }
            has_reset = true;
        }
        has_reset
    }

    /// Returns the reason why a node must leave and rejoin the cluster, or `None` if none of the
    /// documented reasons applies.
    fn reason_to_reset(
        &self,
        survey: &ClusterSnapshot,
        index: usize,
        since: Instant,
    ) -> Option<&'static str> {
        let status = survey.statuses[index].as_ref()?;
        let id = survey.id_of(index)?;
        if survey.voter(&id).is_some() {
            return None;
        }
        if survey.record(&id).is_none() {
            return Some("left after its removal");
        }
        if since.elapsed() < RESET_AFTER {
            return None;
        }

        let is_unchanged = |(id, address): &&(String, String)| {
            survey.voter(id).is_some_and(|voter| voter["Addr"] == *address)
        };
        let original = &self.episode.managers;
        let unchanged = original.iter().filter(is_unchanged).count();
        // A worker needs to reach one manager that it knows. A former manager needs a majority of
        // them to confirm its demotion.
        let is_worker = status["ConnectedManager"].is_string();
        let has_too_few = if is_worker { unchanged == 0 } else { unchanged * 2 <= original.len() };

        if list(status, "Warnings")
            .iter()
            .any(|warning| text(warning, "Hint").contains("cluster leave"))
        {
            Some("left as its status advised")
        } else if self.episode.has_compromised_root {
            Some("left after missing a compromised rotation")
        } else if !original.is_empty() && has_too_few {
            Some("left after the managers it knew had changed")
        } else {
            None
        }
    }

    fn check_node(&self, survey: &ClusterSnapshot, index: usize) -> Result<(), String> {
        let machine = &self.machines[index];
        let Some(status) = &survey.statuses[index] else {
            return require(machine.id.is_none(), "not in a cluster, but never left");
        };
        let id = text(status, "NodeID");
        let record = survey.record(&id).ok_or("has no record")?;

        require(status["Healthy"] == true, "not healthy")?;
        require(record["Status"]["State"] == "ready", "not listed as ready")?;
        require(record["RenewalPending"] != true, "has not renewed its certificate")?;
        for warning in list(status, "Warnings").iter().map(|warning| text(warning, "Text")) {
            require(LASTING_WARNINGS.iter().any(|part| warning.contains(part)), &warning)?;
        }

        let is_worker = status["ConnectedManager"].is_string();
        if record["Spec"]["Role"] == "worker" {
            require(survey.voter(&id).is_none(), "demoted, but still a voter")?;
            return require(is_worker, "demoted, but running as a manager");
        }

        require(!is_worker, "promoted, but running as a worker")?;
        let voter = survey.voter(&id).ok_or("promoted, but not a voter")?;
        require(voter["Addr"] == machine.address, "the leader has its old address")?;
        let is_locked = machine.locked_disk_key().is_some();
        require(status["Autolock"] == is_locked, "its disk does not match the autolock setting")
    }
}

pub fn list<'a>(status: &'a Value, field: &str) -> &'a [Value] {
    status[field].as_array().map_or(&[], Vec::as_slice)
}

pub fn require(condition: bool, message: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message.to_owned()) }
}
