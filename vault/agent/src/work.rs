//! This node's current assignments and the values they need. A manager reads them from its own
//! state, and a worker receives them from the managers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coffer_core::id::{ObjectId, TaskId};
use coffer_core::keys::seal::Plaintext;
use coffer_core::secret::fields::{self, FieldDigest};
use coffer_core::service::assignment::{Assignment, Assignments, ValueKey};
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_manager::{Manager, ValueError};
use coffer_memory::Guarded;
use coffer_os::throttle::Throttle;
use tokio::sync::watch;

/// A snapshot of this node's assignments and their values.
pub struct Work {
    pub assignments: Assignments,
    pub values: Values,
    /// Whether the assignments have been received from the cluster. Until then, a worker does not
    /// know its tasks.
    pub is_synced: bool,
    /// Whether a manager has said that this node was removed from the cluster.
    pub is_removed: bool,
}

impl Default for Work {
    fn default() -> Self {
        let values = Values::Opened(BTreeMap::new());
        Self { assignments: Assignments::new(), values, is_synced: false, is_removed: false }
    }
}

impl Work {
    /// Returns the work of a node that has received its assignments.
    pub(crate) fn synced(assignments: Assignments, values: Values) -> Arc<Self> {
        Arc::new(Self { assignments, values, is_synced: true, is_removed: false })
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

/// A reader of values that decrypts an object only once for consecutive keys of its fields.
pub struct ValueReader<'a> {
    values: &'a Values,
    /// The key of the object that `fields` belong to.
    object: Option<ValueKey>,
    fields: BTreeMap<FieldDigest, Plaintext>,
}

impl Values {
    /// Returns an upper bound on the total length of these values, without decrypting them.
    pub(super) fn length(&self, keys: BTreeSet<ValueKey>) -> usize {
        match self {
            Self::Opened(values) => {
                keys.iter().filter_map(|key| Some(values.get(key)?.content.len())).sum()
            }
            Self::Sealed(manager) => {
                // An object's size is an upper bound on the total size of its fields.
                let mut keys = Vec::from_iter(keys);
                keys.dedup_by_key(|key| (key.object, key.version, key.field.is_some()));
                let state = manager.consensus().view().state;
                let length = |key: ValueKey| {
                    let object = state.of_class(key.class).get(key.object)?;
                    Some(object.version(key.version)?.sealed.value_len())
                };
                keys.into_iter().filter_map(length).sum()
            }
        }
    }

    /// Returns a value's creation time without decrypting it, or `None` if it does not exist.
    pub(super) fn created_at(&self, key: ValueKey) -> Option<Timestamp> {
        match self {
            Self::Opened(values) => Some(values.get(&key)?.created_at),
            Self::Sealed(manager) => manager.consensus().with_state(|state| {
                Some(state.of_class(key.class).get(key.object)?.version(key.version)?.created_at)
            }),
        }
    }

    /// Returns a single value, or `None` if it does not exist.
    pub fn get(&self, key: ValueKey) -> Result<Option<Value>, ValueError> {
        self.reader().get(key)
    }

    pub fn reader(&self) -> ValueReader<'_> {
        ValueReader { values: self, object: None, fields: BTreeMap::new() }
    }
}

impl ValueReader<'_> {
    /// Returns a value, or `None` if its version or field does not exist.
    pub fn get(&mut self, key: ValueKey) -> Result<Option<Value>, ValueError> {
        let manager = match self.values {
            Values::Opened(values) => return Ok(values.get(&key).cloned()),
            Values::Sealed(manager) => manager,
        };
        let view = manager.consensus().view();
        let Some(stored) = view.state.of_class(key.class).get(key.object) else { return Ok(None) };
        let Some(version) = stored.version(key.version) else { return Ok(None) };

        let content = match key.field {
            None => manager.open_version(key.class, key.object, version)?,
            Some(field) => {
                // Keep the object's fields, because the next key is likely to name another.
                let object_key = ValueKey { field: None, ..key };
                if self.object != Some(object_key) {
                    let whole = manager.open_version(key.class, key.object, version)?;
                    self.fields = split_fields(key.object, whole.expose());
                    self.object = Some(object_key);
                }

                let Some(value) = self.fields.get(&field) else { return Ok(None) };
                Guarded::copy_of(value.expose())?
            }
        };

        let content = Arc::new(content);
        Ok(Some(Value { created_at: version.created_at, is_template: stored.is_template, content }))
    }
}

/// Returns a value's fields by digest. A value that is not an object has none.
fn split_fields(object: ObjectId, value: &[u8]) -> BTreeMap<FieldDigest, Plaintext> {
    let fields = fields::split(value).unwrap_or_default().into_iter();
    fields.map(|(name, value)| (FieldDigest::of(object, &name), value)).collect()
}

/// Watches a manager's own assignments. The channel closes when Raft shuts down.
pub(super) fn watch_manager(manager: Arc<Manager>) -> watch::Receiver<Arc<Work>> {
    let mut views = manager.consensus().views();
    let initial_view = views.borrow_and_update().clone();
    let mut last_indexes = indexes_of(&initial_view.state);
    let assignments = initial_view.state.assignments(manager.node_id());
    drop(initial_view);

    let values = Values::Sealed(Arc::clone(&manager));
    let (sender, works) = watch::channel(Work::synced(assignments, values));

    tokio::spawn(async move {
        loop {
            let next_view = async {
                let changed = views.wait_for(|view| indexes_of(&view.state) != last_indexes).await;
                changed.map(|view| view.clone()).ok()
            };
            let view = tokio::select! {
                view = next_view => view,
                // This task holds a reference to the manager, and must release it once the agent
                // has stopped.
                () = sender.closed() => None,
            };
            let Some(view) = view else { return };

            last_indexes = indexes_of(&view.state);
            let throttle = Throttle::begin();
            let assignments = view.state.assignments(manager.node_id());
            // Holding the view while waiting would keep that entire state in memory.
            drop(view);

            // Most changes concern other nodes, and need not wake the agent.
            sender.send_if_modified(|work| {
                let has_changed = work.assignments != assignments;
                *work = Work::synced(assignments, Values::Sealed(Arc::clone(&manager)));
                has_changed
            });

            // Without throttling, thousands of changing tasks would monopolize the agent's thread.
            tokio::select! {
                () = throttle.end().wait() => {}
                () = sender.closed() => return,
            }
        }
    });

    works
}

/// Returns the log indexes of the last changes that can affect a node's assignments.
fn indexes_of(state: &State) -> [u64; 2] {
    [state.workload_index(), state.delivery_index()]
}

/// Waits until a task has an assignment that satisfies `predicate`. Never returns once the agent
/// has stopped.
pub(super) async fn wait_for(
    works: &mut watch::Receiver<Arc<Work>>,
    task: TaskId,
    predicate: impl Fn(&Assignment) -> bool,
) -> Arc<Work> {
    let is_match = |work: &Arc<Work>| work.assignments.get(&task).is_some_and(&predicate);
    let Ok(work) = works.wait_for(is_match).await.map(|work| Arc::clone(&work)) else {
        return std::future::pending().await;
    };
    work
}
