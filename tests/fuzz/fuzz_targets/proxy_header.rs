//! Fuzzes the parsing of PROXY protocol headers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_proxy::fuzz::proxy_header(bytes));
