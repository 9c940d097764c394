//! Scheduled rotation of real database servers.
