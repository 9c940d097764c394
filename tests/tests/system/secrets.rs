//! Path names, fields and undeletion.

mod fields;
mod import;
mod moves;
mod paths;
mod undelete;
