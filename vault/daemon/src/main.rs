//! The entry point of `cofferd`, which parses its arguments, hardens the process, and serves until
//! it is stopped.

use std::process::ExitCode;

use coffer_memory::WipingAllocator;

#[global_allocator]
static ALLOCATOR: WipingAllocator = WipingAllocator;

fn main() -> ExitCode {
    // Check for helper subcommands first, because they must run before any thread is started.
    let first_arg = std::env::args_os().nth(1);
    let is_subcommand = |name: &&str| first_arg.as_ref().is_some_and(|first_arg| first_arg == name);
    if is_subcommand(&"launch") {
        return coffer_runner::launch::main();
    }
    // The supervisor runs the daemon as a child process.
    if is_subcommand(&coffer_runner::supervisor::NAME) {
        return coffer_daemon::start::supervise();
    }
    coffer_memory::sys::tune_system_allocator();
    coffer_daemon::start::main()
}
