//! Fuzzes the decoding of raft log segments and their frames.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_federation_consensus::fuzz::log_frame(bytes));
