//! The libFuzzer entry point for `fuzz::targets::strangers`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::strangers(data));
