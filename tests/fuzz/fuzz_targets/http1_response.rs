//! Fuzzes the parsing, framing and repair of HTTP/1 responses.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_http::codec::fuzz::http1_response(bytes));
