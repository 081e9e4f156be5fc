//! Fuzzes the translation of HTTP/2 requests to HTTP/1. hyper must read the same request, and no byte after it.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_http::codec::fuzz::http2_to_http1(bytes));
