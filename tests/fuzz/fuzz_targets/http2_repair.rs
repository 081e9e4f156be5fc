//! Fuzzes the repair of HTTP/2 header blocks.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_http::fuzz_repair(bytes));
