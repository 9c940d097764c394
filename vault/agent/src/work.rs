//! This node's current assignments and the values they need. A manager reads them from its own
//! state, and a worker receives them from the managers.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::service::assignment::{Assignments, ValueKey};
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_manager::{Manager, ValueError};
use coffer_memory::Guarded;
use coffer_os::throttle::Throttle;
use tokio::sync::watch;

/// A snapshot of this node's assignments and their values.
pub(crate) struct Work {
    pub assignments: Assignments,
    pub values: Values,
    /// Whether the assignments have been received from the cluster. Until then, a worker does not
    /// know its tasks.
    pub is_synced: bool,
}

impl Default for Work {
    fn default() -> Self {
        let values = Values::Opened(BTreeMap::new());
        Self { assignments: Assignments::new(), values, is_synced: false }
    }
}

/// A source of secret and config values.
pub enum Values {
    /// The values are sealed in this manager's state.
    Sealed(Arc<Manager>),
    /// The values were received from a manager and are in guarded memory. Only those that this
    /// node's tasks need are present.
    Opened(BTreeMap<ValueKey, Value>),
}

/// A decrypted version of a secret or config.
#[derive(Clone)]
pub struct Value {
    pub created_at: Timestamp,
    /// Whether the value is a template that is rendered for each task.
    pub is_template: bool,
    pub content: Arc<Guarded>,
}

impl Values {
    /// Returns a version's length without decrypting it, or 0 if it does not exist.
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

    /// Returns a version's value, or `None` if it does not exist.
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

/// Watches a manager's own assignments. The channel closes when Raft shuts down.
pub(super) fn of_manager(manager: Arc<Manager>) -> watch::Receiver<Arc<Work>> {
    let mut views = manager.consensus().views();
    let moment = |state: &State| (state.workload_index(), state.delivery_index());
    let first = views.borrow_and_update().clone();
    let mut seen = moment(&first.state);
    let assignments = first.state.assignments(manager.node_id());
    drop(first);
    let values = Values::Sealed(Arc::clone(&manager));
    let (sender, works) = watch::channel(Arc::new(Work { assignments, values, is_synced: true }));
    tokio::spawn(async move {
        loop {
            let next = async {
                let view = views.wait_for(|view| moment(&view.state) != seen).await;
                view.map(|view| view.clone()).ok()
            };
            let view = tokio::select! {
                view = next => view,
                // This task holds a reference to the manager, and must release it once the agent
                // has stopped.
                () = sender.closed() => None,
            };
            let Some(view) = view else { return };
            seen = moment(&view.state);
            let look = Throttle::begin();
            let assignments = view.state.assignments(manager.node_id());
            // Holding the view while waiting would keep that entire state in memory.
            drop(view);
            sender.send_if_modified(|before| {
                let is_news = before.assignments != assignments;
                let values = Values::Sealed(Arc::clone(&manager));
                *before = Arc::new(Work { assignments, values, is_synced: true });
                is_news
            });
            // Without throttling, thousands of changing tasks would monopolize the agent's thread.
            tokio::select! {
                () = look.end().take() => {}
                () = sender.closed() => return,
            }
        }
    });
    works
}
