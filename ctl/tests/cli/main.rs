//! Tests that run the real `coffer` binary. It talks to a small fake daemon, to a server that is
//! not `cofferd`, or to no server at all.

mod cert_grants;
mod contexts;
mod dev;
mod doctor;
mod fake;
mod import;
mod nodes;
mod reading;
mod refusals;
mod streams;
mod support;
mod tokens;
mod values;
mod verbs;
mod volumes;
mod waiting;
