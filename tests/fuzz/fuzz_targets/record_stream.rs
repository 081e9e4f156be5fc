//! A snapshot or a backup, or the records in one.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_federation_consensus::fuzz::record_stream(bytes));
