//! libFuzzer's way to `fuzz::targets::jwt`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::jwt(data));
