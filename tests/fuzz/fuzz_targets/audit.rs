//! The libFuzzer entry point for `fuzz::targets::audit`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::audit(data));
