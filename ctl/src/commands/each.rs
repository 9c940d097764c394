//! Helpers for commands that take several names or IDs. They try every item and report the errors
//! at the end.

use crate::client::CallError;
use crate::exit::{self, Failure};
use crate::out;

/// Runs `call` on each reference, and prints the references that succeed.
pub(super) async fn print_done(
    references: &[String],
    call: impl AsyncFn(&str) -> Result<(), CallError>,
) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for reference in references {
        match call(reference.as_str()).await {
            Ok(()) => out::progress(reference)?,
            Err(error) => errors.push(error),
        }
    }
    exit::all(errors)
}

/// Looks up each reference, collecting the results and errors.
pub(super) async fn find<T>(
    references: &[String],
    call: impl AsyncFn(&str) -> Result<T, CallError>,
) -> (Vec<T>, Vec<CallError>) {
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for reference in references {
        match call(reference.as_str()).await {
            Ok(one) => found.push(one),
            Err(error) => errors.push(error),
        }
    }
    (found, errors)
}
