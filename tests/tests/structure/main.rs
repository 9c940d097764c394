//! Rules about the source itself that neither rustc nor clippy can check.

mod attacks;
mod calls;
mod lock;
mod manifests;
mod places;
mod source;
mod tree;
mod warnings;
