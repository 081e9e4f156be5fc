//! The proxy configuration: derives what all proxies share from the catalog and the view, and the status of routes, Gateways
//! and foreign meshes.

mod foreign_meshes;
mod import_addresses;
mod ingress_translation;
mod route_status;
mod shared;
mod token_keys;

pub(super) use import_addresses::AddressSource;

use super::agent::Agent;
use super::handles::Handles;
use crate::token_keys::KeySetChannels;
use crate::token_keys::report::KeyErrorReport;
use foreign_meshes::ForeignMeshController;
use route_status::RouteStatusBuilder;
use sealane_agent_model::foreign::ForeignConfig;
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_agent_model::routing::RouteStatuses;
use sealane_agent_sink::kubernetes::foreign_status::ForeignStatuses;
use shared::{SharedConfigInputs, run_shared_config_builder};
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct ProxyConfig {
    common: watch::Sender<Option<Arc<SharedProxyConfig>>>,
    /// The accepted ForeignMeshes and ForeignServices; `None` until the catalog is known.
    foreign: watch::Sender<Option<Arc<ForeignConfig>>>,
    foreign_statuses: watch::Sender<ForeignStatuses>,
    route_statuses: watch::Sender<Option<RouteStatuses>>,
    ingress: watch::Sender<Option<Arc<IngressState>>>,
    key_sets: KeySetChannels,
    key_errors: watch::Sender<Arc<KeyErrorReport>>,
}

pub(super) struct ProxyConfigHandle {
    /// The configuration that all proxies share; `None` until all its inputs are known.
    pub(super) common: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    pub(super) foreign: watch::Receiver<Option<Arc<ForeignConfig>>>,
    pub(super) foreign_statuses: watch::Receiver<ForeignStatuses>,
    /// The status of routes and TrafficPolicies; `None` until `common` is known.
    pub(super) route_statuses: watch::Receiver<Option<RouteStatuses>>,
    /// The translation of the Gateways; `None` until all their lists are complete, and if the agent runs no Gateways.
    pub(super) ingress: watch::Receiver<Option<Arc<IngressState>>>,
    /// The keys of token issuers, and the proxies' requests to refresh them.
    pub(super) key_sets: KeySetChannels,
    pub(super) key_errors: watch::Receiver<Arc<KeyErrorReport>>,
}

impl ProxyConfig {
    pub(super) fn new() -> (Self, ProxyConfigHandle) {
        let config = ProxyConfig::default();
        let handle = ProxyConfigHandle {
            common: config.common.subscribe(),
            foreign: config.foreign.subscribe(),
            foreign_statuses: config.foreign_statuses.subscribe(),
            route_statuses: config.route_statuses.subscribe(),
            ingress: config.ingress.subscribe(),
            key_sets: config.key_sets.clone(),
            key_errors: config.key_errors.subscribe(),
        };
        (config, handle)
    }

    pub(super) fn start(&self, agent: &Agent, handles: &Handles, addresses: AddressSource) {
        let Agent { tasks, stop, .. } = agent;
        tasks.spawn(ForeignMeshController::new(self, agent, handles).run(stop.clone()));
        let inputs = SharedConfigInputs {
            own: agent.own.clone(),
            roots: handles.roots.published.clone(),
            external_addresses: handles.gateways.external_addresses.clone(),
            cached_view: handles.uplink.cached_view.clone(),
            catalog: handles.source.catalog.clone(),
            verdicts: handles.proxies.verdicts.clone(),
            foreign: self.foreign.subscribe(),
            gateway_ports: handles.sinks.gateway_ports.clone(),
            outcome: handles.sinks.outcome.clone(),
        };
        tasks.spawn(run_shared_config_builder(inputs, addresses, self.common.clone(), stop.clone()));
        tasks.spawn(RouteStatusBuilder::new(self, agent, handles).run(stop.clone()));
    }
}
