//! Starts the reconcilers that write to the API server. Only the leader writes.

use super::{Sinks, legacy_gateway};
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::app::platform::AgentPlatform;
use kube::Client;
use sealane_agent_identity::roots_config_map::run_roots_map_reconciler;
use sealane_agent_k8s::{Kubernetes, RelistSignal};
use sealane_agent_model::desired::ConfirmedExports;
use sealane_agent_sink::kubernetes::foreign_status::run_foreign_status_reconciler;
use sealane_agent_sink::kubernetes::ingress::{
    IngressSinkInputs, LoadBalancerDefaults, WorkloadDefaults, run_ingress_reconciler,
};
use sealane_agent_sink::kubernetes::policies::run_policy_status_reconciler;
use sealane_agent_sink::kubernetes::routes::run_route_status_reconciler;
use sealane_agent_sink::kubernetes::{self, KubernetesSinkInputs};
use sealane_agent_sink::service_cidrs::run_range_discovery;
use sealane_core::name::Namespace;
use std::collections::BTreeSet;
use tokio::sync::watch;

impl Sinks {
    /// Discovers the Service CIDRs, which the import reconciler and the injection webhook need.
    pub(in crate::app) fn start_range_discovery(&self, agent: &Agent, platform: &AgentPlatform) {
        let AgentPlatform::Kubernetes { client, .. } = platform else { return };
        self.ranges.send_replace(agent.args.inject.service_ranges.clone());
        agent.tasks.spawn(run_range_discovery(client.clone(), self.ranges.clone(), agent.stop.clone()));
    }

    pub(super) fn start_import_reconciler(
        &self,
        agent: &Agent,
        handles: &Handles,
        client: Client,
        args: Kubernetes,
        restored: &RelistSignal,
    ) {
        let membership = agent.store.membership();
        let inputs = KubernetesSinkInputs {
            cluster: membership.cluster.clone(),
            federation: membership.federation,
            namespace: args.namespace.to_string(),
            replica: args.replica,
            extra_metadata: agent.args.service_metadata(),
            cached_view: handles.uplink.cached_view.clone(),
            common: handles.config.common.clone(),
            refused: handles.uplink.refused.clone(),
            acknowledged: handles.uplink.acknowledged.clone(),
            confirmed: ConfirmedExports::default(),
            assigned: self.assigned.clone(),
            gateway_ports: self.gateway_ports.clone(),
            listening: handles.gateways.listening.clone(),
            ranges: self.ranges.subscribe(),
            outcome: self.outcome.clone(),
            service_errors: self.service_errors.clone(),
            metrics: handles.metrics.sink.clone(),
            restored: restored.subscribe(),
            proxies_reconnected: handles.proxies.reconnected.clone(),
            removed: false,
        };
        let leadership = handles.election.leadership.clone();
        agent.spawn_writer(kubernetes::run(client, inputs, leadership, agent.stop.clone()));
    }
}

/// Maintains the ConfigMap with the cluster's roots in each of `namespaces`, and deletes the legacy gateway.
pub(in crate::app) fn start_maintenance(
    agent: &Agent,
    handles: &Handles,
    platform: &AgentPlatform,
    namespaces: watch::Receiver<BTreeSet<Namespace>>,
) {
    let AgentPlatform::Kubernetes { client, args, .. } = platform else { return };
    let (leadership, stop) = (&handles.election.leadership, &agent.stop);
    let roots = handles.roots.published.clone();
    agent.spawn_writer(run_roots_map_reconciler(
        client.clone(),
        namespaces,
        roots,
        leadership.clone(),
        stop.clone(),
    ));
    agent.spawn_writer(legacy_gateway::retire(
        client.clone(),
        args.namespace.clone(),
        leadership.clone(),
        stop.clone(),
    ));
}

/// Runs the proxies of Gateways. Does nothing without `--ingress-namespaces`.
pub(super) fn start_ingress_reconciler(agent: &Agent, handles: &Handles, client: &Client) {
    let Some(namespaces) = agent.args.ingress_namespaces.clone() else { return };
    let pods = &agent.args.ingress_pods;
    let Some(pod_spec) = pods.pod_spec(&agent.address_for_pods(), &agent.own.trust_domain) else { return };
    let load_balancer = LoadBalancerDefaults {
        annotations: pods.load_balancer_annotations.iter().cloned().collect(),
        class: pods.load_balancer_class.clone(),
    };
    let placement = pods.placement.clone().unwrap_or_default();
    let defaults =
        WorkloadDefaults { pod_spec, placement, load_balancer_delay: pods.shutdown_delay, load_balancer };
    let inputs = IngressSinkInputs { state: handles.config.ingress.clone(), namespaces, defaults };
    let leadership = handles.election.leadership.clone();
    agent.spawn_writer(run_ingress_reconciler(client.clone(), inputs, leadership, agent.stop.clone()));
}

/// Writes the status of policies, routes and foreign meshes.
pub(super) fn start_status_writers(agent: &Agent, handles: &Handles, client: &Client) {
    let (leadership, stop) = (&handles.election.leadership, &agent.stop);
    let policies = handles.policy_status_inputs();
    agent.spawn_writer(run_policy_status_reconciler(client.clone(), policies, stop.clone()));
    let routes = handles.config.route_statuses.clone();
    agent.spawn_writer(run_route_status_reconciler(client.clone(), routes, leadership.clone(), stop.clone()));
    let foreign = handles.config.foreign_statuses.clone();
    agent.spawn_writer(run_foreign_status_reconciler(
        client.clone(),
        foreign,
        leadership.clone(),
        stop.clone(),
    ));
}
