//! Fuzzes the DNS server for `clusterset.local`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_agent::fuzz::dns_request(bytes));
