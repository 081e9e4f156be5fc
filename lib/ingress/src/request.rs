//! A request with its normalized host name and path.

use crate::path::{self, PathError};
use sealane_route::matches::RouteRequest;
use std::borrow::Cow;
use std::net::Ipv6Addr;

/// The longest DNS name.
const MAX_HOST_BYTES: usize = 253;

/// Why a request gets 400 before any rule sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    /// No rule could check the requests inside a tunnel.
    #[error("a Gateway opens no CONNECT tunnels")]
    Connect,
    /// The host is malformed, or there are several.
    #[error("the request needs one valid Host")]
    Host,
    /// The path cannot be normalized.
    #[error(transparent)]
    Path(#[from] PathError),
}

/// The name in a `Host` or an `:authority`: in lower case, without the port and the final dot. `None` if it is malformed.
#[must_use]
pub fn host_name(authority: &[u8]) -> Option<Cow<'_, str>> {
    let authority = str::from_utf8(authority).ok()?;
    let (host, port) =
        authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, ""));
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &[u8]| {
        !label.is_empty()
            && label.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    let is_valid = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().is_ok(),
        None => host.len() <= MAX_HOST_BYTES && host.as_bytes().split(|byte| *byte == b'.').all(is_label),
    };
    let has_upper_case = host.bytes().any(|byte| byte.is_ascii_uppercase());
    (is_valid && port.bytes().all(|byte| byte.is_ascii_digit()))
        .then(|| if has_upper_case { host.to_ascii_lowercase().into() } else { host.into() })
}

/// A request as access rules and routes see it. One that is already normal needs no allocation.
#[derive(Debug)]
pub struct NormalizedRequest<'a, R> {
    sent: &'a R,
    authority: Option<&'a [u8]>,
    host: Cow<'a, str>,
    changed_target: Option<Vec<u8>>,
    path_length: usize,
}

impl<'a, R: RouteRequest> NormalizedRequest<'a, R> {
    /// Normalizes a request.
    ///
    /// # Errors
    /// Fails for CONNECT, and if the host or the path is ambiguous.
    pub fn new(sent: &'a R, merge_slashes: bool) -> Result<Self, InvalidRequest> {
        if sent.method().eq_ignore_ascii_case(b"CONNECT") {
            return Err(InvalidRequest::Connect);
        }
        let (authority, host) = match sent.header("host") {
            None => (None, Cow::Borrowed("")),
            Some(Cow::Borrowed(authority)) => {
                (Some(authority), host_name(authority).ok_or(InvalidRequest::Host)?)
            }
            // Only several lines are joined into a new value.
            Some(Cow::Owned(_)) => return Err(InvalidRequest::Host),
        };
        let path = path::normalize(sent.path(), merge_slashes)?;
        let changed_target = matches!(path, Cow::Owned(_)).then(|| [&*path, sent.query()].concat());
        Ok(NormalizedRequest { sent, authority, host, changed_target, path_length: path.len() })
    }

    /// The result of [`host_name`]; empty if the client sent none.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The host as the client wrote it, with its port; empty if the client sent none.
    #[must_use]
    pub fn authority(&self) -> &[u8] {
        self.authority.unwrap_or_default()
    }

    /// The path with the query, if it differs from what the client sent.
    #[must_use]
    pub fn changed_target(&self) -> Option<&[u8]> {
        self.changed_target.as_deref()
    }
}

impl<R: RouteRequest> RouteRequest for NormalizedRequest<'_, R> {
    fn method(&self) -> &[u8] {
        self.sent.method()
    }

    fn target(&self) -> &[u8] {
        self.changed_target().unwrap_or_else(|| self.sent.target())
    }

    fn path(&self) -> &[u8] {
        &self.target()[..self.path_length]
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        if name == "host" { self.authority.map(Cow::Borrowed) } else { self.sent.header(name) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_has_one_spelling() {
        for authority in ["a.com", "A.Com", "a.com.", "a.com:", "a.COM.:8443"] {
            assert_eq!(host_name(authority.as_bytes()).as_deref(), Some("a.com"), "{authority}");
        }
        assert_eq!(host_name(b"[::1]:80").as_deref(), Some("[::1]"));
        for authority in [
            "",
            "a.com..",
            ".a.com",
            "b.com@a.com",
            "a.com:80@b.com",
            "a.com,b.com",
            "a.com/",
            "[a]",
            "*.a.com",
        ] {
            assert_eq!(host_name(authority.as_bytes()), None, "{authority}");
        }
    }
}
