//! Table tests of the body scanner.

use super::MAX_HEAD_BYTES;
use super::wire;
use crate::codec::BodyFraming::{self, Chunked, Length, UntilClose};
use crate::codec::BodyScanner;
use crate::codec::ParseError::{self, Invalid};
use crate::codec::body::MAX_CHUNK_LINE_BYTES;
use crate::limits::Limits;

/// Whether the chunked body ends exactly at the end of `text`, as a request and as a response.
fn scan_chunked(text: &str) -> [Result<bool, ParseError>; 2] {
    let bytes = wire(&format!("{text}next"));
    [BodyScanner::request(Chunked, &Limits::DEFAULT), BodyScanner::response(Chunked, &Limits::DEFAULT)]
        .map(|mut scanner| Ok(scanner.scan(&bytes)? == bytes.len() - 4 && scanner.is_done()))
}

#[test]
fn counts_the_bytes_of_a_body_without_chunks() {
    for (framing, expected) in [
        (BodyFraming::None, [(0, true); 3]),
        (Length(0), [(0, true); 3]),
        (Length(3), [(3, true), (0, true), (0, true)]),
        (Length(4), [(3, false), (1, true), (0, true)]),
        (Length(u64::MAX), [(3, false); 3]),
        (UntilClose, [(3, false); 3]),
    ] {
        let mut scanner = BodyScanner::response(framing, &Limits::DEFAULT);
        assert_eq!([b"abc"; 3].map(|read| (scanner.scan(read).unwrap(), scanner.is_done())), expected);
    }
}

#[test]
fn finds_the_end_of_a_chunked_body() {
    for text in [
        "0||",
        "2|ok|0||",
        "A|0123456789|b|0||456789|00000000000000000000||",
        "2 \t|ok|0 ||",
        "2 ;a;b=c;d=\"e\\\";\u{e9}\"|ok|0;last||",
        "2|ok|0|X-Sum: 1|Empty:||",
    ] {
        assert_eq!(scan_chunked(text), [Ok(true); 2], "{text:?}");
    }
}

#[test]
fn only_responses_may_bend_the_syntax() {
    for (text, cause) in [
        ("2\nok|0||", "bare LF in chunked framing"),
        ("2;a\nok|0||", "bare LF in chunked framing"),
        ("2|ok\n0||", "bare LF in chunked framing"),
        ("0|A: b\n|", "bare LF in chunked framing"),
        ("0|\n", "bare LF in chunked framing"),
        ("2;a=\"b|ok|0||", "unclosed quote in a chunk extension"),
        ("2;a=\"b\\\"|ok|0||", "unclosed quote in a chunk extension"),
        ("2;\0|ok|0||", "control character in a chunk extension or trailer"),
        ("0|A: \0||", "control character in a chunk extension or trailer"),
        ("0|A: b| c||", "invalid trailer name"),
        ("0|GET / HTTP/1.1||", "invalid trailer name"),
        ("0|A||", "trailer without a colon"),
    ] {
        assert_eq!(scan_chunked(text), [Err(Invalid(cause)), Ok(true)], "{text:?}");
    }
}

#[test]
fn rejects_malformed_chunks() {
    for (text, cause) in [
        ("||", "empty chunk size"),
        ("2|ok||0||", "empty chunk size"),
        (";a||", "invalid chunk size"),
        (" 2|ok|0||", "invalid chunk size"),
        ("+2|ok|0||", "invalid chunk size"),
        ("0x2|ok|0||", "invalid chunk size"),
        ("1 2|ok|0||", "invalid chunk size"),
        ("8000000000000000|", "chunk size too large"),
        ("10000000000000002|ok|0||", "chunk size too large"),
        ("1|ok|0||", "chunk data longer than the chunk size"),
        ("2\rok|0||", "bare CR in chunked framing"),
        ("0|A: b\rc||", "bare CR in chunked framing"),
    ] {
        assert_eq!(scan_chunked(text), [Err(Invalid(cause)); 2], "{text:?}");
    }
    assert_eq!(scan_chunked("7fffffffffffffff|"), [Ok(false); 2]);
}

#[test]
fn limits_each_chunk_size_line_and_all_trailers() {
    let chunk = |line_len: usize| format!("1;{}|a|", "x".repeat(line_len - 3));
    assert_eq!(scan_chunked(&(chunk(MAX_CHUNK_LINE_BYTES).repeat(3) + "0||")), [Ok(true); 2]);
    let too_long = [Err(Invalid("chunk size line or chunk extension too long")); 2];
    assert_eq!(scan_chunked(&chunk(MAX_CHUNK_LINE_BYTES + 1)), too_long);
    assert_eq!(scan_chunked(&"0".repeat(MAX_CHUNK_LINE_BYTES + 1)), too_long);

    let with_trailers = |count| format!("0|{}|", "A: bcde|".repeat(count));
    assert_eq!(scan_chunked(&with_trailers(MAX_HEAD_BYTES / 9)), [Ok(true); 2]);
    assert_eq!(
        scan_chunked(&with_trailers(MAX_HEAD_BYTES / 8)),
        [Err(ParseError::TrailersTooLarge(MAX_HEAD_BYTES)); 2]
    );
}

#[test]
fn an_error_is_final() {
    let mut scanner = BodyScanner::request(Chunked, &Limits::DEFAULT);
    let results = [&b"x"[..], b"0\r\n\r\n", b""].map(|read| scanner.scan(read));
    assert_eq!((results, scanner.is_done()), ([Err(Invalid("invalid chunk size")); 3], false));
}
