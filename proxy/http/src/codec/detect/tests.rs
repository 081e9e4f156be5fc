use proptest::prelude::*;

use super::Detection::{Http1, Http2, NeedMore, Opaque};
use super::*;
use crate::codec::check::parse_request;

#[test]
fn decides_at_the_earliest_byte() {
    // The last byte of each input decides.
    let cases: [(&[u8], Detection); _] = [
        (b"GET / HTTP/1.1\r\n", Http1),
        (b"\r\n\nM-SEARCH * HTTP/1.0\n", Http1),
        (b"GET /caf\xe9|{} HTTP/1.1\r\n", Http1),
        (b"PRI * HTTP/1.1\r\n", Http1),
        (HTTP2_PREFACE, Http2),
        (b"PRI * HTTP/2.0\r\n\r\nX", Opaque),
        (b"\x16", Opaque),
        (b"\0", Opaque),
        (b" ", Opaque),
        (b"\rG", Opaque),
        (b"{", Opaque),
        (b"PING\r", Opaque),
        (b"*1\r", Opaque),
        (b"GET  ", Opaque),
        (b"GET key\r", Opaque),
        (b"SET key v", Opaque),
        (b"OPTIONS * R", Opaque),
        (b"GET / HTTP/2", Opaque),
        (b"GET / HTTP/1.2", Opaque),
        (b"GET / HTTP/1.1 ", Opaque),
        (b"GET / HTTP/1.1\rX", Opaque),
    ];
    for (bytes, expected) in cases {
        for len in 0..bytes.len() {
            assert_eq!(detect(&bytes[..len]), NeedMore, "{}", bytes[..len].escape_ascii());
        }
        assert_eq!(detect(bytes), expected, "{}", bytes.escape_ascii());
        assert_eq!(detect(&[bytes, b"\0more"].concat()), expected, "{}", bytes.escape_ascii());
    }
}

#[test]
fn decides_at_the_size_limit() {
    for (start, filler, expected) in [("GET /", b'a', Http1), ("", b'a', Opaque), ("", b'\n', Opaque)] {
        let mut bytes = start.as_bytes().to_vec();
        bytes.resize(MAX_DETECT_BYTES - 1, filler);
        assert_eq!(detect(&bytes), NeedMore);
        for byte in [filler, 0] {
            bytes.push(byte);
            assert_eq!(detect(&bytes), expected);
        }
    }
}

proptest! {
    #[test]
    fn a_decision_is_final_and_agrees_with_the_parser(
        line in "(\r?\n|\r)?[GET:]{0,4}  ?[/a\u{e9}\t]{0,3} HTTP/1\\.[012]\r?[\n ]",
    ) {
        let bytes = format!("{line}\r\n").into_bytes();
        let decision = detect(&bytes);
        let mut decisions = (0..bytes.len()).map(|len| detect(&bytes[..len])).skip_while(|found| *found == NeedMore);
        prop_assert!(decisions.all(|found| found == decision));
        prop_assert_eq!(decision, if parse_request(&bytes).is_ok() { Http1 } else { Opaque });
    }
}
