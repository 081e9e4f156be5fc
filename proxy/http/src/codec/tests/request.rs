//! Table tests of request heads.

use super::{MAX_HEAD_BYTES, wire};
use crate::codec::check::{MAX_HEADERS, check_requests, parse_request};
use crate::codec::{BodyFraming, ParseError, RequestHead};

fn parse(text: &str) -> RequestHead {
    check_requests(&wire(text));
    parse_request(&wire(text)).unwrap().unwrap()
}

/// The result for a GET request without special headers.
fn plain_get(len: usize) -> RequestHead {
    RequestHead {
        len,
        body: BodyFraming::None,
        is_http10: false,
        is_head: false,
        is_connect: false,
        is_idempotent: true,
        keep_alive: true,
        expects_continue: false,
        offers_upgrade: false,
        pins_connection: false,
        close_header: None,
    }
}

#[test]
fn accepts_what_ordinary_clients_send() {
    let heads: [&[u8]; _] = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\r\n\nGET / HTTP/1.1\r\nHost: a\r\n\r\n",
        b"GET http://cart:80/a?b=c%26d#e HTTP/1.1\r\n\r\n",
        b"OPTIONS * HTTP/1.1\r\n\r\n",
        b"GET /a|{b}^\"c\"<`>\\%zz HTTP/1.1\r\n\r\n",
        b"GET /caf\xc3\xa9 HTTP/1.1\r\n\r\n",
        b"\r\nGET /caf\xe9?\xff HTTP/1.1\r\nName: \xe9\r\n\r\n",
        b"GET / HTTP/1.1\r\ntrace_id: 1\r\nEmpty:\r\nTab:\ta\tb \r\nContent_Length: 5\r\n\r\n",
        b"GET / HTTP/1.1\nHost: a\n\n",
        // What `echo -e 'GET / HTTP/1.1\r\nHost: a\r\n'` prints.
        b"GET / HTTP/1.1\r\nHost: a\r\n\n",
    ];
    for head in heads {
        let bytes = [head, b"GET /\xff"].concat();
        assert_eq!(parse_request(&bytes), Ok(Some(plain_get(head.len()))), "{}", head.escape_ascii());
        check_requests(&bytes);
    }
}

#[test]
fn reads_the_method_version_and_headers() {
    type Change = fn(&mut RequestHead);
    let cases: [(&str, Change); _] = [
        ("HEAD / HTTP/1.1||", |head| head.is_head = true),
        ("DELETE / HTTP/1.1||", |_| {}),
        ("QUERY / HTTP/1.1||", |_| {}),
        ("POST / HTTP/1.1||", |head| head.is_idempotent = false),
        ("M-SEARCH * HTTP/1.1||", |head| head.is_idempotent = false),
        ("head / HTTP/1.1||", |head| head.is_idempotent = false),
        ("CONNECT a:1 HTTP/1.1|Content-Length: 0||", |head| {
            (head.is_connect, head.is_idempotent) = (true, false)
        }),
        ("GET / HTTP/1.0||", |head| (head.is_http10, head.keep_alive) = (true, false)),
        ("GET / HTTP/1.0|Connection: Keep-Alive|Expect: 100-continue||", |head| head.is_http10 = true),
        ("GET / HTTP/1.0|Connection: close||", |head| (head.is_http10, head.keep_alive) = (true, false)),
        ("GET / HTTP/1.1|Connection: TE, close||", |head| head.keep_alive = false),
        ("GET / HTTP/1.1|Connection: close|Connection: keep-alive||", |head| head.keep_alive = false),
        ("GET / HTTP/1.1|Connection: TE|Connection: close||", |head| head.keep_alive = false),
        ("GET / HTTP/1.1|Connection: closed||", |_| {}),
        ("PUT / HTTP/1.1|expect: 100-Continue||", |head| head.expects_continue = true),
        ("GET / HTTP/1.1|Connection: Upgrade|Upgrade: TLS/1.2||", |head| head.offers_upgrade = true),
        ("GET / HTTP/1.1|Authorization: NTLM x||", |head| head.pins_connection = true),
        ("GET / HTTP/1.1|proxy-authorization: negotiate x||", |head| head.pins_connection = true),
        ("GET / HTTP/1.1|Authorization: Bearer NTLM||", |_| {}),
    ];
    for (text, change) in cases {
        let mut expected = plain_get(wire(text).len());
        change(&mut expected);
        assert_eq!(parse(text), expected, "{text}");
    }
}

