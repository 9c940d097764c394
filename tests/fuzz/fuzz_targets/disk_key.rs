//! The libFuzzer entry point for `fuzz::targets::disk_key`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::disk_key(data));
