//! Helpers for commands that take several names or IDs. They try every item and report the errors
//! at the end.

use crate::client::CallError;
use crate::exit::{self, Failure};
use crate::out;

/// Calls `call` on each name or ID, and prints each one for which the call succeeded.
pub(super) async fn run_and_print<T>(
    references: &[String],
    call: impl AsyncFn(&str) -> Result<T, CallError>,
) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for reference in references {
        match call(reference.as_str()).await {
            Ok(_) => out::progress(reference)?,
            Err(error) => errors.push(error),
        }
    }
    exit::combine_errors(errors)
}

/// Calls `call` on each name or ID, and returns the results and the errors separately.
pub(super) async fn find<T>(
    references: &[String],
    call: impl AsyncFn(&str) -> Result<T, CallError>,
) -> (Vec<T>, Vec<CallError>) {
    let mut objects = Vec::new();
    let mut errors = Vec::new();
    for reference in references {
        match call(reference.as_str()).await {
            Ok(object) => objects.push(object),
            Err(error) => errors.push(error),
        }
    }
    (objects, errors)
}
