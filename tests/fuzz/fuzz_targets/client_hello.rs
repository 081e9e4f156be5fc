//! Fuzzes the parsing of a TLS ClientHello at a gateway or proxy.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_proxy::fuzz::client_hello(bytes));
