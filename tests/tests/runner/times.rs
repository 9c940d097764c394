//! Measures a task's launch time and memory use. Nothing is asserted.

use std::fs;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::fixture::{DYNAMIC, spec, start};
use crate::inspect::{field, parent_of};

/// Prints launch times and memory use. This is not a test.
pub(crate) fn time_launches() -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut timings = Vec::new();
        for _ in 0..200 {
            let launched_at = Instant::now();
            let mut task = start(&spec(DYNAMIC, &["/bin/true"])).await.unwrap();
            let startup_time = launched_at.elapsed();
            task.wait().await;
            timings.push((startup_time, launched_at.elapsed()));
        }
        timings.sort();
        println!("p50 (started, reaped) {:?}, p99 {:?}", timings[100], timings[198]);

        let batch_start = Instant::now();
        let spec = spec(DYNAMIC, &["sleep", "1000"]);
        let tasks = (0..100).map(|_| {
            let spec = spec.clone();
            tokio::spawn(async move { start(&spec).await })
        });
        let tasks: Vec<_> = tasks.collect();
        let mut running = Vec::new();
        for task in tasks {
            running.push(task.await.unwrap().unwrap());
        }
        println!("100 at once: {:?}", batch_start.elapsed());

        let init = running[0].init_pid();
        for pid in [parent_of(init), init] {
            let status = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
            let fields = ["Rss", "Pss", "Private_Dirty"].map(|name| field(&status, name));
            println!("{pid}: {fields:?}");
        }

        let batch_start = Instant::now();
        for task in &running {
            task.stop_handle().stop(9, Duration::from_secs(1)).await.unwrap();
        }
        for task in &mut running {
            task.wait().await;
        }
        println!("100 stopped: {:?}", batch_start.elapsed());
    });
    ExitCode::SUCCESS
}
