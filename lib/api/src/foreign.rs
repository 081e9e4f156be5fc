//! The objects that concern foreign meshes, in API responses.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A ForeignMesh, a ForeignService, or an export that admits foreign callers, as its cluster's agent reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ForeignObject {
    /// The cluster that has the object.
    pub cluster: String,
    /// `ForeignMesh`, `ForeignService` or `ServiceExport`.
    pub kind: String,
    /// The object's namespace and name, as `NAMESPACE/NAME`.
    pub name: String,
    /// The mesh that the object defines, calls or admits; `null` if it names no known one.
    pub mesh: Option<String>,
    /// `Ready`, `Degraded`, `Untrusted` or `NotAccepted`.
    pub state: String,
    /// What the object does, or why it does not.
    pub message: String,
}
