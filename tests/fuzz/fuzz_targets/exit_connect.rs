//! Fuzzes the parsing of the CONNECT exchange between a caller and an exit.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_proxy::fuzz::exit_connect(bytes));
