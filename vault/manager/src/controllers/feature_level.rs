//! Raises the cluster's feature level once every manager supports it. Runs on the leader.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::feature::{Level, next_level};
use coffer_core::state::State;
use coffer_core::state::command::{Action, ClusterAction, RaiseLevel};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

/// The controller that raises the feature level.
pub struct FeatureLevel;

impl Controller for FeatureLevel {
    const NAME: &'static str = "feature-level";
    const RETRY: Duration = Duration::from_secs(1);
    type Watched = u64;
    type Error = CallError;

    fn watched(&self, state: &State) -> u64 {
        state.workload_index()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, CallError> {
        let levels: Vec<_> = view.state.managers().map(|node| node.level).collect();
        if is_leader && next_level(view.state.level(), &levels) > view.state.level() {
            raise(manager, &levels, env!("CARGO_PKG_VERSION")).await?;
        }
        Ok(Next::Change)
    }
}

/// Raises the level to the highest one that all of these members support.
async fn raise(manager: &Manager, levels: &[Level], version: &str) -> Result<(), CallError> {
    let current = manager.read().await?.state.level();
    let level = next_level(current, levels);
    if level > current {
        let version = version.to_owned();
        manager
            .act(Action::Cluster(ClusterAction::RaiseLevel(RaiseLevel { level, version })))
            .await?;
        tracing::info!(%level, "raised the cluster's feature level");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, limits};

    // Covers cases 40, 49 in docs/attacks.md.
    #[tokio::test]
    async fn outdated_daemon_refuses_to_start_and_names_required_version() {
        let dir = coffer_testkit::temp_dir();
        let manager = testing::manager(&dir).await;
        let index = manager.read().await.unwrap().state.index();
        raise(&manager, &[Level::FIRST], "0.1.0").await.unwrap();
        let view = manager.read().await.unwrap();
        assert_eq!((view.state.level(), view.state.index()), (Level::FIRST, index));
        // Raise the level beyond what this build supports, as a newer daemon would.
        let next = Level(Level::max_supported().0 + 1);
        raise(&manager, &[Level(next.0 + 1), next], "0.9.0").await.unwrap();
        assert_eq!(manager.read().await.unwrap().state.level(), next);
        manager.consensus().stop().await;
        drop(manager);
        let opened = Manager::open(dir.path(), limits(dir.path())).await;
        let Err(error) = opened else { panic!("the manager started unexpectedly") };
        let mut message = error.to_string();
        let mut cause = std::error::Error::source(&error);
        while let Some(source) = cause {
            message = format!("{message}: {source}");
            cause = source.source();
        }
        assert!(message.contains("log entry"), "{message}");
        assert!(message.contains(&format!("feature level {next} of cofferd 0.9.0")), "{message}");
    }
}
