//! What the audit keeps of a caller beside its user and process: who it was, by which login, by which binding.

mod note;

pub use note::Note;

use crate::access::{Binding, Policy, Rights, Session, Step, Voucher};
use crate::time::Timestamp;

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
    /// Of a step that logs in: as whom, if as anybody, and by which session.
    pub(crate) fn of_login(policy: &Policy, step: &Step, now: Timestamp) -> Option<Self> {
        let (name, key, by) = if let Step::Login { session, by, code } = step {
            let name = policy.who_logs_in(*by, *code, now).map(|one| one.name.clone());
            (name, *session, Voucher::SshKey(*by))
        } else if let Step::TokenLogin { session, token, from } = step {
            let name = policy.who_has_token(*token, *from, now).map(|(one, _)| one.name.clone());
            (name, *session, Voucher::Token(*token))
        } else if let Step::JwtLogin(entry) = step {
            let name = policy.who_enters(entry, now).map(|one| one.name.clone());
            (name, entry.session, Voucher::Jwt(entry.login.clone()))
        } else {
            return None;
        };
        let identity = name.map(|name| name.to_string()).unwrap_or_default();
        let login = Session::new(key, by, now).to_string();
        Some(Self { identity, login, ..Self::default() })
    }

    /// Of a caller, and the binding that allowed its call. Nothing if there is nothing to say, as of root.
    pub fn of(rights: &Rights, binding: Option<&Binding>, detail: String) -> Option<Self> {
        let is_anybody = rights.identity().is_some() || rights.session().is_some();
        (is_anybody || binding.is_some() || !detail.is_empty()).then(|| Self {
            identity: rights.identity().map_or_else(String::new, |one| one.name.as_str().into()),
            login: rights.session().map_or_else(String::new, ToString::to_string),
            binding: binding.map_or_else(String::new, Binding::text),
            detail,
            note: Note::NONE,
        })
    }
}
