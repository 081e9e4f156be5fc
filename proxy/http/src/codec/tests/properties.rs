//! Property tests: the checks of the fuzz targets, on valid messages and on mutations of them. `./test` sets the seed.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::wire;
use crate::codec::check::translation::check_translation;
use crate::codec::check::{check_requests, check_response};

const REQUEST_LINES: &[&str] = &[
    "GET / HTTP/1.1|",
    "|POST /a?b=%26 HTTP/1.1|",
    "HEAD http://cart/ HTTP/1.1|",
    "PUT /caf\u{e9} HTTP/1.1|",
    "M-SEARCH * HTTP/1.1|",
];

/// Request lines that rule out some framings.
const SPECIAL_REQUEST_LINES: &[&str] = &["POST / HTTP/1.0|", "CONNECT cart:80 HTTP/1.1|", "GET / HTTP/1.1\n"];

const STATUS_LINES: &[&str] = &["HTTP/1.1 200 OK|", "|HTTP/1.1 404|", "HTTP/1.0 200 OK\n", "HTTP/1.1 204 |"];

const VALID_HEADERS: &[&str] = &[
    "Host: cart|",
    "trace_id:|",
    "Connection: close|",
    "Connection: keep-alive, Upgrade|",
    "Keep-Alive: timeout=5|",
    "Upgrade: websocket|",
    "Expect: 100-continue|",
    "Authorization: NTLM x|",
    "WWW-Authenticate: Basic, NTLM|",
];

const AMBIGUOUS_HEADERS: &[&str] = &[
    "Content-Length: 0|",
    "Content-Length: 2|",
    "content-length: 2, 2|",
    "Content-Length : 2|",
    "Transfer-Encoding: chunked|",
    "transfer-encoding: gzip|",
    "Transfer-Encoding: identity|",
    "Transfer-Encoding:| chunked,|",
    "Connection: Content-Length|",
    " folded|",
    "no colon|",
    "A: b\n",
];

const FRAGMENTS: &[&str] = &[
    "",
    "|",
    "\r",
    "\n",
    " ",
    "\t",
    "\0",
    "\x0b",
    ",",
    ";",
    ":",
    "\"",
    "\\",
    "0",
    "1",
    "f",
    "-",
    "fffffffffffffff",
];

fn fragment(options: &'static [&'static str]) -> impl Strategy<Value = Vec<u8>> {
    select(options).prop_map(wire)
}

fn payload() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![vec(any::<u8>(), 1..20), fragment(&["0||", "|", "GET / HTTP/1.1||"])]
}

/// A framing header, the empty line and a body.
fn framed_body() -> impl Strategy<Value = Vec<u8>> {
    let chunk = (payload(), select(&["", " ", ";a", ";a=\"b\\\"\""][..])).prop_map(|(payload, extension)| {
        [wire(&format!("{:x}{extension}|", payload.len())), payload, wire("|")].concat()
    });
    let last_chunk = fragment(&["0||", "00;a||", "0|X-Sum: 1|B:||"]);
    prop_oneof![
        1 => Just(wire("|")),
        1 => payload().prop_map(|payload| [wire(&format!("Content-Length: {}||", payload.len())), payload].concat()),
        2 => (vec(chunk, 0..3), last_chunk)
            .prop_map(|(chunks, last)| [wire("Transfer-Encoding: chunked||"), chunks.concat(), last].concat()),
    ]
}

fn message(
    start_line: impl Strategy<Value = Vec<u8>>,
    header: impl Strategy<Value = Vec<u8>>,
) -> impl Strategy<Value = Vec<u8>> {
    (start_line, vec(header, 0..4), framed_body())
        .prop_map(|(line, headers, body)| [line, headers.concat(), body].concat())
}

/// Replaces up to two short ranges of the input.
fn mutated(bytes: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let replacement = prop_oneof![4 => fragment(FRAGMENTS), 1 => vec(any::<u8>(), 1)];
    (bytes, vec((any::<Index>(), 0..3usize, replacement), 0..3)).prop_map(|(mut bytes, edits)| {
        for (index, len, replacement) in edits {
            let start = index.index(bytes.len());
            bytes.splice(start..bytes.len().min(start + len), replacement);
        }
        bytes
    })
}

fn unusual_requests() -> impl Strategy<Value = Vec<u8>> {
    let line = prop_oneof![3 => fragment(REQUEST_LINES), 1 => fragment(SPECIAL_REQUEST_LINES)];
    let header = prop_oneof![5 => fragment(VALID_HEADERS), 1 => fragment(AMBIGUOUS_HEADERS)];
    vec(mutated(message(line, header)), 1..3).prop_map(|requests| requests.concat())
}

fn unusual_response() -> impl Strategy<Value = Vec<u8>> {
    mutated(message(
        fragment(STATUS_LINES),
        prop_oneof![fragment(VALID_HEADERS), fragment(AMBIGUOUS_HEADERS)],
    ))
}

/// HTTP/2 requests in the format of [`check_translation`].
fn http2_stream() -> impl Strategy<Value = Vec<u8>> {
    const STARTS: &[&str] = &["GET~a~/", "POST~a:1~/b?c", "PUT~~//b~Hhost=a", "OPTIONS~a~*", "HEAD~a~?b"];
    const PARTS: &[&str] = &[
        "~Hcontent-length=0",
        "~Hcontent-length=5",
        "~Hcontent-length=+5",
        "~Htransfer-encoding=chunked",
        "~Hconnection=upgrade",
        "~Hupgrade=h2c",
        "~Hhost=b",
        "~Hcookie=a=1",
        "~Hcookie=",
        "~Hx= y ",
        "~Htrailer=x",
        "~Hexpect=100-continue",
        "~D",
        "~Dhello",
        "~D0||",
        "~DGET /admin HTTP/1.1||",
        "~Tx=y",
        "~Tcontent-length=5",
    ];
    mutated(
        (fragment(STARTS), vec(fragment(PARTS), 0..6))
            .prop_map(|(start, parts)| [start, parts.concat()].concat()),
    )
}

proptest! {
    #[test]
    fn hyper_reads_a_translated_stream_as_one_request(inputs in vec(http2_stream(), 16)) {
        for bytes in inputs {
            check_translation(&bytes);
        }
    }

    #[test]
    fn the_codec_and_hyper_accept_valid_requests(
        requests in vec(message(fragment(REQUEST_LINES), fragment(VALID_HEADERS)), 1..4),
    ) {
        prop_assert_eq!(check_requests(&requests.concat()), requests.len());
    }

    #[test]
    fn unusual_requests_differ_from_hyper_only_as_intended(inputs in vec(unusual_requests(), 8)) {
        for bytes in inputs {
            check_requests(&bytes);
        }
    }

    #[test]
    fn a_rewrite_keeps_the_meaning_of_a_response(inputs in vec(unusual_response(), 4)) {
        for bytes in inputs {
            check_response(&bytes);
        }
    }
}

#[test]
fn the_fuzz_seeds_pass() {
    assert!(check_translation(include_bytes!("../../../../../tests/fuzz/corpus/http2_to_http1/seed")));
    assert_eq!(check_requests(include_bytes!("../../../../../tests/fuzz/corpus/http1_request/seed")), 3);
    check_response(include_bytes!("../../../../../tests/fuzz/corpus/http1_response/seed"));
}
