//! Who may do what (`docs/access.md`). A binding gives a role over some names; `Rights` is the one decision. Which rights a command
//! needs stands in `state/rights`, which a call needs in `calls`.

mod calls;
mod explain;
mod identity;
mod names;
mod policy;
mod refusal;
mod rights;
mod role;
mod step;

pub use calls::{CALLS, Call, Caller, Who, may};
pub use explain::RightHolder;
pub use identity::{Binding, CodeDigest, FOREVER, Identity, Invitation, Login, Session};
pub use names::{Names, NamesError, SOCKET_GROUP, SubjectName, SubjectNameError, TLS_CA_GROUP};
pub use policy::{Credential, Policy};
pub use refusal::{AccessRefusal, RefusalKind};
pub use rights::{Need, Rights};
pub use role::{Kind, Role, Verb, WordError};
pub use step::{IdentityChange, Step};
