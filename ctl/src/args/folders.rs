//! The flags for following folders, and for changing them.

use clap::Args;
use coffer_core::environment::Folder;
use coffer_core::name::VariableName;

use super::WaitFor;

#[derive(Debug, Default, Args)]
pub(crate) struct FolderArgs {
    /// Follow a folder, such as prod/shop/, including secrets that are added later. Later folders
    /// override earlier ones, and an update replaces the list (repeatable)
    #[arg(long = "folder", value_name = "FOLDER/", value_parser = Folder::parse)]
    pub(crate) folders: Vec<Folder>,
    /// Let the folders or fields set these variables, although they can run code
    #[arg(long, value_name = "VARIABLE,...", value_delimiter = ',', value_parser = VariableName::parse)]
    pub(crate) allow: Vec<VariableName>,
    /// Take only the names that the folders, or the fields of a --secret, have now
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub(crate) fixed_names: Option<bool>,
}

#[derive(Debug, Default, Args)]
pub(crate) struct UnfollowArgs {
    /// Stop following a folder
    #[arg(long, value_name = "FOLDER/", value_parser = Folder::parse)]
    pub(crate) folder_rm: Vec<Folder>,
    /// Withdraw an earlier --allow
    #[arg(long, value_name = "VARIABLE,...", value_delimiter = ',', value_parser = VariableName::parse)]
    pub(crate) allow_rm: Vec<VariableName>,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ChangeWaitArgs {
    /// Wait until every holder has the change, or with 'opened' until none is stale. Exit with 1 if
    /// one is failing
    #[arg(long, value_name = "delivered|opened", hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "delivered")]
    pub(crate) wait: Option<WaitFor>,
    /// Timeout for --wait
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = super::duration::parse)]
    pub(crate) timeout: u64,
}
