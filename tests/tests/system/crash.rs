//! Checks that the storage layer keeps all acknowledged writes despite power loss at any operation,
//! corruption at any byte, and failing system calls. The tests use an in-memory disk that models
//! what a real disk may lose.

mod atomic_replace;
mod damage;
mod faults;
mod hang;
mod model;
mod nonces;
mod restart;
mod rotation;
mod sweep;
mod values;
