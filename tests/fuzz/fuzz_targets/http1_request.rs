//! Fuzzes the parsing and framing of HTTP/1 requests, and compares them with hyper's HTTP/1 server.
//!
//! If both accept a request, they must agree on the method class, the version, the body bytes and where the next request starts.
//! If only one accepts it, the difference must be one of these.
//!
//! Only hyper accepts:
//! - Content-Length with Transfer-Encoding, and a Content-Length or chunk size of 2^63 or more;
//! - several Transfer-Encoding headers, `chunked` twice, and `identity` or a malformed coding before `chunked`;
//! - a Connection header that names Content-Length or Transfer-Encoding;
//! - CONNECT with a body, and a body after a head that mixes bare LF and CRLF;
//! - a control character or an unclosed quote in a chunk extension, and a bare LF in trailers;
//! - a head, a chunk size line or trailers above the codec's size limits.
//!
//! Only the codec accepts:
//! - a target that `http::Uri` rejects, such as one that is not UTF-8;
//! - a target, trailers or a sum of chunk extensions above hyper's limits.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| sealane_http::codec::fuzz::http1_request(bytes));
