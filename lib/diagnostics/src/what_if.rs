//! What-if simulation: where callers would go if some facts were different.
//!
//! Invariant: assumptions are applied as commands through `apply`, and the results come from the same computation as the
//! views. So the answer matches what would happen, including the servers' refusals. Nothing is ever committed.

mod compare;
mod facts;
mod ownership;
#[cfg(test)]
mod tests;

pub use compare::{TrafficShift, UnprotectedExporters, WhatIfDiff, compare};
pub use facts::{AddressSelector, WhatIfAssumption};
pub use ownership::{MAX_TRANSFERRED_SERVICES, OnlyCopy, TransferError, TransferPlan};

use sealane_core::apply::events::StateEvents;
use sealane_core::command::{Action, CatalogChange, Command};
use sealane_core::compute::{ViewComputation, liveness};
use sealane_core::identity::{ClusterId, Principal};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::reply::{CatalogError, Reply};
use sealane_core::state::{Cluster, LaneVerdict, Lease, State};
use sealane_core::view::Standing;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Why an assumption cannot be applied, with the valid alternatives.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WhatIfError {
    /// The named cluster does not exist.
    #[error("there is no cluster {0}; `sealane clusters` lists all clusters")]
    NoCluster(ClusterName),
    /// The cluster's agent has never connected, so the cluster has no catalog yet.
    #[error("the agent of cluster {0} has never connected, so nothing depends on that cluster yet")]
    NeverConnected(ClusterName),
    /// A cluster does not export a service.
    #[error("cluster {cluster} does not export {service}; `sealane services` lists the exporters")]
    NotExported {
        /// The cluster that the what-if assumption is about.
        cluster: ClusterName,
        /// The service that the cluster does not export.
        service: ServiceKey,
    },
    /// A cluster has no such gateway or endpoint.
    #[error("cluster {cluster} has no {what} at {address}; known addresses: {known}")]
    UnknownAddress {
        /// The cluster that the what-if assumption is about.
        cluster: ClusterName,
        /// What was not found at the address: `gateway` or `endpoint`.
        what: &'static str,
        /// The gateway or endpoint address that the what-if assumption names.
        address: String,
        /// The gateway or endpoint addresses that the cluster does have.
        known: String,
    },
    /// The federation servers would refuse the catalog change that the what-if assumption implies.
    #[error("the servers would refuse this change for cluster {cluster}: {why}")]
    Refused {
        /// The cluster whose change would be refused.
        cluster: ClusterName,
        /// Why the servers would refuse the change.
        why: String,
    },
}

/// A copy of the state with assumptions applied.
#[derive(Debug, Clone)]
pub struct WhatIfState {
    state: State,
    events: StateEvents,
    down: BTreeSet<ClusterId>,
    /// The clusters that are withdrawn in the real state. They stay withdrawn even if the clusters that report them as down
    /// are assumed to be down too.
    withdrawn: BTreeMap<ClusterId, Standing>,
}

impl WhatIfState {
    /// Starts a what-if simulation from a copy of the real state.
    #[must_use]
    pub fn new(state: &State) -> Self {
        let standings =
            state.clusters.values().map(|cluster| (cluster.id, liveness::standing(state, cluster.id)));
        let withdrawn = standings.filter(|(_, standing)| *standing == Standing::Withdrawn).collect();
        WhatIfState { state: state.clone(), events: StateEvents::default(), down: BTreeSet::new(), withdrawn }
    }

