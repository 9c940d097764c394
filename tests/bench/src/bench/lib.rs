//! The benchmarks that `make bench` publishes, and the code that they share with `bench-scale`.

pub mod agents;
pub mod daemon;
pub mod docker;
pub mod engine;
pub mod figures;
pub mod load;
pub mod machine;
pub mod openbao;
pub mod published;
pub mod vault;
pub mod wire;

use std::process::Command;

/// An error that aborts a benchmark.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Runs a command to completion, and returns its output.
pub fn run(command: &mut Command) -> Result<String, Failure> {
    let output = command.output()?;
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{command:?}: {}: {error}", output.status).into());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
