//! Fuzzes the decoding of raft messages from other servers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_federation_consensus::fuzz::raft_message(bytes));
