//! Rotation schedules and their jobs.