    /// A view computation over the simulated state.
    fn computation(&self) -> ViewComputation<'_> {
        ViewComputation::with_standings(&self.state, self.withdrawn.clone())
    }

    /// The simulated state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies one more assumption about a cluster.
    ///
    /// # Errors
    /// Fails if the assumption names something that does not exist, or the servers would refuse it.
    pub fn assume(&mut self, cluster: &ClusterName, fact: &WhatIfAssumption) -> Result<(), WhatIfError> {
        let member = self.member(cluster)?;
        for change in facts::changes(&self.state, &member, fact)? {
            self.write(cluster, vec![change])?;
        }
        Ok(())
    }

    /// Assumes that clusters are down: their agents are silent, and no other cluster reaches them.
    ///
    /// # Errors
    /// Fails if a cluster does not exist.
    pub fn take_down(&mut self, clusters: &BTreeSet<ClusterName>) -> Result<(), WhatIfError> {
        if clusters.is_empty() {
            return Ok(());
        }
        for name in clusters {
            let member = self.member(name)?;
            self.down.insert(member.id);
            if let Some(session) = &member.session {
                self.run(name, None, Action::Lapse { cluster: member.id, session: session.id })?;
            }
        }
        let is_witness = |cluster: &&Arc<Cluster>| {
            matches!(cluster.lease, Lease::Live { .. }) && !self.down.contains(&cluster.id)
        };
        let witnesses = self.state.clusters.values().filter(is_witness).map(|cluster| cluster.name.clone());
        let witnesses: Vec<ClusterName> = witnesses.collect();
        let lanes: Vec<_> = clusters.iter().map(|name| (name.clone(), LaneVerdict::Down, None)).collect();
        for witness in &witnesses {
            let mut reports = self.lanes_to_repeat(witness);
            reports.retain(|(name, ..)| !clusters.contains(name));
            reports.extend(lanes.iter().cloned());
            self.write(witness, vec![CatalogChange::PutLanes { lanes: reports }])?;
        }
        Ok(())
    }

    /// The cluster's existing lane verdicts (health check results for other clusters) that a simulated write must include.
    /// The first verdicts of a session replace all earlier ones, so omitted ones would be lost.
    fn lanes_to_repeat(&self, cluster: &ClusterName) -> Vec<(ClusterName, LaneVerdict, Option<u32>)> {
        let is_first =
            |cluster: &&Arc<Cluster>| cluster.session.as_ref().is_some_and(|session| !session.synced);
        let lanes = self.state.cluster_named(cluster).filter(is_first).into_iter().flat_map(|c| &c.lanes);
        let named = lanes.filter_map(|(target, lane)| {
            Some((self.state.clusters.get(target)?.name.clone(), lane.verdict, lane.rtt_us))
        });
        named.collect()
    }

    fn member(&self, name: &ClusterName) -> Result<Arc<Cluster>, WhatIfError> {
        self.state.cluster_named(name).cloned().ok_or_else(|| WhatIfError::NoCluster(name.clone()))
    }

    /// Applies a catalog write to the simulated state, as if the cluster's agent had sent it.
    fn write(&mut self, name: &ClusterName, changes: Vec<CatalogChange>) -> Result<(), WhatIfError> {
        let member = self.member(name)?;
        let session = member.session.as_ref().ok_or_else(|| WhatIfError::NeverConnected(name.clone()))?;
        let (session, sequence) = (session.id, session.sequence + 1);
        let action = Action::Catalog { cluster: member.id, session, sequence, changes };
        let refused = |why: String| WhatIfError::Refused { cluster: name.clone(), why };
        match self.run(name, Some(Principal::Agent(name.clone())), action)? {
            Reply::Catalog(Ok(result)) => match result.refused.into_iter().next() {
                Some((_, refusal)) => Err(refused(refusal.message)),
                None => Ok(()),
            },
            Reply::Catalog(Err(CatalogError::NotMember)) => Err(WhatIfError::NoCluster(name.clone())),
            Reply::Catalog(Err(error)) => Err(refused(error.to_string())),
            Reply::Refused(refusal) => Err(refused(refusal.message)),
            _ => Ok(()),
        }
    }

    fn run(
        &mut self,
        name: &ClusterName,
        principal: Option<Principal>,
        action: Action,
    ) -> Result<Reply, WhatIfError> {
        let command = Command { min_version: action.version(), at: self.state.meta.now, principal, action };
        let applied = self.state.apply(self.state.meta.revision.index + 1, &command);
        let applied =
            applied.map_err(|why| WhatIfError::Refused { cluster: name.clone(), why: why.to_string() })?;
        self.events.merge(applied.events);
        Ok(applied.reply)
    }
}
