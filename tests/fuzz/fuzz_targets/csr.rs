//! The libFuzzer entry point for `fuzz::targets::csr`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::csr(data));
