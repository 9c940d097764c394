//! Tells clients what to do about an item, so that they need not parse its name or its command.

use crate::access::{Credential, Delegation};
use crate::state::access::leftovers::Creation;

/// A creation that stops working, or is frozen, when a case is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreationKind {
    /// A service or a volume.
    Workload,
    /// An access token, an invitation or an ACME key.
    Credential,
    JoinToken,
}

/// What moves the item of a secret forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    ForceRound,
    InspectRound,
    EditFields,
    StartRound,
    StoreValue,
    RestartHolders,
    Confirm,
}

impl CreationKind {
    pub(super) fn of(creation: &Creation) -> Option<Self> {
        match creation {
            Creation::Service(_) => Some(Self::Workload),
            Creation::JoinToken(_) => Some(Self::JoinToken),
            Creation::Delegation(_, Delegation::Credential(Credential::Login(_))) => None,
            Creation::Delegation(_, Delegation::Credential(_)) | Creation::AcmeKey(_) => {
                Some(Self::Credential)
            }
            Creation::Delegation(..) | Creation::Schedule(_) => None,
        }
    }
}

impl NextStep {
    /// Returns the command for this step. Both arguments must already be quoted for a shell.
    pub(super) fn command(self, case: &str, name: &str) -> String {
        match self {
            Self::ForceRound => format!("coffer exposure rotate --force {case} {name}"),
            Self::InspectRound => format!("coffer secret inspect --pretty {name}"),
            Self::EditFields => format!("coffer secret edit {name}"),
            Self::StartRound => format!("coffer exposure rotate {case}"),
            Self::StoreValue => format!("coffer secret rotate {name}"),
            Self::RestartHolders => format!("coffer secret versions {name}"),
            Self::Confirm => format!("coffer exposure confirm {case} {name}"),
        }
    }
}
