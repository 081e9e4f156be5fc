//! The check of the fuzz target `http2_to_http1`: hyper reads a translated stream as exactly the request that it was.

use super::hyper_server::read_request_with_head;
use crate::codec::translate::{BodyEncoder, encode_request};
use crate::limits::Limits;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};

/// Larger inputs can exceed the limits of hyper.
const MAX_INPUT_BYTES: usize = 4096;
const MAX_PARTS: usize = 64;

/// A stream, with any values that the types of the HTTP/2 library can hold.
struct Stream<'a> {
    head: Request<()>,
    data: Vec<&'a [u8]>,
    trailers: HeaderMap,
}

/// The input is `METHOD~AUTHORITY~PATH`, and then any of `~Hname=value`, `~Ddata` and `~Tname=value`.
fn parse_stream(input: &[u8]) -> Option<Stream<'_>> {
    let mut parts = input[..input.len().min(MAX_INPUT_BYTES)].split(|byte| *byte == b'~').take(MAX_PARTS);
    let (method, authority, path) = (parts.next()?, parts.next()?, parts.next()?);
    let uri = Uri::builder().path_and_query(path);
    let uri = if authority.is_empty() { uri } else { uri.scheme("https").authority(authority) };
    let head = Request::builder().method(method).uri(uri.build().ok()?).body(()).ok()?;
    let mut stream = Stream { head, data: Vec::new(), trailers: HeaderMap::new() };
    for (kind, rest) in parts.filter_map(<[u8]>::split_first) {
        let map = match kind {
            b'H' => stream.head.headers_mut(),
            b'T' => &mut stream.trailers,
            _ => {
                stream.data.push(rest);
                continue;
            }
        };
        let mut field = rest.splitn(2, |byte| *byte == b'=');
        map.append(
            HeaderName::from_lowercase(field.next()?).ok()?,
            HeaderValue::from_bytes(field.next()?).ok()?,
        );
    }
    Some(stream)
}

/// Panics if hyper reads another request than the stream had, or finds bytes after it. Returns whether the stream is accepted.
pub(crate) fn check_translation(input: &[u8]) -> bool {
    let Some(Stream { head, data, trailers }) = parse_stream(input) else { return false };
    let is_end_of_stream = data.is_empty() && trailers.is_empty();
    let Ok(request) = encode_request(&head, is_end_of_stream, None, &Limits::DEFAULT) else { return false };
    let (mut bytes, mut encoder) = (request.bytes, BodyEncoder::new(request.head.body));
    let is_accepted = data.iter().all(|data| encoder.data(data, &mut bytes).is_ok())
        && encoder.end(Some(&trailers), &mut bytes).is_ok();
    let Some((read, read_head)) = read_request_with_head(&bytes) else {
        assert!(!is_accepted, "hyper rejects {}", bytes.escape_ascii());
        return false;
    };
    assert_eq!(read.end, bytes.len(), "bytes follow the request");
    assert!(if is_accepted {
        read.payload == data.concat()
    } else {
        data.concat().starts_with(&read.payload)
    });
    assert_eq!(read_head.method, head.method());
    assert_eq!((read_head.uri.path(), read_head.uri.query()), (head.uri().path(), head.uri().query()));
    check_headers(&head, &read_head.headers);
    assert_eq!(super::read_request(&bytes), Ok(Some(read)));
    is_accepted
}

fn check_headers(sent: &Request<()>, read: &HeaderMap) {
    let count = |name| read.get_all(name).iter().count();
    assert_eq!((count("host"), count("connection"), count("upgrade")), (1, 0, 0));
    assert!(count("content-length") + count("transfer-encoding") <= 1);
    for (name, value) in read {
        let sent_values: Vec<_> = sent.headers().get_all(name).iter().map(HeaderValue::as_bytes).collect();
        match (name.as_str(), sent.uri().authority()) {
            ("content-length" | "transfer-encoding", _) => {}
            ("host", Some(authority)) => assert_eq!(value, authority.as_str()),
            ("cookie", _) => assert_eq!(value.as_bytes(), sent_values.join(&b"; "[..]).trim_ascii()),
            _ => {
                assert!(sent_values.iter().any(|sent| sent.trim_ascii() == value.as_bytes()), "{name} is new")
            }
        }
    }
}
