//! Which of a cluster's proxies are too old for drains or identity grants. Agents before 0.5 send no such report.

use super::summary::ProxyRole;
use crate::name::ClusterName;
use std::collections::BTreeSet;

/// The most names in [`OutdatedProxies::examples`].
pub const MAX_OUTDATED_EXAMPLES: usize = 3;
/// The most clusters in [`CapabilityReport::partial_drains`].
pub const MAX_PARTIAL_DRAINS: usize = 1_000;

/// Something that an administrator can ask for, and that released proxies cannot do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProxyCapability {
    /// Follow every kind of drain.
    Drains,
    /// Refuse identities outside their cluster's identity grant.
    IdentityGrants,
}

/// The connected proxies of one role that lack a capability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutdatedProxies {
    /// What they lack.
    pub missing: ProxyCapability,
    /// Their role.
    pub role: ProxyRole,
    /// Their number.
    pub count: u32,
    /// The names of the first ones.
    pub examples: Vec<String>,
}

/// An agent's report. Its presence shows that the agent itself follows drains, enforces identity grants and reports its policies.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CapabilityReport {
    /// The outdated proxies. A merged report has the entries of every replica.
    pub outdated: Vec<OutdatedProxies>,
    /// The drained clusters that lose only a part of the calls to one of this cluster's imports: a share, or some ports.
    pub partial_drains: BTreeSet<ClusterName>,
}

impl CapabilityReport {
    /// Adds the report of another replica.
    pub fn add(&mut self, other: &CapabilityReport) {
        self.outdated.extend(other.outdated.iter().cloned());
        let room = MAX_PARTIAL_DRAINS.saturating_sub(self.partial_drains.len());
        self.partial_drains.extend(other.partial_drains.iter().take(room).cloned());
    }
}
