//! Path names, fields and undeletion.

mod fields;
mod moves;
mod paths;
mod undelete;
