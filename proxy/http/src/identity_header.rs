//! The header that tells an application who calls it. Only the proxy may write it.

use crate::codec::matches_name;
use http::{HeaderMap, HeaderName, HeaderValue};

/// A request header that the proxy owns. Headers and trailers that a client sends under its name are removed, in any case
/// and with any punctuation for `-`.
///
/// The proxy cannot see requests inside a tunnel. So it also removes offers to upgrade to HTTP/2 or TLS, and denies CONNECT
/// in HTTP/1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityHeader {
    /// The header's name. It must have no meaning in HTTP itself, unlike `Host` or `Content-Length`.
    pub name: HeaderName,
    /// The caller's identity; `None` if the caller has none.
    pub value: Option<HeaderValue>,
}

impl IdentityHeader {
    /// Removes the header from HTTP/2 headers or trailers.
    pub(crate) fn remove_from(&self, headers: &mut HeaderMap) {
        remove_forged(headers, std::slice::from_ref(&self.name));
    }

    /// Replaces what the client sent in HTTP/2 headers with the proxy's value.
    pub(crate) fn replace_in(&self, headers: &mut HeaderMap) {
        self.remove_from(headers);
        if let Some(value) = &self.value {
            // This fails only for tens of thousands of headers. The application then sees a caller without identity.
            let _ = headers.try_insert(&self.name, value.clone());
        }
    }
}

/// Removes the HTTP/2 headers or trailers that some server reads as one of `names`.
pub(crate) fn remove_forged(headers: &mut HeaderMap, names: &[HeaderName]) {
    for owned in names {
        let forged: Vec<_> =
            headers.keys().filter(|name| matches_name(name.as_ref(), owned.as_ref())).cloned().collect();
        for name in forged {
            headers.remove(name);
        }
    }
}
