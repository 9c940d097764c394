//! The arguments of `coffer console`.

use clap::Args;

#[derive(Debug, Args)]
#[command(
    after_help = "Serves the console on 127.0.0.1 until Ctrl-C, with the current context's login and permissions. Each link works once, within 60 seconds; press Enter for a new one.\n\nExamples:\n  coffer console\n  coffer console --no-browser --port 8420"
)]
pub(crate) struct ConsoleArgs {
    /// Listen on this port instead of a random one
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
    /// Print the link without opening a browser
    #[arg(long)]
    pub(crate) no_browser: bool,
}
