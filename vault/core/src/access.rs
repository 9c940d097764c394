//! Access control (see `docs/how-to/access.md`). A binding grants a role on all objects whose names
//! match a pattern, and `Permissions` makes every access decision.
//! `state/access/required_permissions` defines the permissions that each command requires, and
//! `calls` defines those that each API call requires.

mod approval;
mod approver;
mod authors;
mod batch;
mod bearer;
mod calls;
mod explain;
mod fetched_keys;
mod file;
mod former_logins;
mod gains;
mod identity;
mod issuer;
mod jwt_login;
mod names;
mod permissions;
mod policy;
mod policy_change;
mod program_sessions;
mod refusal;
mod request;
mod role;
mod teams;
mod token;
mod trust;
mod visible;

pub use approver::Approver;
pub(crate) use authors::add_authors;
pub use authors::{Author, Delegation};
pub use bearer::{Lease, LeaseTerms, SessionChange, bearer_key};
pub use calls::{CALLS, Call, CallRule, Caller, may_call};
pub use explain::PermissionHolder;
pub use fetched_keys::{AddressError, FetchedKeys, require_dialable, require_proxiable};
pub(crate) use file::{Declaration, Fact, IssuerFact, UserLine};
pub use file::{FactLine, LineError, PolicyFile};
pub use former_logins::FormerLogin;
pub use identity::{
    Binding, CodeDigest, FOREVER, Identity, Invitation, Login, Session, SessionOrigin,
};
pub use issuer::{Issuer, IssuerKind, IssuerKindError, OidcClient, Redirect};
pub use jwt_login::{JwtLogin, JwtLoginError};
pub use names::{
    IdentityName, IdentityNameError, IssuerName, IssuerNameError, Names, NamesError, SOCKET_GROUP,
    TLS_CA_GROUP,
};
pub use permissions::{Permissions, RequiredPermission};
pub use policy::{Credential, Policy};
pub use policy_change::{Batch, IdentityChange, PolicyChange};
pub use refusal::{AccessRefusal, RefusalKind};
pub(crate) use refusal::{denied, invalid};
pub use request::{AccessRequest, Decision, RequestChange, RequestedGrant, Verdict};
pub(crate) use role::words;
pub use role::{Kind, Role, Verb, WordError};
pub use token::{Network, NetworkError, Token, TokenDigest};
pub use trust::{JwtEntry, JwtRequest, audit_note};
