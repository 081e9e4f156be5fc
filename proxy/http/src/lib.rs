//! HTTP for the proxy: protocol detection, HTTP/1 and HTTP/2.

pub mod codec;
pub mod detect;
