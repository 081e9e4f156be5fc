//! Fuzzes the decoding of snapshots, backups and their records.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_federation_consensus::fuzz::record_stream(bytes));
