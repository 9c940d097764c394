//! Whether the storage keeps what it acknowledged: outages at every operation, damage at every byte, calls
//! that fail. All on a disk in memory that knows what a real one may forget.

mod damage;
mod faults;
mod hang;
mod model;
mod nonces;
mod rotation;
mod sweep;
mod values;
mod whole;
