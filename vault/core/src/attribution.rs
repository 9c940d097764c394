//! What the audit keeps of a caller beside its user and process: who it was, by which login, by which binding.

mod note;

pub use note::Note;

use crate::access::{Binding, Rights};

/// As text, since it is read long after the identity and the binding may be gone. What does not apply is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attribution {
    pub identity: String,
    pub login: String,
    pub binding: String,
    /// What changed about access, or why a call was refused.
    pub detail: String,
    /// What the state adds to the record of a command. The note of its actor goes before this one.
    pub note: Note,
}

impl Attribution {
    /// Of a caller, and the binding that allowed its call. Nothing if there is nothing to say, as of root.
    pub fn of(rights: &Rights, binding: Option<&Binding>, detail: String) -> Option<Self> {
        let attribution = Self {
            identity: rights.identity().map_or_else(String::new, |one| one.name.to_string()),
            login: rights.session().map_or_else(String::new, ToString::to_string),
            binding: binding.map_or_else(String::new, ToString::to_string),
            detail,
            note: Note::NONE,
        };
        Some(attribution).filter(|one| *one != Self::default())
    }
}
