//! The application protocol of a port: the extension point for HTTP. All ports are opaque today, whatever their Service
//! declares.
//!
//! There is no protocol detection: the protocol comes from the Service's declaration, once per config change. Connections
//! are never sniffed, because a server-first protocol would wait forever.

use sealane_core::model::service::Port;

/// An application protocol that the proxy handles specifically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppProtocol {
    /// Opaque TCP: bytes are relayed without inspection.
    Opaque,
}

/// The declared protocol of an import's port.
pub(crate) fn declared(_port: &Port) -> AppProtocol {
    AppProtocol::Opaque
}
