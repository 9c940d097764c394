//! The libFuzzer entry point for `fuzz::targets::acme_json`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::acme_json(data));
