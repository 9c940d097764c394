//! Multi-manager tests with real processes. They cover joining, request forwarding and key rotation
//! while managers are killed, stopped, demoted or offline.

mod audit;
mod elections;
mod external;
mod forced;
mod host_names;
mod if_missing;
mod interrupted;
mod joining;
mod keys;
mod leaders;
mod learner;
mod members;
mod moved;
pub(crate) mod offline;
mod old_root_key;
mod outages;
mod reenrollment;
mod removed;
mod renewal;
mod roles;
mod roots;
mod rotation;
mod serving;
mod shutdown;
mod slow_join;
mod tasks;
mod workers;
