//! The libFuzzer entry point for `fuzz::targets::dns`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::dns(data));
