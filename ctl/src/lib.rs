//! `coffer`, the command-line client. It holds no cluster keys and never decrypts stored values.

mod args;
mod browser;
mod client;
mod clock;
mod codec;
mod commands;
mod complete;
mod compose;
mod context;
mod dialect;
mod environment;
mod exit;
mod filter;
mod folder;
mod grant;
mod host;
mod http;
mod human;
mod inspect;
mod limits;
mod lines;
mod listing;
mod natural_order;
mod out;
mod page;
mod plaintext;
mod platform;
mod progress;
mod prompt;
mod random;
mod session;
mod signals;
mod table;
mod tls;

use std::process::ExitCode;

use crate::exit::Failure;

/// Runs the command in this process's arguments.
pub fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();

    // When Docker runs us as its container runtime, the arguments are runc's and bypass clap.
    #[cfg(target_os = "linux")]
    if let [_, command, runtime_args @ ..] = arguments.as_slice()
        && command == commands::volume::setup::RUNTIME_COMMAND
    {
        out::error_line(coffer_oci_runtime::exec(runtime_args));
        return ExitCode::FAILURE;
    }

    let (command, selection) = match args::parse(arguments) {
        Ok(parsed) => parsed,
        Err(error) => return exit::handle_clap_error(error),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return exit::report(Err(Failure::startup(error))),
    };

    let result = runtime.block_on(commands::run(command, &selection));
    // Dropping the runtime would wait for any thread that is still blocked on a standard stream.
    runtime.shutdown_background();
    exit::report(result)
}
