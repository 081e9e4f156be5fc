//! Routes and TrafficPolicies that travel with an export to its importers.
//!
//! The servers store and forward them as text. Each importing agent parses and checks them itself, so a member cluster can
//! send nothing that a tenant of the importer could not write.

use crate::name::ClusterName;
use crate::time::Millis;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most bytes in all objects that travel with one export.
pub const MAX_FEDERATED_BYTES: usize = 256 * 1024;

/// One route or TrafficPolicy in the export's namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FederatedObject {
    /// The kind, such as `HTTPRoute`.
    pub kind: String,
    /// The name.
    pub name: String,
    /// The object's `metadata.generation`.
    pub generation: u64,
    /// The object's `metadata.creationTimestamp`.
    pub created: Millis,
    /// The object's `spec`, as JSON.
    pub spec: Arc<str>,
    /// One line for the history, such as `cart-v1 90, cart-v2 10`.
    pub summary: String,
}

impl FederatedObject {
    /// Whether the object is a TrafficPolicy.
    #[must_use]
    pub fn is_traffic_policy(&self) -> bool {
        self.kind == "TrafficPolicy"
    }

    /// The bytes that count against [`MAX_FEDERATED_BYTES`].
    #[must_use]
    pub fn size(&self) -> usize {
        self.kind.len() + self.name.len() + self.spec.len() + self.summary.len() + 16
    }
}

/// The objects that an importer receives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FederatedRouting {
    /// The cluster that sent them: that of the oldest export.
    pub cluster: ClusterName,
    /// The objects; at least one.
    pub objects: Vec<FederatedObject>,
    /// If a TrafficPolicy travels: how many endpoints of each exporting cluster are not ready. Spill-over needs it.
    pub unready: BTreeMap<ClusterName, u32>,
}
