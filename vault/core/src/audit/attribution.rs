//! The caller details that an audit record includes in addition to the user and process: the
//! identity, the login, and the binding that allowed the call.

mod note;

pub use note::Note;

use crate::access::{Binding, Permissions, Policy, PolicyChange, Session, SessionOrigin};
use crate::time::Timestamp;

/// A caller's details. They are stored as text because the record may outlive the identity and the
/// binding. Fields that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attribution {
    pub identity: String,
    pub login: String,
    pub binding: String,
    /// A description of the access change, or the reason that the call was rejected.
    pub detail: String,
    /// A note that is added when the command is applied. If the caller supplied a note, that one is
    /// recorded instead.
    pub note: Note,
}

impl Attribution {
    /// Returns the attribution for a login. It names the new session and, if the credentials match
    /// an identity, that identity.
    pub(crate) fn of_login(policy: &Policy, change: &PolicyChange, now: Timestamp) -> Option<Self> {
        let (name, key, origin) = if let PolicyChange::Login { session, by: ssh_key, code } = change
        {
            let name = policy
                .identity_for_ssh_key(*ssh_key, *code, now)
                .map(|identity| identity.name.clone());
            (name, *session, SessionOrigin::SshKey(*ssh_key))
        } else if let PolicyChange::TokenLogin { session, token, from, .. } = change {
            let name =
                policy.token_owner(*token, *from, now).map(|(identity, _)| identity.name.clone());
            (name, *session, SessionOrigin::Token(*token))
        } else if let PolicyChange::JwtLogin(entry) = change {
            let name = policy.identity_for_jwt(entry, now).map(|identity| identity.name.clone());
            (name, entry.session, SessionOrigin::Jwt(entry.login.clone()))
        } else {
            return None;
        };

        let identity = name.map_or_default(|name| name.to_string());
        let is_by_device_flow =
            matches!(change, PolicyChange::JwtLogin(entry) if entry.is_by_device_flow);
        let login = Session { is_by_device_flow, ..Session::new(key, origin, now) }.to_string();
        Some(Self { identity, login, ..Self::default() })
    }

    /// Returns the attribution for a caller and the binding that allowed its call. Returns `None`
    /// if there is nothing to record, as for root.
    pub fn of(
        permissions: &Permissions,
        binding: Option<&Binding>,
        detail: String,
    ) -> Option<Self> {
        let is_identified = permissions.identity().is_some() || permissions.session().is_some();
        (is_identified || binding.is_some() || !detail.is_empty()).then(|| Self {
            identity: permissions
                .identity()
                .map_or_else(String::new, |identity| identity.name.as_str().into()),
            login: permissions.session().map_or_else(String::new, ToString::to_string),
            binding: binding.map_or_else(String::new, Binding::text),
            detail,
            note: Note::NONE,
        })
    }
}
