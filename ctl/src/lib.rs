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
    #[cfg(target_os = "linux")]
    if std::env::args_os()
        .nth(1)
        .is_some_and(|word| word == commands::volume::setup::RUNTIME_COMMAND)
    {
        let args: Vec<_> = std::env::args_os().skip(2).collect();
        out::error_line(coffer_oci_runtime::exec(&args));
        return ExitCode::FAILURE;
    }
    let (command, choice) = match args::parse(std::env::args_os()) {
        Ok(parsed) => parsed,
        Err(error) => return exit::handle_clap_error(error),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return exit::report(Err(Failure::startup(error))),
    };

    let result = runtime.block_on(commands::run(command, &choice));
    // A thread may still be blocked on a standard stream.
    runtime.shutdown_background();
    exit::report(result)
}
