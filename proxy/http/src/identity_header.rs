//! The header that tells an application who calls it. Only the proxy may write it.

use http::{HeaderName, HeaderValue};

/// A request header that the proxy owns. Whatever a client sends under its name is removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityHeader {
    /// The header's name.
    pub name: HeaderName,
    /// The caller's identity; `None` if the caller has none.
    pub value: Option<HeaderValue>,
}
