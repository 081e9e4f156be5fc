//! Table tests of response heads and their repair.

use super::{MAX_HEAD_BYTES, wire};
use crate::codec::BodyFraming::{self, Chunked, Length, UntilClose};
use crate::codec::check::{MAX_HEADERS, check_response, parse_request, parse_response};
use crate::codec::{ConnectionHeaders, ParseError, ResponseHead};

fn parse_for(method: &str, text: &str) -> Result<Option<ResponseHead>, ParseError> {
    let request = parse_request(&wire(&format!("{method} / HTTP/1.1||"))).unwrap().unwrap();
    parse_response(&wire(text), &request)
}

fn parse(text: &str) -> ResponseHead {
    check_response(&wire(text));
    parse_for("GET", text).unwrap().unwrap()
}

fn rewrite(text: &str, close: bool) -> String {
    let mut out = b"earlier".to_vec();
    let connection = if close { ConnectionHeaders::Close } else { ConnectionHeaders::Keep };
    parse(text).rewrite(&wire(&format!("{text}body")), connection, &mut out);
    String::from_utf8(out).unwrap().strip_prefix("earlier").unwrap().replace("\r\n", "|")
}

#[test]
fn accepts_what_clients_tolerate() {
    for (text, body, keep_alive) in [
        ("HTTP/1.1 200 OK|Content-Length: 2||", Length(2), true),
        ("HTTP/1.1 200|Content-Length: 0||", BodyFraming::None, true),
        ("|HTTP/1.1  200  Gr\u{fc}n\nContent-Length: 2|\n", Length(2), true),
        ("HTTP/1.1 200 |A : b|C: d| e|Content-Length: 2|content-length: 2||", Length(2), true),
        ("HTTP/1.1 200 OK| A: b|Bad Name: c|no colon|D: \x01|Content-Length: 2||", Length(2), true),
        ("HTTP/1.1 200 OK|Transfer-Encoding: gzip|Transfer-Encoding: Chunked||", Chunked, true),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked|Connection: a, Close||", Chunked, false),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked, gzip||", UntilClose, false),
        ("HTTP/1.1 200 OK|Transfer-Encoding: identity||", UntilClose, false),
        ("HTTP/1.1 200 OK|Connection: keep-alive||", UntilClose, false),
        ("HTTP/1.0 200 OK|Content-Length: 2||", Length(2), false),
        ("HTTP/1.0 200 OK|Content-Length: 2|Connection: Keep-Alive||", Length(2), true),
    ] {
        let head = parse(text);
        let actual = (head.len, head.status, head.body, head.keep_alive, head.is_ambiguous);
        assert_eq!(actual, (wire(text).len(), 200, body, keep_alive, false), "{text:?}");
    }
}

#[test]
fn the_status_and_method_can_rule_out_a_body() {
    for (method, status, body) in [
        ("GET", 100, BodyFraming::None),
        ("GET", 101, BodyFraming::None),
        ("GET", 103, BodyFraming::None),
        ("GET", 204, BodyFraming::None),
        ("GET", 304, BodyFraming::None),
        ("HEAD", 200, BodyFraming::None),
        ("CONNECT", 200, BodyFraming::None),
        ("CONNECT", 407, Length(2)),
        ("GET", 205, Length(2)),
        ("GET", 999, Length(2)),
    ] {
        let head = parse_for(method, &format!("HTTP/1.1 {status} X|Content-Length: 2||")).unwrap().unwrap();
        assert_eq!((head.status, head.body, head.keep_alive), (status, body, true), "{method} {status}");
    }
}

#[test]
fn repairs_ambiguous_framing() {
    const CHUNKED: &str = "Transfer-Encoding: chunked";
    for (headers, body, repaired) in [
        ("Transfer-Encoding: chunked|Transfer-Encoding: chunked", Chunked, CHUNKED),
        ("Transfer-Encoding: chunked, chunked", Chunked, CHUNKED),
        ("Transfer-Encoding: chunked, identity,", Chunked, CHUNKED),
        ("Transfer-Encoding :| chunked", Chunked, CHUNKED),
        ("Content-Length: 2|Transfer-Encoding: chunked", Chunked, CHUNKED),
        ("Content-Length: x|Transfer-Encoding: chunked|Content-Length:| 3", Chunked, CHUNKED),
        ("transfer-encoding:chunked|A: b| c|Content-Length: 2", Chunked, "transfer-encoding:chunked|A: b| c"),
        (
            "transfer-encoding: gzip, chunked|A: b|Transfer-Encoding: chunked",
            Chunked,
            "transfer-encoding: gzip, chunked|A: b",
        ),
        ("Transfer-Encoding: gzip|Content-Length: 2", UntilClose, "Transfer-Encoding: gzip"),
        ("Transfer-Encoding: identity|Content-Length: 2", Length(2), "Content-Length: 2"),
        ("Content-Length: 2, 2|Content-Length: 2", Length(2), "Content-Length: 2"),
        ("content-length : 2", Length(2), "content-length: 2"),
        ("Content-Length:|\t2", Length(2), "Content-Length: 2"),
    ] {
        let text = format!("HTTP/1.1 200 Fine|First: 1|{headers}|last:2||");
        assert_eq!((parse(&text).body, parse(&text).is_ambiguous), (body, true), "{headers}");
        assert_eq!(rewrite(&text, false), format!("HTTP/1.1 200 Fine|First: 1|{repaired}|last:2||"));
    }
}

