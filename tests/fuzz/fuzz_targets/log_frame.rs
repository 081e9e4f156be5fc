//! A segment of the log, or what a frame of it holds.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_federation_consensus::fuzz::log_frame(bytes));
