//! Fuzzes the parsing of a foreign mesh's bundle.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_trust::spiffe_bundle::check(bytes));
