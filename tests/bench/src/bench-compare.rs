//! Runs one of the published benchmarks. `tests/bench/compare` runs them all.

use bench::published::{Setup, app_starts, failover, fleet, idle, rotation, writes};
use bench::{Failure, machine};
use clap::{Parser, ValueEnum};

#[global_allocator]
static ALLOCATOR: coffer_memory::WipingAllocator = coffer_memory::WipingAllocator;

/// Runs one of the published benchmarks, and prints its rows as JSON
#[derive(Parser)]
struct Args {
    benchmark: Benchmark,
    #[command(flatten)]
    setup: Setup,
}

#[derive(Clone, ValueEnum)]
enum Benchmark {
    Rotation,
    Starts,
    Writes,
    Failover,
    Fleet,
    Idle,
}

fn main() -> Result<(), Failure> {
    let Args { benchmark, setup } = Args::parse();
    machine::raise_file_limit()?;

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        match benchmark {
            Benchmark::Rotation => rotation::measure(&setup).await,
            Benchmark::Starts => app_starts::measure(&setup).await,
            Benchmark::Writes => writes::measure(&setup).await,
            Benchmark::Failover => failover::measure(&setup).await,
            Benchmark::Fleet => fleet::measure(&setup).await,
            Benchmark::Idle => idle::measure(&setup).await,
        }
    })
}
