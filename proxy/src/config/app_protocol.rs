//! The application protocol of a port, as its own Service declares it.
//!
//! An undeclared port is opaque at once, without protocol detection, because a server-first protocol would wait forever.

use sealane_core::model::service::Port;

/// An application protocol that the proxy handles specifically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppProtocol {
    /// Opaque TCP: bytes are relayed without inspection.
    Opaque,
    /// Opaque TCP, on a port without a declared protocol. HTTP on it is reported.
    Undeclared,
    /// HTTP/1 or HTTP/2, as the client's first bytes show. Each request is balanced.
    Http,
}

/// The declared protocol of a port: by its `appProtocol`, or else by its name.
pub(crate) fn declared(port: &Port) -> AppProtocol {
    if port.is_http() {
        AppProtocol::Http
    } else if port.app_protocol.is_none() {
        AppProtocol::Undeclared
    } else {
        AppProtocol::Opaque
    }
}

/// What the clients of a port are expected to speak. A test request imitates them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestProtocol {
    Http1,
    Http2,
    Grpc,
}

impl RequestProtocol {
    pub(crate) fn of(port: &Port) -> Self {
        let name = port.name.as_str();
        match port.app_protocol.as_deref() {
            Some(declared) if declared.eq_ignore_ascii_case("grpc") => RequestProtocol::Grpc,
            None if name.starts_with("grpc-web") => RequestProtocol::Http1,
            _ if !port.is_http2() => RequestProtocol::Http1,
            _ if name.starts_with("grpc") => RequestProtocol::Grpc,
            _ => RequestProtocol::Http2,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::model::service::Protocol;
    use sealane_core::name::PortName;

    #[test]
    fn app_protocol_decides_before_the_port_name() {
        let is_http = |name: &str, app_protocol: Option<&str>| {
            let (name, app_protocol) = (PortName::parse(name).unwrap(), app_protocol.map(str::to_owned));
            declared(&Port { name, protocol: Protocol::Tcp, port: 80, app_protocol }) == AppProtocol::Http
        };
        for name in ["http", "http-metrics", "http2", "grpc", "grpc-web"] {
            assert!(is_http(name, None) && !is_http(name, Some("tcp")), "{name}");
        }
        for name in ["", "https", "httpd", "web", "tcp-http"] {
            assert!(!is_http(name, None) && is_http(name, Some("kubernetes.io/h2c")), "{name}");
        }
        assert!(is_http("", Some("HTTP")) && !is_http("http", Some("kubernetes.io/wss")));
    }
}
