//! A carrier is a header that takes a value through the HTTP/2 library, which would refuse or drop it under its own name.
//!
//! Invariant: no carrier leaves the process. The names are random, so neither a peer nor a route can set one.

use super::request::can_carry_target;
use crate::hpack::wire::{Indexing, NameReference, Representation, StringLiteral};
use crate::hpack::{FieldKind, FieldName};
use http::header::CONTENT_LENGTH;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Version, response};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

/// The `:path` that the library sees while a carrier has the real one. It is in HPACK's static table.
pub(crate) const PLACEHOLDER_PATH: &str = "/";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Carrier {
    Scheme,
    Authority,
    Path,
    ContentLength,
}

const REQUEST_CARRIERS: [Carrier; 3] = [Carrier::Scheme, Carrier::Authority, Carrier::Path];

impl Carrier {
    pub(crate) fn name(self) -> &'static HeaderName {
        static NAMES: LazyLock<[HeaderName; 4]> = LazyLock::new(|| {
            std::array::from_fn(|number| {
                let name = format!("sealane-{:016x}", RandomState::new().hash_one(number));
                name.parse().expect("letters, digits and a hyphen are a header name")
            })
        });
        &NAMES[self as usize]
    }

    pub(crate) fn get(self, head: &Request<()>) -> Option<&[u8]> {
        head.headers().get(self.name()).map(HeaderValue::as_bytes)
    }
}

pub(crate) fn is_request_carrier(name: &HeaderName) -> bool {
    REQUEST_CARRIERS.iter().any(|carrier| carrier.name() == name)
}

/// The path with the query that a request's application gets.
pub(crate) fn target(head: &Request<()>) -> &[u8] {
    let Some(target) = head.uri().path_and_query() else { return b"" };
    let carried = (target == PLACEHOLDER_PATH).then(|| Carrier::Path.get(head));
    carried.flatten().unwrap_or(target.as_str().as_bytes())
}

/// The path for the library. If it would refuse the target, that goes into a carrier.
pub(crate) fn carry_target(headers: &mut HeaderMap, target: &[u8]) -> Result<PathAndQuery, http::Error> {
    headers.remove(Carrier::Path.name());
    match PathAndQuery::try_from(target) {
        Err(_) if can_carry_target(target) => {
            headers.try_insert(Carrier::Path.name(), target.try_into()?)?;
            Ok(PathAndQuery::from_static(PLACEHOLDER_PATH))
        }
        parsed => Ok(parsed?),
    }
}

/// Makes the library encode a received request so that [`restore_request`] finds its carriers.
pub(crate) fn prepare_request(head: &mut Request<()>) {
    let Some(target) = head.uri().path_and_query() else { return };
    if head.uri().authority().is_none() {
        // The library omits `:authority` only for a request that it takes for HTTP/1. It then sends the scheme `http`.
        *head.version_mut() = Version::HTTP_11;
    } else if target != PLACEHOLDER_PATH {
        return;
    }
    for carrier in REQUEST_CARRIERS {
        if let Some(value) = head.headers_mut().get_mut(carrier.name()) {
            // The library drops the fragment of a valid target, so that rules and applications cannot disagree about it.
            if carrier == Carrier::Path
                && let Some(at) = memchr::memchr(b'#', value.as_bytes())
            {
                *value =
                    HeaderValue::from_bytes(&value.as_bytes()[..at]).expect("a part of a value is valid");
            }
            value.set_sensitive(true);
        }
    }
}

/// The carrier that a representation is, with its value. The library never indexes a sensitive value.
#[inline(always)]
fn as_carrier<'a>(field: &Representation<'a>) -> Option<(Carrier, StringLiteral<'a>)> {
    let Representation::Literal { name: NameReference::Literal(name), value, indexing: Indexing::Never } =
        field
    else {
        return None;
    };
    let name = name.decode()?;
    Some((REQUEST_CARRIERS.into_iter().find(|carrier| carrier.name().as_str().as_bytes() == &*name)?, *value))
}

/// Turns the carriers of a block that the library has encoded back into pseudo-headers; `None` if it has no carrier.
///
/// The fields that change do not touch the dynamic table, so this needs no state.
pub(super) fn restore_request(block: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut carried) = (block, [None; REQUEST_CARRIERS.len()]);
    while let Some(field) = Representation::read(&mut rest) {
        if let Some((carrier, value)) = as_carrier(&field) {
            carried[carrier as usize] = Some(value);
        }
    }
    if carried.iter().all(Option::is_none) {
        return None;
    }
    let ([scheme, authority, path], mut rest, mut restored) = (carried, block, Vec::new());
    while !rest.is_empty() {
        let start = rest;
        let field = Representation::read(&mut rest)?;
        let kind = match field {
            Representation::Indexed(index)
            | Representation::Literal { name: NameReference::Index(index), .. } => {
                FieldKind::of_static(index)
            }
            _ => FieldKind::Other,
        };
        if let (FieldKind::Path, Some(authority)) = (kind, authority) {
            FieldName::new(b":authority").encode(authority, &mut restored);
        }
        match (kind, scheme, path) {
            (FieldKind::Scheme, Some(scheme), _) => FieldName::new(b":scheme").encode(scheme, &mut restored),
            (FieldKind::Path, _, Some(path)) => FieldName::new(b":path").encode(path, &mut restored),
            _ if as_carrier(&field).is_some() => {}
            _ => restored.extend_from_slice(&start[..start.len() - rest.len()]),
        }
    }
    Some(restored)
}

/// Whether a response has no body, whatever its `Content-Length` says.
pub(crate) fn has_no_body(status: StatusCode) -> bool {
    matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
}

/// Gives a response its `Content-Length` back.
pub(crate) fn restore_response(head: &mut response::Parts) {
    if has_no_body(head.status)
        && let Some(length) = head.headers.remove(Carrier::ContentLength.name())
    {
        head.headers.insert(CONTENT_LENGTH, length);
    }
}
