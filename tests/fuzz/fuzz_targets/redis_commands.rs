#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| dsync_tests::fuzz::redis_commands(bytes));
