//! The program that runs inside benchmark tasks. It reads its secrets as fast as possible, and logs
//! the results to a file on the host.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::Failure;

/// The names and sizes of the secrets used in the tmpfs comparison.
pub const SIZES: [(&str, usize); 3] = [("s64", 64), ("s4096", 4_096), ("s500000", 500_000)];
/// The name of the secret that gets rotated.
pub const ROTATED_SECRET: &str = "now";
/// A value of the rotated secret (a counter), and the time in nanoseconds when it was first seen.
pub type Observation = (usize, u128);
/// The number of rounds in the tmpfs comparison. Each round reads both files `READS` times.
const ROUNDS: usize = 30;
const READS: usize = 400;
/// Reads slower than this count as stalls.
const STALL_THRESHOLD: Duration = Duration::from_millis(1);

/// Runs one of the modes: `opens`, `log_new_values`, `log_stalls`.
pub fn run(args: &[String]) -> Result<(), Failure> {
    let [mode, out_dir] = args else { return Err("expected a mode and a directory".into()) };
    let name = format!("{}-{}", rustix::system::uname().nodename().to_string_lossy(), now_ns());
    let path = PathBuf::from(out_dir).join(name);
    let mut out = File::create(&path)?;
    match mode.as_str() {
        "opens" => {
            for threads in [1, 2] {
                for (secret, size) in SIZES {
                    let (secret_ns, tmpfs_ns) = compare(secret, size, threads)?;
                    writeln!(out, "{size} {threads} {secret_ns} {tmpfs_ns}")?;
                }
            }
            writeln!(out, "done")?;
            std::thread::sleep(Duration::MAX);
            Ok(())
        }
        "follow" => log_new_values(&mut out),
        "gaps" => log_stalls(&mut out),
        _ => Err("unknown mode".into()),
    }
}

/// Returns the monotonic time, which is comparable across all processes on the host.
pub fn now_ns() -> u128 {
    let now = clock_gettime(ClockId::Monotonic);
    let widen = |number: i64| u128::try_from(number).unwrap_or_default();
    widen(now.tv_sec) * 1_000_000_000 + widen(now.tv_nsec)
}

/// Opens a file, reads it to the end, and closes it.
fn read(path: &Path, buffer: &mut [u8]) -> std::io::Result<usize> {
    let mut file = File::open(path)?;
    let mut length = 0;
    loop {
        // Like a program that knows the file's size, finish with one more read to detect EOF.
        let part = if length == buffer.len() { &mut buffer[..1] } else { &mut buffer[length..] };
        match file.read(part)? {
            0 => return Ok(length),
            count => length += count,
        }
    }
}

/// Returns the time per read in the fastest round, in nanoseconds, both for a secret and for the
/// same bytes on a tmpfs.
fn compare(secret: &str, size: usize, threads: usize) -> Result<(f64, f64), Failure> {
    let secret_path = PathBuf::from("/run/secrets").join(secret);
    let tmpfs_path = PathBuf::from("/tmp").join(secret);
    std::fs::write(&tmpfs_path, vec![0xa5; size])?;
    let mut best = [f64::MAX; 2];
    for _ in 0..ROUNDS {
        for (best, path) in best.iter_mut().zip([&secret_path, &tmpfs_path]) {
            *best = best.min(measure_round(path, size, threads)?);
        }
    }
    Ok((best[0], best[1]))
}

fn measure_round(path: &Path, size: usize, threads: usize) -> Result<f64, Failure> {
    let start = Instant::now();
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..threads)
            .map(|_| {
                scope.spawn(|| {
                    let mut buffer = vec![0; size];
                    (0..READS).try_for_each(|_| read(path, &mut buffer).map(drop))
                })
            })
            .collect();
        readers.into_iter().try_for_each(|reader| {
            reader.join().map_err(|_| "a reader failed")?.map_err(Failure::from)
        })
    })?;
    Ok(start.elapsed().as_nanos() as f64 / (READS * threads) as f64)
}

/// Logs the time at which each value is first seen.
fn log_new_values(out: &mut File) -> Result<(), Failure> {
    let path = PathBuf::from("/run/secrets").join(ROTATED_SECRET);
    let mut buffer = vec![0; 100];
    let mut last = Vec::new();
    loop {
        let length = read(&path, &mut buffer)?;
        if buffer[..length] != last {
            last = buffer[..length].to_vec();
            writeln!(out, "{} {}", String::from_utf8_lossy(&last), now_ns())?;
        }
        // Sleep briefly, because three readers share two cores with the system under test.
        std::thread::sleep(Duration::from_micros(500));
    }
}

/// Logs the duration of each stalled read, in microseconds.
fn log_stalls(out: &mut File) -> Result<(), Failure> {
    let path = PathBuf::from("/run/secrets").join(ROTATED_SECRET);
    let mut buffer = vec![0; 100];
    loop {
        let start = Instant::now();
        let error = read(&path, &mut buffer).err();
        let elapsed = start.elapsed();
        if let Some(error) = error {
            writeln!(out, "failed {error}")?;
        } else if elapsed > STALL_THRESHOLD {
            writeln!(out, "{}", elapsed.as_micros())?;
        }
    }
}
