//! Fuzz targets for every parser of stored or untrusted data. They run with or without libFuzzer.

pub mod mutate;
pub mod targets;
