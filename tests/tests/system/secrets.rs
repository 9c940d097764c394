//! Path names, folders, fields and undeletion.

pub(crate) mod environments;
mod fields;
mod folders;
mod import;
mod moves;
mod paths;
mod undelete;
