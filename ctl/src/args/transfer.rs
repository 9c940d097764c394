//! Arguments for `coffer secret mv` and `coffer secret cp`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct TransferArgs {
    /// Do not ask for confirmation if anyone gains or loses access
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Only show who would gain or lose access
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// A secret, or a folder such as prod/shop/
    #[arg(value_name = "SECRET")]
    pub(crate) source: String,
    /// A new name that is not in use, or a folder
    #[arg(value_name = "NAME")]
    pub(crate) target: String,
}
