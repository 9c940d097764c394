//! The `standby` label, and rounds that wait for holders.
