//! The libFuzzer entry point for `fuzz::targets::policy_file`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::policy_file(data));
