//! Which containers have a volume. The engine is asked, and the log of the volume's task says it: so every manager finds it,
//! and the cluster keeps nothing of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vault_core::id::TaskId;
use vault_core::volume::{NOT_SERVED, Readers};

use super::{DRIVER, Volumes};
use crate::agent::logs::Logs;
use crate::os::error_chain::chain;
use crate::runner::output::Stream;

/// A container runs a moment after it has its volume. That may take longer: the engine is asked again after twice the time,
/// and so on.
const ASK_FIRST: Duration = Duration::from_secs(1);
/// Between two questions while nothing is heard.
const ASK_LAST: Duration = Duration::from_secs(30);

/// A task that is there for a volume alone.
pub(super) struct Keeper {
    pub volume: String,
    /// What it has, as `db-password@3`.
    pub versions: Vec<String>,
}

/// Asks again and again, and never ends.
pub(crate) async fn watch(volumes: Option<Arc<Volumes>>, logs: Logs) {
    let Some(volumes) = &volumes else { return std::future::pending().await };
    let Some(engine) = &volumes.engine else { return say_not_served(volumes, &logs).await };
    let mut said: BTreeMap<TaskId, String> = BTreeMap::new();
    let mut pause = ASK_FIRST;
    loop {
        let users = engine.users_of(DRIVER).await.map_err(|error| chain(&error));
        let lines = lines(&volumes.inner.lock().keepers, &users);
        for (task, line) in &lines {
            if said.get(task) != Some(line) {
                logs.push(*task, Stream::Stdout, format!("{line}\n").as_bytes());
            }
        }
        said = lines;
        pause = if timeout(pause, volumes.changed.notified()).await.is_ok() {
            sleep(ASK_FIRST).await;
            ASK_FIRST
        } else {
            ASK_LAST.min(pause * 2)
        };
    }
}

/// Has the log of each task say once that no container gets its volume here, and never ends.
async fn say_not_served(volumes: &Volumes, logs: &Logs) {
    let mut said = BTreeSet::new();
    loop {
        let tasks: BTreeSet<TaskId> = volumes.inner.lock().keepers.keys().copied().collect();
        for task in tasks.difference(&said) {
            logs.push(*task, Stream::Stdout, format!("{NOT_SERVED}\n").as_bytes());
        }
        said = tasks;
        volumes.changed.notified().await;
    }
}

/// What the log of each task is to end with. `users` are volumes and containers, or why the engine does not say them.
fn lines(
    keepers: &BTreeMap<TaskId, Keeper>,
    users: &Result<Vec<(String, String)>, String>,
) -> BTreeMap<TaskId, String> {
    let line = |keeper: &Keeper| match users {
        Ok(users) => {
            let own = users.iter().filter(|(volume, _)| *volume == keeper.volume);
            let containers: BTreeSet<&String> = own.map(|(_, container)| container).collect();
            let containers = containers.into_iter().cloned().collect();
            Readers { containers, versions: keeper.versions.clone() }.to_string()
        }
        Err(error) => format!("containers cannot be listed: {error}"),
    };
    keepers.iter().map(|(task, keeper)| (*task, line(keeper))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_task_says_who_has_its_volume_or_why_that_is_not_known() {
        let [shop, idle] = [1, 2].map(|number| TaskId::from_entropy([number; 17]));
        let keeper = |volume: &str| Keeper {
            volume: volume.to_owned(),
            versions: vec![format!("{volume}-key@2")],
        };
        let keepers = BTreeMap::from([(shop, keeper("shop")), (idle, keeper("idle"))]);
        let users = [("shop", "web.2"), ("other", "x"), ("shop", "web.1"), ("shop", "web.1")];
        let users = users.map(|(volume, name)| (volume.to_owned(), name.to_owned())).to_vec();
        let said = lines(&keepers, &Ok(users));
        assert_eq!(said[&shop], "containers=web.1,web.2 versions=shop-key@2");
        assert_eq!(said[&idle], "containers= versions=idle-key@2");
        let said = lines(&keepers, &Err("nobody answers".to_owned()));
        assert_eq!(said[&shop], "containers cannot be listed: nobody answers");
    }
}
