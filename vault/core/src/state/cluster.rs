//! Applies changes to the cluster's record, its root CA, its join tokens and its time.

pub(super) mod api_port;
pub(super) mod backups;
pub(super) mod issued_certificates;
pub(super) mod join_tokens;
pub(super) mod recovery;
pub(super) mod roots;
pub(super) mod time;
