//! The libFuzzer entry point for `fuzz::targets::ca_answer`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::ca_answer(data));
