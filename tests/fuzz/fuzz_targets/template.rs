//! The libFuzzer entry point for `fuzz::targets::template`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::template(data));
