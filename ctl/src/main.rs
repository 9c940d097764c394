//! The entry point of `coffer`.

use std::process::ExitCode;

use coffer_memory::WipingAllocator;

/// Wipes the copies of field values that the JSON parser makes.
#[global_allocator]
static ALLOCATOR: WipingAllocator = WipingAllocator;

fn main() -> ExitCode {
    coffer_ctl::main()
}
