//! Routes and TrafficPolicies that travel with an export to its importers.
//!
//! The servers store and forward them as text. Each importing agent parses and checks them itself, so a member cluster can
//! send nothing that a tenant of the importer could not write.

use crate::name::{ClusterName, ServiceName};
use crate::time::Millis;
use std::collections::{BTreeMap, BTreeSet};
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
    /// The route's backends of the kind Service that select only pods and ports of the exported service.
    /// A route with any Service backend also lists that service, so an empty set means that its sender or the servers are too old to tell.
    pub parent_subsets: BTreeSet<ServiceName>,
}

impl FederatedObject {
    /// Whether the object is a TrafficPolicy.
    #[must_use]
    pub fn is_traffic_policy(&self) -> bool {
        self.kind == "TrafficPolicy"
    }

    /// Whether both have the same kind and name.
    #[must_use]
    pub fn has_name_of(&self, other: &Self) -> bool {
        self.kind == other.kind && self.name == other.name
    }

    /// Whether both are one object. The other fields differ between clusters that have applied the same file.
    #[must_use]
    pub fn is_copy_of(&self, other: &Self) -> bool {
        self.has_name_of(other) && self.spec == other.spec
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
    /// The first of the senders that may serve the import. Agents before 0.5 know no other sender.
    pub cluster: ClusterName,
    /// The objects; at least one.
    pub objects: Vec<FederatedObject>,
    /// The clusters that send the objects or equal copies: the owner, and then the oldest export first. Empty from older servers.
    pub senders: Vec<RouteSender>,
    /// If a TrafficPolicy travels: how many endpoints of each exporting cluster are not ready. Spill-over needs it.
    pub unready: BTreeMap<ClusterName, u32>,
}

impl FederatedRouting {
    /// The clusters that send the object at `position`, in their order.
    pub fn senders_of(&self, position: usize) -> impl Iterator<Item = &ClusterName> {
        let sends = move |sender: &&RouteSender| sender.objects.iter().any(|at| *at as usize == position);
        let listed = self.senders.iter().filter(sends).map(|sender| &sender.cluster);
        listed.chain(self.senders.is_empty().then_some(&self.cluster))
    }
}

/// A cluster that sends some of the objects that are in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteSender {
    /// The cluster.
    pub cluster: ClusterName,
    /// The positions of its objects in [`FederatedRouting::objects`].
    pub objects: Vec<u32>,
}
