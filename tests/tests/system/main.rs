//! Tests of whole programs and of their disks. They are one program: cargo runs one after the other, and would wait with idle
//! cores for the last slow test of each. `cargo test -p coffer-tests --test system cluster::` runs one part.

mod access;
mod attacks;
mod backup;
mod bad_input;
mod canary;
mod cluster;
mod crash;
mod damage;
mod end_to_end;
mod engine;
mod faults;
mod golden;
mod hostile;
mod kernels;
mod lock;
mod metrics;
mod operations;
mod planted;
mod soak;
mod store;
