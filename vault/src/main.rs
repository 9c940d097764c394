//! `cofferd`: reads its arguments, hardens itself, serves until it is told to end.

use std::process::ExitCode;

use coffer_manager::recovery::backup::keygen;
use coffer_memory::WipingAllocator;

#[global_allocator]
static ALLOCATOR: WipingAllocator = WipingAllocator;

fn main() -> ExitCode {
    // The helper of a task: no thread may be started before it.
    let first = std::env::args_os().nth(1);
    let is = |name: &&str| first.as_ref().is_some_and(|first| first == name);
    if is(&"launch") {
        return coffer_runner::launch::main();
    }
    if is(&keygen::NAME) {
        return keygen::main();
    }
    // The process above a daemon.
    if is(&coffer_runner::supervisor::NAME) {
        return coffer_daemon::start::supervise();
    }
    coffer_memory::sys::keep_little_memory();
    coffer_daemon::start::main()
}
