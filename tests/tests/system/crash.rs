//! Checks that storage keeps what it acknowledged, despite a power loss at any operation,
//! corruption at any byte, and failing calls. The tests use an in-memory disk that models what a
//! real one may lose.

mod atomic_replace;
mod damage;
mod faults;
mod hang;
mod model;
mod nonces;
mod rotation;
mod sweep;
mod values;
