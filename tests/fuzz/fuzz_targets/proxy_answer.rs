//! Fuzzes the parsing of a forward proxy's response to a tunnel request.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_runtime::fuzz::proxy_answer(bytes));
