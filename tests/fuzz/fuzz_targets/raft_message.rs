//! A message of another server of the federation.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_federation_consensus::fuzz::raft_message(bytes));
