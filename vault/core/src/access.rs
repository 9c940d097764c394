//! Who may do what.

mod calls;
mod names;
mod role;

pub use calls::{CALLS, Call, Caller, Who, may, why_root};
pub use names::{Names, NamesError, SOCKET_GROUP, SubjectName, SubjectNameError, TLS_CA_GROUP};
pub use role::{Kind, Role, Verb, WordError};
