//! Whole managers in one thread: a simulated network, disk, clock and chance, and faults, all by one seed. The
//! code of the managers is the real one, TLS among it. The same seed gives the same run.
//!
//! `COFFER_SIM_SEED=17 cargo test -p tests --test simulation one_seed -- --nocapture`
//! `COFFER_SIM_SEEDS=500 cargo test -p tests --test simulation many_seeds -- --nocapture`
//!
//! Every seed runs in a process of its own: libraries count things in globals.

mod clients;
mod disk;
#[path = "../system/faults/history.rs"]
mod history;
mod net;
mod node;
#[path = "../system/faults/order.rs"]
mod order;
mod planted;
mod run;
mod seeds;
mod stage;
mod trouble;
#[path = "../system/faults/wgl.rs"]
mod wgl;
