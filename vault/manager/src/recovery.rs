//! Disaster recovery, either from a backup or from a single manager's data.

pub mod backup;
pub mod force_new_cluster;
pub mod restore;
