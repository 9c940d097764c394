//! Stable IDs for warnings. An ID stays the same when the numbers in the message change.

use std::fmt::Display;

/// The identity of a warning, and the objects that it is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// `KIND` or `KIND/MANAGER`. The webhook reports warnings with the same ID as one.
    pub id: String,
    /// All affected objects, including those that the text leaves out.
    pub names: Vec<String>,
}

impl Topic {
    /// Identifies a warning about the whole cluster.
    pub fn for_cluster(kind: &str) -> Self {
        Self { id: kind.to_owned(), names: Vec::new() }
    }

    /// Identifies a warning about one manager.
    pub fn for_manager(kind: &str, manager: &str) -> Self {
        Self::for_cluster(&format!("{kind}/{manager}"))
    }

    /// Returns the manager in an ID that [`Self::for_manager`] has built. A new leader knows only
    /// the IDs of the warnings that its predecessor reported.
    pub(crate) fn manager_of(id: &str) -> Option<&str> {
        id.rsplit_once('/').map(|(_, manager)| manager)
    }

    /// Identifies a warning that lists objects.
    pub fn for_objects(kind: &str, names: impl IntoIterator<Item = impl Display>) -> Self {
        Self {
            names: names.into_iter().map(|name| name.to_string()).collect(),
            ..Self::for_cluster(kind)
        }
    }
}
