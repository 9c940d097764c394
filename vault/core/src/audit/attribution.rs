//! The caller details that an audit record includes in addition to the user and process: the
//! identity, the login, and the binding that allowed the call.

mod note;

pub use note::Note;

use crate::access::{Binding, Identity, Permissions, Policy, PolicyChange, Session, SessionOrigin};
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
    /// Whether the change ends a session. It selects the record's log, and is not stored.
    pub is_logout: bool,
}

impl Attribution {
    /// Returns the attribution for a login. It names the new session and, if the credentials match
    /// an identity, that identity.
    pub(crate) fn of_login(policy: &Policy, change: &PolicyChange, now: Timestamp) -> Option<Self> {
        // The sessions below are only formatted, so their expiry does not matter.
        if let PolicyChange::Login { session, by: ssh_key, code } = change {
            let identity = policy.identity_for_ssh_key(*ssh_key, *code, now).ok();
            let session = Session::new(*session, SessionOrigin::SshKey(*ssh_key), now);
            return Some(Self::of_session(identity, &session));
        }

        if let PolicyChange::TokenLogin { session, token, from, .. } = change {
            let owner = policy.token_owner(*token, *from, now).ok();
            let session = Session::new(*session, SessionOrigin::Token(*token), now);
            return Some(Self::of_session(owner.map(|(identity, _)| &**identity), &session));
        }

        let PolicyChange::JwtLogin(entry) = change else { return None };
        let identity = policy.identity_for_jwt(entry, now).ok();
        let mut session = Session::new(entry.session, SessionOrigin::Jwt(entry.login.clone()), now);
        session.is_by_device_flow = entry.is_by_device_flow;
        Some(Self::of_session(identity.as_deref(), &session))
    }

    fn of_session(identity: Option<&Identity>, session: &Session) -> Self {
        let identity = identity.map_or_default(|identity| identity.name.to_string());
        Self { identity, login: session.to_string(), ..Self::default() }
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
            identity: permissions.identity().map_or_default(|caller| caller.name.as_str().into()),
            login: permissions.session().map_or_else(String::new, ToString::to_string),
            binding: binding.map_or_else(String::new, Binding::text),
            detail,
            ..Self::default()
        })
    }
}
