//! The kinds of routes and policies.

use sealane_core::kind::Kind;
use serde::{Deserialize, Serialize};

/// A kind of object. If routes of several kinds name one port, the first kind in this order wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectKind {
    /// A GRPCRoute.
    GrpcRoute,
    /// An HTTPRoute.
    HttpRoute,
    /// A TLSRoute.
    TlsRoute,
    /// A TCPRoute.
    TcpRoute,
    /// A TrafficPolicy.
    TrafficPolicy,
}

impl ObjectKind {
    /// All kinds.
    pub const ALL: [Self; 5] =
        [Self::GrpcRoute, Self::HttpRoute, Self::TlsRoute, Self::TcpRoute, Self::TrafficPolicy];

    /// The kind with this name in the Kubernetes API.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// The row in the table of kinds.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self {
            Self::GrpcRoute => Kind::GrpcRoute,
            Self::HttpRoute => Kind::HttpRoute,
            Self::TlsRoute => Kind::TlsRoute,
            Self::TcpRoute => Kind::TcpRoute,
            Self::TrafficPolicy => Kind::TrafficPolicy,
        }
    }

    /// The value for a row in the table of kinds, if it has one.
    #[must_use]
    pub fn of(kind: Kind) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.kind() == kind)
    }

    /// The kind's name in the Kubernetes API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.kind().name()
    }

    /// Whether routes of this kind match requests, not connections.
    #[must_use]
    pub fn is_http(self) -> bool {
        matches!(self, Self::GrpcRoute | Self::HttpRoute)
    }
}
