//! The libFuzzer entry point for `fuzz::targets::login`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::login(data));