#[test]
fn some_ambiguous_responses_need_no_repair() {
    for (text, body, is_ambiguous) in [
        ("HTTP/1.0 200 OK|Connection: keep-alive|Transfer-Encoding: chunked||", Chunked, true),
        ("HTTP/1.1 204 OK|Transfer-Encoding: chunked||", BodyFraming::None, true),
        ("HTTP/1.1 204 OK|Content-Length: 2||", BodyFraming::None, true),
        ("HTTP/1.1 204 OK|Content-Length: 0||", BodyFraming::None, false),
        ("HTTP/1.1 304 OK|Content-Length: x|Transfer-Encoding: chunked||", BodyFraming::None, false),
    ] {
        assert_eq!((parse(text).body, parse(text).is_ambiguous), (body, is_ambiguous), "{text}");
        assert_eq!(rewrite(text, false), text);
    }
}

#[test]
fn close_replaces_the_connection_headers() {
    for (text, expected) in [
        ("HTTP/1.1 200 OK||", "HTTP/1.1 200 OK|Connection: close||"),
        ("\nHTTP/1.1 200\nA:b\n\n", "\nHTTP/1.1 200\nA:b\nConnection: close\n\n"),
        (
            "HTTP/1.1 200 OK|keep-alive: timeout=5,| max=9|connection: keep-alive|A: b|Connection: c||",
            "HTTP/1.1 200 OK|Connection: close|A: b||",
        ),
        (
            "HTTP/1.1 200 OK|Content-Length: 2|Transfer-Encoding: chunked||",
            "HTTP/1.1 200 OK|Transfer-Encoding: chunked|Connection: close||",
        ),
    ] {
        assert_eq!(rewrite(text, true), expected);
    }
}

#[test]
fn ntlm_and_negotiate_pin_the_connection() {
    for (headers, expected) in [
        ("WWW-Authenticate: NTLM", true),
        ("WWW-Authenticate: Basic realm=\"a\", negotiate abc=", true),
        ("Proxy-Authenticate: Negotiate|Proxy-Authenticate: Basic", true),
        ("WWW-Authenticate: Basic realm=\"NTLM\"", false),
        ("X-Authenticate: NTLM", false),
    ] {
        assert_eq!(parse(&format!("HTTP/1.1 401 X|{headers}||")).pins_connection, expected, "{headers}");
    }
}

#[test]
fn rejects_what_it_cannot_repair() {
    const MALFORMED: &str = "malformed Content-Length or Transfer-Encoding header";
    for (text, cause) in [
        ("HTTP/1.1 200 OK|Content-Length: 1|Content-Length: 2||", "conflicting Content-Length values"),
        ("HTTP/1.1 200 OK|Content-Length: 1, 2||", "conflicting Content-Length values"),
        ("HTTP/1.1 200 OK|Content-Length: -1|Content-Length: 1||", "invalid Content-Length"),
        ("HTTP/1.1 200 OK|Transfer-Encoding: chunked\x0b|Content-Length: 2||", MALFORMED),
        ("HTTP/1.1 200 OK| Content-Length: 2||", MALFORMED),
        ("HTTP/1.1 200 OK|A: b\rContent-Length: 2||", "bare CR or NUL in a header"),
        ("HTTP/1.1 099 OK||", "invalid status code"),
        ("HTTP/1.1 2000 OK||", "invalid status line"),
        ("SSH-2.0-OpenSSH|", "invalid status line"),
    ] {
        assert_eq!(parse_for("GET", text), Err(ParseError::Invalid(cause)), "{text:?}");
    }
}

#[test]
fn limits_the_head() {
    let len = |text: String| parse_for("GET", &text).map(|head| head.map(|head| head.len));
    let with_headers = |count| format!("HTTP/1.1 200|{}|", "A: b|".repeat(count));
    assert_eq!(len(with_headers(MAX_HEADERS)), Ok(Some(16 + 6 * MAX_HEADERS)));
    assert_eq!(len(with_headers(MAX_HEADERS + 1)), Err(ParseError::TooManyHeaders(MAX_HEADERS)));
    let with_len = |len: usize| format!("HTTP/1.1 200|A: {}||body", "a".repeat(len - 21));
    assert_eq!(len(with_len(MAX_HEAD_BYTES)), Ok(Some(MAX_HEAD_BYTES)));
    assert_eq!(len(with_len(MAX_HEAD_BYTES + 1)), Err(ParseError::HeadTooLarge(MAX_HEAD_BYTES)));
}
