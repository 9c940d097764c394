//! On the leader: raises the cluster's feature level once every manager can follow.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::feature::{Level, next_level};
use coffer_core::state::State;
use coffer_core::state::command::{Action, ClusterAction, RaiseLevel};
use coffer_raft::View;

use super::{Controller, Next};
use crate::manager::{CallError, Manager};

/// Raises the level.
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
        leads: bool,
    ) -> Result<Next, CallError> {
        let members: Vec<_> = view.state.managers().map(|node| node.level).collect();
        if leads && next_level(view.state.level(), &members) > view.state.level() {
            raise(manager, &members, env!("CARGO_PKG_VERSION")).await?;
        }
        Ok(Next::Change)
    }
}

/// Goes up to what all of these members know, if that is a step.
async fn raise(manager: &Manager, members: &[Level], version: &str) -> Result<(), CallError> {
    let current = manager.read().await?.state.level();
    let level = next_level(current, members);
    if level > current {
        let version = version.to_owned();
        manager
            .act(Action::Cluster(ClusterAction::RaiseLevel(RaiseLevel { level, version })))
            .await?;
        tracing::info!(%level, "the cluster's feature level rose");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, limits};

    // Cases 40, 49.
    #[tokio::test]
    async fn a_program_that_cannot_follow_does_not_start_and_says_which_version_can() {
        let folder = coffer_testkit::folder();
        let manager = testing::manager(&folder).await;
        raise(&manager, &[Level::FIRST], "0.1.0").await.unwrap();
        let view = manager.read().await.unwrap();
        assert_eq!((view.state.level(), view.state.index()), (Level::FIRST, view.state.index()));
        // As a newer program does it: this one writes and applies what it was built for, and more.
        let next = Level(Level::known().0 + 1);
        raise(&manager, &[Level(next.0 + 1), next], "0.9.0").await.unwrap();
        assert_eq!(manager.read().await.unwrap().state.level(), next);
        manager.consensus().stop().await;
        drop(manager);
        let opened = Manager::open(folder.path(), limits(folder.path())).await;
        let Err(error) = opened else { panic!("it started") };
        let mut said = error.to_string();
        let mut cause = std::error::Error::source(&error);
        while let Some(next) = cause {
            said = format!("{said}: {next}");
            cause = next.source();
        }
        assert!(said.contains("log entry"), "{said}");
        assert!(said.contains(&format!("feature level {next} of cofferd 0.9.0")), "{said}");
    }
}
