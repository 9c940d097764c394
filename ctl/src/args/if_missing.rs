//! The flag that lets a command which creates something run twice.

use clap::Args;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct IfMissing {
    /// Succeed if it already exists as requested. Standard error then has a line that starts with
    /// 'Unchanged:' instead of 'Created:'
    #[arg(id = "if_missing", long = "if-missing")]
    pub(crate) is_set: bool,
}
