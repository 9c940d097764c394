//! The libFuzzer entry point for `fuzz::targets::jwt`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::jwt(data));
