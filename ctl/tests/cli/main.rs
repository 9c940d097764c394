//! Tests that run the real `coffer` binary against no daemon, unrelated servers and a small fake
//! daemon.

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
