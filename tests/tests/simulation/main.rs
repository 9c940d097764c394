//! Whole daemons in one thread, with a simulated network, disk, clock and randomness. One seed
//! decides the faults and the operator's commands, so the same seed gives the same run. The
//! daemons' code is the real one, including TLS.
//!
//! `COFFER_SIM_SEED=17 cargo test -p coffer-tests --test simulation one_seed -- --nocapture`
//! `COFFER_SIM_SEEDS=500 cargo test -p coffer-tests --test simulation many_seeds -- --nocapture`
//!
//! Every seed runs in a process of its own: libraries count things in globals.

mod clients;
mod commands;
mod contract;
mod disk;
#[path = "../system/faults/history.rs"]
mod history;
mod net;
mod node;
mod operator;
#[path = "../system/faults/order.rs"]
mod order;
mod planted;
mod run;
mod seeds;
mod settle;
mod stage;
mod task;
mod trouble;
mod voters;
#[path = "../system/faults/wgl.rs"]
mod wgl;
