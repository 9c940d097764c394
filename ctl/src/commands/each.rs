//! Commands that take several names or IDs: what can be done is done, then comes what was wrong with the others.

use crate::client::CallError;
use crate::exit::{self, Failure};
use crate::out;

/// Does it with each, and prints those with which it went well, as they were typed.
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

/// Asks for each.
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
