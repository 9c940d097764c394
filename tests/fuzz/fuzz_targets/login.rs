//! libFuzzer's way to `fuzz::targets::login`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::targets::login(data));
