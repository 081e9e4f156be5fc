//! An agent's reports on its cluster's foreign meshes.

use crate::kind::Kind;
use crate::name::{ClusterName, ServiceKey};

/// The state of a ForeignMesh, a ForeignService, or an export that admits foreign callers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignReport {
    /// The kind of object.
    pub kind: ForeignKind,
    /// The object's namespace and name.
    pub object: ServiceKey,
    /// The mesh that the object defines, calls or admits; `None` if it names no known one.
    pub mesh: Option<ClusterName>,
    /// Whether the object works.
    pub health: ForeignHealth,
    /// What the object does, or why it does not.
    pub message: String,
}

/// The kinds of objects that concern foreign meshes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForeignKind {
    /// A ForeignMesh.
    Mesh,
    /// A ForeignService.
    Service,
    /// A ServiceExport with foreign callers.
    Export,
}

impl ForeignKind {
    /// The row in the table of kinds.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self {
            Self::Mesh => Kind::ForeignMesh,
            Self::Service => Kind::ForeignService,
            Self::Export => Kind::ServiceExport,
        }
    }

    /// The Kubernetes kind.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.kind().name()
    }
}

/// Whether an object works. The worst sorts greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForeignHealth {
    /// It works.
    Ready,
    /// It works, but will fail or has a side effect.
    Degraded,
    /// Calls fail, because no root of the mesh is trusted.
    Untrusted,
    /// It is invalid or refused, and has no effect.
    NotAccepted,
}

impl ForeignHealth {
    /// The name in API responses, and the reason of a condition.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            ForeignHealth::Ready => "Ready",
            ForeignHealth::Degraded => "Degraded",
            ForeignHealth::Untrusted => "Untrusted",
            ForeignHealth::NotAccepted => "NotAccepted",
        }
    }

    /// Whether calls can succeed.
    #[must_use]
    pub fn is_usable(self) -> bool {
        self <= ForeignHealth::Degraded
    }
}
