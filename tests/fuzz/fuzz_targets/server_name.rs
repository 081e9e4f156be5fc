//! Fuzzes the parsing of the TLS server name (SNI).
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_core::fuzz::server_name(bytes));
