//! The flags of `secret create` and `secret update` that set a rotation schedule.

use clap::Args;

use super::backup::parse_secs;

/// The help heading of these flags. The config commands hide everything under it.
pub(super) const HEADING: &str = "Scheduled rotation";

#[derive(Debug, Default, PartialEq, Eq, Args)]
#[group(id = "schedule")]
pub(crate) struct ScheduleArgs {
    /// Generate a new password at this interval, such as 12h or 30d
    #[arg(long = "rotate-every", value_name = "TIME", help_heading = HEADING)]
    #[arg(value_parser = parse_secs)]
    pub(crate) every: Option<u64>,
    /// Job that sets and tests each password on the server before it is used ('' for none)
    #[arg(long = "rotate-job", value_name = "SERVICE", help_heading = HEADING)]
    pub(crate) job: Option<String>,
    /// Alternate between two users, in the fields 'username' and 'password' ('' for none)
    #[arg(long = "rotate-users", value_name = "A,B", help_heading = HEADING)]
    pub(crate) users: Option<String>,
    /// Try each password on N tasks per service first (0 for no canary)
    #[arg(long = "rotate-canary", value_name = "N", help_heading = HEADING)]
    pub(crate) canary: Option<u8>,
    /// Length of each password (initially the --generate length, or 32)
    #[arg(long = "rotate-length", value_name = "N", help_heading = HEADING)]
    pub(crate) length: Option<usize>,
    /// Time limit for one run of the job (initially 10m)
    #[arg(long = "rotate-timeout", value_name = "TIME", help_heading = HEADING)]
    #[arg(value_parser = parse_secs)]
    pub(crate) timeout: Option<u64>,
}

impl ScheduleArgs {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
