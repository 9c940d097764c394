//! Tests the command line itself: its screens, its errors, its reference and its demo.

mod dev;
mod errors;
mod first_steps;
mod reference;
pub(crate) mod screens;
