//! The libFuzzer entry point for `fuzz::targets::workload`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::workload(data));
