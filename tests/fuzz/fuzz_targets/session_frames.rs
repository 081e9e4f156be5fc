//! Fuzzes the detection of frame boundaries in a session between proxies.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_proxy::fuzz::session_frames(bytes));
