//! A cluster that is brought back: from a backup, or from what one manager holds.

pub mod backup;
pub mod force_new_cluster;
pub mod restore;
