//! Runs whole daemons in one thread, with a simulated network, disk, clock and randomness. A seed
//! determines the faults and the operator's commands, so the same seed gives the same run. The
//! daemons run their real code, including TLS.
//!
//! `docs/notes/simulation.md` shows how to run one seed or many.
//!
//! Each seed runs in its own process, because some libraries keep global counters.

mod clients;
mod clocks;
mod commands;
mod contract;
mod disk;
mod faults;
#[path = "../system/faults/history.rs"]
mod history;
mod net;
mod node;
mod operator;
#[path = "../system/faults/order.rs"]
mod order;
mod planted;
mod restores;
mod run;
mod seeds;
mod settle;
mod stage;
mod task;
mod voters;
#[path = "../system/faults/wgl.rs"]
mod wgl;
