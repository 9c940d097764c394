//! The libFuzzer entry point for `fuzz::targets::vault_path`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::vault_path(data));
