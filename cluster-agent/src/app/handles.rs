//! The handles of all subsystems, and the inputs that combine several of them.

use super::agent::Agent;
use super::gateways::GatewaysHandle;
use super::leader_election::LeaderElectionHandle;
use super::proxies::ProxiesHandle;
use super::proxy_config::ProxyConfigHandle;
use super::roots::RootsHandle;
use super::sinks::SinksHandle;
use super::source::SourceHandle;
use super::uplink::UplinkHandle;
use crate::status::metrics::AgentMetrics;
use crate::status::{StatusReceivers, StatusReporter};
use sealane_agent_sink::kubernetes::policies::PolicyStatusInputs;
use std::sync::Arc;

/// What each subsystem offers the others. The subsystems read each other in cycles, so all handles exist before a task starts.
pub(super) struct Handles {
    pub(super) election: LeaderElectionHandle,
    pub(super) source: SourceHandle,
    pub(super) uplink: UplinkHandle,
    pub(super) config: ProxyConfigHandle,
    pub(super) proxies: ProxiesHandle,
    pub(super) gateways: GatewaysHandle,
    pub(super) roots: RootsHandle,
    pub(super) sinks: SinksHandle,
    pub(super) metrics: Arc<AgentMetrics>,
}

impl Handles {
    /// What `/status`, `/readyz` and `status.json` are built from.
    pub(super) fn status_reporter(&self, agent: &Agent) -> StatusReporter {
        StatusReporter {
            receivers: StatusReceivers {
                catalog_stream: self.uplink.catalog_stream.clone(),
                removal: self.uplink.removal.clone(),
                standing: self.uplink.standing.clone(),
                view_stream: self.uplink.view_stream.clone(),
                on_disk: self.uplink.on_disk.clone(),
                sync_state: self.source.status.sync_state(),
                lease: self.election.lease.clone(),
                proxies: self.proxies.registry.subscribe(),
                outcome: self.sinks.outcome.clone(),
                dns: self.sinks.dns.clone(),
                root: self.roots.rotation.clone(),
                injection: self.proxies.injection.clone(),
            },
            store: agent.store.clone(),
            serving: agent.serving.clone(),
            instance: agent.instance,
            cached_view: self.uplink.cached_view.clone(),
            catalog: self.source.catalog.clone(),
            refused: self.uplink.refused.clone(),
            lanes: self.proxies.lanes.clone(),
            service_errors: self.sinks.service_errors.clone(),
            shutdown_requested: agent.shutdown_requested.clone(),
        }
    }

    /// What the conditions of AccessPolicies depend on.
    pub(super) fn policy_status_inputs(&self) -> PolicyStatusInputs {
        PolicyStatusInputs {
            index: self.source.index.clone(),
            catalog: self.source.catalog.clone(),
            pod_changes: self.source.subscriptions.pod_changes(),
            config: self.config.common.clone(),
            ingress: self.config.ingress.clone(),
            proxies: self.proxies.registry.subscribe(),
            others: self.proxies.of_other_replicas.clone(),
            key_sets: self.config.key_sets.statuses.subscribe(),
            leadership: self.election.leadership.clone(),
        }
    }
}
