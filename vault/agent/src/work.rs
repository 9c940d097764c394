//! What this node is to do now, and the values for it: from its own state if it manages the cluster, or else as the
//! managers said.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::service::assignment::{Assignments, ValueKey};
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_manager::{Manager, ValueError};
use coffer_memory::Guarded;
use coffer_os::throttle::Throttle;
use tokio::sync::watch;

/// All of it at one moment.
pub(crate) struct Work {
    pub assignments: Assignments,
    pub values: Values,
    /// Whether the cluster has said so; before that a worker knows nothing.
    pub is_told: bool,
}

impl Default for Work {
    fn default() -> Self {
        let values = Values::Opened(BTreeMap::new());
        Self { assignments: Assignments::new(), values, is_told: false }
    }
}

/// Where values are had from.
pub enum Values {
    /// Sealed, in this manager's state.
    Sealed(Arc<Manager>),
    /// In guarded memory, as a manager gave them: those that this node's tasks need, and no others.
    Opened(BTreeMap<ValueKey, Value>),
}

/// One version, open.
#[derive(Clone)]
pub struct Value {
    pub created_at: Timestamp,
    /// Whether it is to be filled in for each task.
    pub is_template: bool,
    pub content: Arc<Guarded>,
}

impl Values {
    /// Returns the length of one version without opening it, or 0 if it is not there.
    pub(super) fn length(&self, key: ValueKey) -> usize {
        let length = match self {
            Self::Opened(values) => values.get(&key).map(|value| value.content.len()),
            Self::Sealed(manager) => manager.consensus().with_state(|state| {
                let object = state.of_class(key.class).get(key.object)?;
                Some(object.version(key.version)?.sealed.value_len())
            }),
        };
        length.unwrap_or(0)
    }

    /// One version; nothing if it is not there.
    pub fn get(&self, key: ValueKey) -> Result<Option<Value>, ValueError> {
        let ValueKey { class, object, version } = key;
        match self {
            Self::Opened(values) => Ok(values.get(&key).cloned()),
            Self::Sealed(manager) => {
                let view = manager.consensus().view();
                let Some(of) = view.state.of_class(class).get(object) else { return Ok(None) };
                let Some(found) = of.version(version) else { return Ok(None) };
                let is_template = of.is_template;
                let content = Arc::new(manager.open_version(class, object, found)?);
                Ok(Some(Value { created_at: found.created_at, is_template, content }))
            }
        }
    }
}

/// What a manager is to do itself. Ends with consensus.
pub(super) fn of_manager(manager: Arc<Manager>) -> watch::Receiver<Arc<Work>> {
    let mut views = manager.consensus().views();
    let moment = |state: &State| (state.workload_index(), state.delivery_index());
    let first = views.borrow_and_update().clone();
    let mut seen = moment(&first.state);
    let assignments = first.state.assignments(manager.node_id());
    drop(first);
    let values = Values::Sealed(Arc::clone(&manager));
    let (sender, works) = watch::channel(Arc::new(Work { assignments, values, is_told: true }));
    tokio::spawn(async move {
        loop {
            let next = async {
                let view = views.wait_for(|view| moment(&view.state) != seen).await;
                view.map(|view| view.clone()).ok()
            };
            let view = tokio::select! {
                view = next => view,
                // This task has the manager, and must not keep it once the agent has ended.
                () = sender.closed() => None,
            };
            let Some(view) = view else { return };
            seen = moment(&view.state);
            let look = Throttle::begin();
            let assignments = view.state.assignments(manager.node_id());
            // A view that is held while waiting would keep all that it shows in memory.
            drop(view);
            sender.send_if_modified(|before| {
                let is_news = before.assignments != assignments;
                let values = Values::Sealed(Arc::clone(&manager));
                *before = Arc::new(Work { assignments, values, is_told: true });
                is_news
            });
            // With thousands of tasks that keep changing, the agent's thread would do nothing else.
            tokio::select! {
                () = look.end().take() => {}
                () = sender.closed() => return,
            }
        }
    });
    works
}
