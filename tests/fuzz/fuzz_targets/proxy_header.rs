//! Fuzzes the parsing of PROXY protocol version 2 headers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_proxy::fuzz::proxy_header(bytes));
