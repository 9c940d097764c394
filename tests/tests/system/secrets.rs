//! Tests secrets: their versions, paths, folders, fields, canaries, imports and undeletion.

mod canaries;
pub(crate) mod environments;
mod fields;
mod import_history;
mod import_vault;
mod moves;
mod paths;
mod store;
mod undelete;
