//! The source: reads the cluster's objects into the index, and derives the catalog from them.

mod announced_pods;
mod catalog_builder;
mod config_history;
mod node_outage;

use super::agent::Agent;
use super::platform::AgentPlatform;
use crate::health::gateways::PodInfoPublisher;
use crate::proxy_api::local_calls::SubscriptionRegistry;
use catalog_builder::{SourcePublishers, run_catalog_builder};
use sealane_agent_identity::state_dir::StateError;
use sealane_agent_inject::RootNamespaces;
use sealane_agent_model::catalog::LocalCatalog;
use sealane_agent_model::index::{ClusterIndex, IngressVersions};
use sealane_agent_source::{EVENT_QUEUE_CAPACITY, SourceStatusPublisher};
use std::sync::{Arc, RwLock};
use tokio::sync::{mpsc, watch};

pub(super) struct Source {
    index: Arc<RwLock<ClusterIndex>>,
    catalog: watch::Sender<Option<Arc<LocalCatalog>>>,
    publishers: SourcePublishers,
}

pub(super) struct SourceHandle {
    pub(super) index: Arc<RwLock<ClusterIndex>>,
    /// `None` until the initial sync.
    pub(super) catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    /// Signals the changes of the index that concern Gateways.
    pub(super) ingress_versions: watch::Receiver<IngressVersions>,
    /// The sync state and the invalid objects. The route status adds invalid routes.
    pub(super) status: SourceStatusPublisher,
    /// Pod and node information for the gateways and their probes.
    pub(super) cluster_watches: PodInfoPublisher,
    /// The addresses that meshed sidecars subscribe to.
    pub(super) subscriptions: SubscriptionRegistry,
    /// The namespaces that need a ConfigMap with the cluster's roots.
    pub(super) root_namespaces: RootNamespaces,
}

impl Source {
    pub(super) fn new(agent: &Agent, platform: &AgentPlatform) -> (Self, SourceHandle) {
        let mut index = platform
            .pod()
            .map_or_else(ClusterIndex::default, |pod| ClusterIndex::with_system_namespace(pod.namespace));
        if !agent.own.on_kubernetes {
            announced_pods::restore(&mut index, &agent.state.announced_pods());
        }
        let mut publishers = SourcePublishers::default();
        publishers.cluster_watches.system_workloads = platform.system_workloads();
        publishers.root_namespaces.is_injecting = agent.args.inject.inject_listen.is_some();
        let (index, catalog) = (Arc::new(RwLock::new(index)), watch::Sender::default());
        let handle = SourceHandle {
            index: index.clone(),
            catalog: catalog.subscribe(),
            ingress_versions: publishers.ingress.subscribe(),
            status: publishers.findings.clone(),
            cluster_watches: publishers.cluster_watches.clone(),
            subscriptions: publishers.subscriptions.clone(),
            root_namespaces: publishers.root_namespaces.clone(),
        };
        (Source { index, catalog, publishers }, handle)
    }

    pub(super) fn start(&self, agent: &Agent, platform: &AgentPlatform) -> Result<(), StateError> {
        let Agent { tasks, stop, state, .. } = agent;
        if !agent.own.on_kubernetes {
            let (path, changes) = (state.announced_pods(), self.publishers.subscriptions.announcements());
            tasks.spawn(announced_pods::persist(self.index.clone(), path, changes, stop.clone()));
        }
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let ingress = platform.ingress_options(agent.args.ingress_namespaces.clone());
        platform.spawn_source(tasks, state, ingress, sender)?;
        tasks.spawn(run_catalog_builder(
            events,
            (self.index.clone(), platform.pod()),
            agent.own.clone(),
            self.catalog.clone(),
            self.publishers.clone(),
            stop.clone(),
        ));
        Ok(())
    }
}