#[test]
fn finds_the_close_header() {
    let cases: [(&[u8], &[u8]); _] = [
        (b"GET / HTTP/1.1\r\nA: b\r\nConnection: close\r\nC: d\r\n\r\n", b"Connection: close\r\n"),
        (b"\nGET /\xff HTTP/1.1\nconnection:Close \n\n", b"connection:Close \n"),
    ];
    for (bytes, line) in cases {
        let head = parse_request(bytes).unwrap().unwrap();
        assert_eq!((&bytes[head.close_header.unwrap()], head.keep_alive), (line, false));
    }
}

#[test]
fn reads_the_framing() {
    for (text, expected) in [
        ("POST / HTTP/1.1|Content-Length: 0||", BodyFraming::None),
        ("GET / HTTP/1.1|content-length:\t005 ||", BodyFraming::Length(5)),
        ("POST / HTTP/1.0|Content-Length: 5|Content-Length: 5||", BodyFraming::Length(5)),
        ("POST / HTTP/1.1|Content-Length: 9223372036854775807||", BodyFraming::Length(i64::MAX as u64)),
        ("\r\nPOST / HTTP/1.1\nContent-Length: 5\n\n", BodyFraming::Length(5)),
        ("POST / HTTP/1.1|TRANSFER-ENCODING: Chunked||", BodyFraming::Chunked),
        ("POST / HTTP/1.1|Transfer-Encoding: gzip , chunked||", BodyFraming::Chunked),
    ] {
        assert_eq!(parse(text).body, expected, "{text}");
    }
}

#[test]
fn rejects_ambiguous_or_malformed_headers() {
    const NOT_LAST: &str = "chunked is repeated or is not the last transfer coding";
    const NAMES_FRAMING: &str = "Connection header names Content-Length or Transfer-Encoding";
    for (headers, cause) in [
        ("Content-Length: 2|Transfer-Encoding: chunked", "both Content-Length and Transfer-Encoding"),
        ("Transfer-Encoding: chunked|Content-Length: 0", "both Content-Length and Transfer-Encoding"),
        ("Content-Length: 1|Content-Length: 2", "conflicting Content-Length values"),
        ("Content-Length:", "invalid Content-Length"),
        ("Content-Length: +1", "invalid Content-Length"),
        ("Content-Length: -1", "invalid Content-Length"),
        ("Content-Length: 0x1", "invalid Content-Length"),
        ("Content-Length: 1 1", "invalid Content-Length"),
        ("Content-Length: 1, 1", "invalid Content-Length"),
        ("Content-Length: 9223372036854775808", "invalid Content-Length"),
        ("Content-Length: 18446744073709551617", "invalid Content-Length"),
        ("Transfer-Encoding: chunked|Transfer-Encoding: chunked", "more than one Transfer-Encoding header"),
        ("Transfer-Encoding: chunked, chunked", NOT_LAST),
        ("Transfer-Encoding: chunked, gzip", NOT_LAST),
        ("Transfer-Encoding: chunked,", NOT_LAST),
        ("Transfer-Encoding: xchunked", "the last transfer coding is not chunked"),
        ("Transfer-Encoding: gzip|Transfer-Encoding: chunked", "the last transfer coding is not chunked"),
        ("Transfer-Encoding:", "invalid transfer coding"),
        ("Transfer-Encoding: \"chunked\"", "invalid transfer coding"),
        ("Transfer-Encoding: identity, chunked", "invalid transfer coding"),
        ("Connection: close, content-length|Content-Length: 1", NAMES_FRAMING),
        ("Connection: Transfer-Encoding", NAMES_FRAMING),
        ("A: b|Content-Length : 1", "whitespace between a header name and its colon"),
        ("Transfer-Encoding:| chunked", "obsolete line folding"),
        ("\tContent-Length: 1", "obsolete line folding"),
        ("A b: c", "invalid header name"),
        (": c", "invalid header name"),
        ("A: b\rContent-Length: 1", "bare CR or control character in a header value"),
        ("Transfer-Encoding: \x0bchunked", "bare CR or control character in a header value"),
        ("\rA: b", "bare CR or invalid line ending"),
    ] {
        let bytes = wire(&format!("POST / HTTP/1.1|{headers}||0||"));
        assert_eq!(parse_request(&bytes), Err(ParseError::Invalid(cause)), "{headers:?}");
        check_requests(&bytes);
    }
}

