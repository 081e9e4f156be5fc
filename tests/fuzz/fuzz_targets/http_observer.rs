//! Fuzzes the observer of relayed HTTP/1 and HTTP/2 connections.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_http::observer::fuzz(bytes));
