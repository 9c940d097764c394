//! Keeps the history of access, answers who could have obtained what, and applies changes to cases.

mod cases;
mod certificates;
mod freeze;
mod history;
mod join_tokens;
mod keys;
mod reach;
mod remedy;
mod report;
mod subjects;
mod validity;
mod values;
mod variables;

pub use remedy::{CreationKind, NextStep};
pub use report::{Duplicates, Entry, Report};
pub use validity::ReportValidity;
pub use variables::VARIABLES_PREFIX;

use crate::exposure::Exposure;
use crate::state::State;

impl State {
    pub fn exposure(&self) -> &Exposure {
        &self.exposure
    }
}