#[test]
fn rejects_ambiguous_or_malformed_heads() {
    const MIXED: &str = "bare LF and CRLF mixed in the head of a request with a body";
    for (text, cause) in [
        ("POST / HTTP/1.0|Transfer-Encoding: chunked||", "Transfer-Encoding in an HTTP/1.0 request"),
        ("CONNECT a:1 HTTP/1.1|Content-Length: 1||", "CONNECT request with a body"),
        ("POST / HTTP/1.1\nContent-Length: 1||", MIXED),
        ("POST / HTTP/1.1|A: b\nContent-Length: 1||", MIXED),
        ("POST / HTTP/1.1|Content-Length: 1\n|", MIXED),
        ("POST / HTTP/1.1|Transfer-Encoding: chunked|\n", MIXED),
        (" GET / HTTP/1.1||", "invalid method"),
        ("G\u{e9}T / HTTP/1.1||", "invalid method"),
        ("GET  / HTTP/1.1||", "invalid request target"),
        ("GET /\u{e9}\0 HTTP/1.1||", "invalid request target"),
        ("GET /|", "invalid request target"),
        ("GET /a b HTTP/1.1||", "invalid HTTP version"),
        ("PRI * HTTP/2.0||", "invalid HTTP version"),
    ] {
        assert_eq!(parse_request(&wire(text)), Err(ParseError::Invalid(cause)), "{text:?}");
    }
}

#[test]
fn limits_the_head() {
    let with_headers = |count| wire(&format!("GET / HTTP/1.1|{}|", "A: b|".repeat(count)));
    let most = with_headers(MAX_HEADERS);
    assert_eq!(parse_request(&most), Ok(Some(plain_get(most.len()))));
    assert_eq!(parse_request(&with_headers(MAX_HEADERS + 1)), Err(ParseError::TooManyHeaders(MAX_HEADERS)));

    let with_len = |len: usize| wire(&format!("GET / HTTP/1.1|A: {}||next", "a".repeat(len - 23)));
    assert_eq!(parse_request(&with_len(MAX_HEAD_BYTES)), Ok(Some(plain_get(MAX_HEAD_BYTES))));
    let too_large = with_len(MAX_HEAD_BYTES + 1);
    assert_eq!(parse_request(&too_large), Err(ParseError::HeadTooLarge(MAX_HEAD_BYTES)));
    assert_eq!(parse_request(&too_large[..MAX_HEAD_BYTES]), Err(ParseError::HeadTooLarge(MAX_HEAD_BYTES)));
    assert_eq!(parse_request(&too_large[..MAX_HEAD_BYTES - 1]), Ok(None));
    assert_eq!(parse_request(&vec![b'\n'; MAX_HEAD_BYTES]), Err(ParseError::HeadTooLarge(MAX_HEAD_BYTES)));
}
