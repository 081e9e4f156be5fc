//! Builds the configuration of a meshed pod: its own ports, and local Services and pods.

use super::local_name::ServiceUse;
use super::routing::RoutingBuilder;
use super::upstreams::PoolPeer;
use super::{SnapshotBuilder, TargetItem};
use crate::authz::CallerFilter;
use crate::config::app_protocol::{self, AppProtocol};
use crate::config::items::local::{
    LocalEndpointItem, LocalItem, LocalPodItem, LocalServiceItem, MeshItem, MeshedPeer, RoutingItem,
};
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::local::{
    AuthorizerService, LocalDestination, LocalPod, LocalService, MeshConfig, pod_endpoint_id,
};
use crate::config::snapshot::{
    DialConfig, ENDPOINT_SHARE, InboundConfig, OutboundPort, UndialableReason, UpstreamChoice, UpstreamRoute,
};
use crate::tls;
use crate::tls::server::{CallerVerifier, MultiplexMode};
use imbl::OrdMap;
use sealane_balance::hash::stable_hash;
use sealane_core::diagnostics::data_path::LocalityDistance;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use sealane_core::model::service::{FailoverPriority, SessionAffinity, Tier};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::sni::ServerName;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The Service port that a local upstream choice belongs to.
#[derive(Clone, Copy)]
pub(super) struct ServicePort<'a> {
    pub(super) cluster: &'a ClusterName,
    pub(super) service: &'a ServiceKey,
    pub(super) port: u16,
}

impl SnapshotBuilder {
    /// Builds the inbound configuration for local calls, which admits only the proxy's own cluster.
    pub(super) fn mesh_config(&mut self, item: &MeshItem) -> MeshConfig {
        let cluster = self.upstreams.cluster.clone();
        let importers: BTreeSet<ClusterName> = cluster.iter().cloned().collect();
        let admits = CallerFilter::Importers(importers.clone());
        let verifier = CallerVerifier::new(Arc::clone(&self.domains), admits);
        let multiplex_mode = MultiplexMode::Sessions;
        let tls = tls::server::config_with_policy(&self.upstreams.identity, verifier.clone(), multiplex_mode);
        let inbound = |service, ports| {
            let (importers, verifier, tls) = (importers.clone(), Arc::clone(&verifier), Arc::clone(&tls));
            Arc::new(InboundConfig {
                service,
                is_local: true,
                is_headless: false,
                missing_policy: None,
                importers,
                ports,
                verifier,
                tls,
                multiplex_mode,
                foreign: None,
                endpoint_lists: Default::default(),
            })
        };
        let mut ports = BTreeMap::new();
        for (&app_port, service) in &item.ports {
            let backend = |&address| {
                let (endpoint, access) = (pod_endpoint_id()?, item.access.clone());
                let rate_limit = item.rate_limits.get(&app_port).cloned();
                let target = TargetItem {
                    endpoint,
                    address,
                    app_port,
                    inbound_port: None,
                    ready: true,
                    pod: None,
                    access,
                    rate_limit,
                    exit: None,
                };
                Some(self.backend(
                    cluster.as_ref(),
                    service,
                    app_port,
                    &target,
                    Arc::clone(&self.access.own_pod),
                ))
            };
            let backends = item.addresses.iter().filter_map(backend).collect();
            ports.insert(app_port, inbound(Some(service.clone()), BTreeMap::from([(app_port, backends)])));
        }
        MeshConfig {
            addresses: item.addresses.clone(),
            access: Arc::clone(&self.access.own_pod),
            lookup_ranges: item.error.is_none().then(|| item.lookup_ranges.clone()),
            port_mapping_ranges: item.port_mapping_ranges.clone(),
            import_ranges: item.import_ranges.clone(),
            refuse_unknown: item.refuse_unknown,
            ports,
            unlisted: inbound(None, BTreeMap::new()),
        }
    }

    /// Builds the outbound configuration of a local address.
    pub(super) fn local_destination(&mut self, address: IpAddr, item: &LocalItem) -> LocalDestination {
        let Some(cluster) = self.upstreams.cluster.clone() else { return LocalDestination::Invalid };
        let previous = self.local.get(&address).cloned();
        match item {
            LocalItem::Service(item) => LocalDestination::Service(self.local_service(
                &cluster,
                address,
                item,
                ServiceUse::Dialled(address),
            )),
            LocalItem::Pod(item) => LocalDestination::Pod(Box::new(self.local_pod(cluster, address, item))),
            LocalItem::PortMappings(ports) => LocalDestination::PortMappings(ports.clone()),
            LocalItem::Unmeshed { in_cluster } => match previous.as_deref() {
                Some(LocalDestination::Service(last)) => {
                    LocalDestination::DeletedService { last: last.clone(), deleted_at: Instant::now() }
                }
                Some(LocalDestination::DeletedService { last, deleted_at }) => {
                    LocalDestination::DeletedService { last: last.clone(), deleted_at: *deleted_at }
                }
                _ => LocalDestination::Unmeshed { in_cluster: *in_cluster },
            },
            LocalItem::UnmeshedPod(name) => {
                let ports = match previous.as_deref() {
                    Some(LocalDestination::Pod(pod)) if pod.name == *name => {
                        let ports =
                            pod.ports.iter().chain(&pod.excluded_ports).map(|(number, (service, port))| {
                                let of = ServicePort { cluster: &cluster, service, port: *number };
                                self.pod_port(of, address, port.protocol, None)
                            });
                        ports.collect()
                    }
                    Some(LocalDestination::FormerlyMeshedPod { name: last, ports }) if last == name => {
                        ports.clone()
                    }
                    _ => return LocalDestination::Unmeshed { in_cluster: true },
                };
                LocalDestination::FormerlyMeshedPod { name: name.clone(), ports }
            }
            LocalItem::Invalid => LocalDestination::Invalid,
        }
    }

    /// Builds the local backends of a service's routes. `previous` are the service's ports before the change.
    pub(super) fn routing<'a>(
        &mut self,
        item: &'a RoutingItem,
        previous: Option<&BTreeMap<u16, Arc<OutboundPort>>>,
    ) -> RoutingBuilder<'a> {
        let mut backends = Vec::new();
        for (address, backend) in &item.backends {
            if let Some(cluster) = self.upstreams.cluster.clone() {
                backends
                    .push((*address, self.local_service(&cluster, *address, backend, ServiceUse::Backend)));
            }
        }
        RoutingBuilder::new(item, backends, previous)
    }

    fn local_service(
        &mut self,
        cluster: &ClusterName,
        address: IpAddr,
        item: &LocalServiceItem,
        used_as: ServiceUse,
    ) -> LocalService {
        let endpoints = || item.ports.iter().flat_map(|(_, endpoints)| endpoints);
        let previous = self.local.get(&address).cloned();
        let previous = match previous.as_deref() {
            Some(LocalDestination::Service(previous)) if previous.service == item.service => Some(previous),
            _ => None,
        };
        let was_meshed = previous.is_some_and(|previous| previous.is_meshed);
        self.local_names.record(item);
        let import = self.merged_import(cluster, item);
        let routing =
            import.as_ref().map_or_else(|| item.routing.clone(), |import| import.routing(item, used_as));
        let routing = routing.as_ref().map(|item| self.routing(item, previous.map(|p| &p.ports)));
        let is_meshed = endpoints().any(|endpoint| endpoint.meshed.is_some())
            || was_meshed && endpoints().next().is_none();
        let (mut ports, mut ports_without_agent) = (BTreeMap::new(), BTreeMap::new());
        for (port, endpoints) in &item.ports {
            let of = ServicePort { cluster, service: &item.service, port: port.port };
            let choices = self.endpoint_choices(of, endpoints);
            let cluster_ip = SocketAddr::new(address, port.port);
            let health = self.upstreams.port_health(OutboundDestination::Local(cluster_ip));
            let affinity = (item.affinity == SessionAffinity::ClientIp)
                .then(|| Box::new(self.client_affinity.of_port(cluster_ip, item.affinity_timeout_s)));
            let import_port =
                import.as_ref().and_then(|import| import.port(&self.upstreams, port.port, endpoints));
            let outbound = |choices| {
                let mut outbound = OutboundPort::new(app_protocol::declared(port), choices);
                outbound.health = Arc::clone(&health);
                outbound.client_affinity.clone_from(&affinity);
                routing.iter().for_each(|routing| routing.apply(port, &mut outbound));
                import_port.iter().for_each(|import| import.merge_into(&mut outbound));
                Arc::new(outbound)
            };
            // Through the cluster IP, kube-proxy could pick a refused endpoint.
            if !is_meshed
                && !choices.iter().any(|choice| matches!(choice.dial, Err(UndialableReason::EgressDenied)))
            {
                let (via, dial) =
                    (UpstreamRoute::ClusterIp(cluster_ip), Ok(self.plaintext_dial(of, cluster_ip, None)));
                let last =
                    self.local_choice(of, FailoverPriority::Last, (via, dial), 0, LocalityDistance::Unknown);
                let choices = choices.iter().cloned().chain([last]).collect();
                ports_without_agent.insert(port.port, outbound(choices));
            }
            let built = outbound(choices);
            if built.is_merged {
                self.upstreams.advised_ports.register(&item.service, port.port, &built);
            }
            ports.insert(port.port, built);
        }
        let has_outside_endpoints = endpoints().any(|endpoint| endpoint.is_outside);
        let service = item.service.clone();
        let affinity = import.map_or(item.affinity, |import| import.affinity(item));
        LocalService { service, ports, ports_without_agent, affinity, is_meshed, has_outside_endpoints }
    }

    /// Builds the local Services that policies name as authorizers.
    pub(super) fn authorizer_services(&mut self) -> OrdMap<ServiceKey, Arc<AuthorizerService>> {
        let mut services = OrdMap::new();
        let Some(cluster) = self.upstreams.cluster.clone() else { return services };
        for item in self.authorizer_items.clone() {
            let mut ports = BTreeMap::new();
            for (port, endpoints) in &item.ports {
                let of = ServicePort { cluster: &cluster, service: &item.service, port: port.port };
                let mut outbound = OutboundPort::new(AppProtocol::Http, self.endpoint_choices(of, endpoints));
                outbound.health = self
                    .upstreams
                    .port_health(OutboundDestination::Authorizer(item.service.clone(), port.port));
                ports.insert(port.port, Arc::new(outbound));
            }
            services.insert(item.service, Arc::new(AuthorizerService { ports, affinity: item.affinity }));
        }
        services
    }

    /// Builds the choices for the endpoints of a Service port, ordered by priority.
    pub(super) fn endpoint_choices(
        &mut self,
        of: ServicePort<'_>,
        endpoints: &[LocalEndpointItem],
    ) -> Vec<Arc<UpstreamChoice>> {
        let mut choices: Vec<_> =
            endpoints.iter().map(|endpoint| self.endpoint_choice(of, endpoint)).collect();
        choices.sort_by_key(|choice| choice.priority);
        choices
    }

    fn local_pod(&mut self, cluster: ClusterName, address: IpAddr, item: &LocalPodItem) -> LocalPod {
        let meshed = &item.meshed;
        let all = item.ports.iter().map(|(port, service)| {
            let of = ServicePort { cluster: &cluster, service, port: port.port };
            self.pod_port(of, address, app_protocol::declared(port), Some(meshed))
        });
        let (ports, excluded_ports) = all.partition(|(port, _)| meshed.serves(*port));
        LocalPod {
            name: item.name.clone(),
            ports,
            excluded_ports,
            direct_ports: meshed.direct_ports.iter().copied().chain([meshed.inbound_port]).collect(),
            sidecar: self.sidecar_dial(&cluster, SocketAddr::new(address, meshed.inbound_port), meshed),
            unlisted: Mutex::default(),
            cluster,
        }
    }

    /// Builds one entry of [`PodPorts`](crate::config::snapshot::local::PodPorts).
    pub(super) fn pod_port(
        &mut self,
        of: ServicePort<'_>,
        address: IpAddr,
        protocol: AppProtocol,
        meshed: Option<&MeshedPeer>,
    ) -> (u16, (ServiceKey, Arc<OutboundPort>)) {
        let application = SocketAddr::new(address, of.port);
        let endpoint = LocalEndpointItem { meshed: meshed.cloned(), ..LocalEndpointItem::at(application) };
        let choice = self.endpoint_choice(of, &endpoint);
        (of.port, (of.service.clone(), Arc::new(OutboundPort::new(protocol, vec![choice]))))
    }

    /// Builds the choice for one endpoint: mTLS if its sidecar serves the port, and plaintext otherwise.
    fn endpoint_choice(&mut self, of: ServicePort<'_>, endpoint: &LocalEndpointItem) -> Arc<UpstreamChoice> {
        let LocalEndpointItem { application, pod_hash, .. } = *endpoint;
        let priority = if endpoint.fallback { FailoverPriority::Next } else { FailoverPriority::First };
        // Only a meshed pod has EgressPolicies, and reports outside hosts.
        let is_outside_endpoint = endpoint.is_outside && self.mesh_item.is_some();
        let route = match endpoint.meshed.as_ref().filter(|meshed| meshed.serves(application.port())) {
            Some(meshed) => {
                (UpstreamRoute::Pod(application), self.sidecar_dial(of.cluster, application, meshed))
            }
            None if is_outside_endpoint && self.egress.decide_endpoint(application).refusal().is_some() => {
                (UpstreamRoute::Plaintext(application), Err(UndialableReason::EgressDenied))
            }
            None => {
                let dial =
                    DialConfig { is_outside_endpoint, ..self.plaintext_dial(of, application, pod_hash) };
                (UpstreamRoute::Plaintext(application), Ok(dial))
            }
        };
        // Leave the port out, so that a client reaches the same pod at every port of the Service.
        let affinity_hash = pod_hash.unwrap_or_else(|| stable_hash(application.ip().to_string().as_bytes()));
        self.local_choice(of, priority, route, affinity_hash, endpoint.distance)
    }

    fn local_choice(
        &mut self,
        of: ServicePort<'_>,
        priority: FailoverPriority,
        (via, dial): (UpstreamRoute, Result<DialConfig, UndialableReason>),
        affinity_hash: u64,
        distance: LocalityDistance,
    ) -> Arc<UpstreamChoice> {
        let health = self.upstreams.health(via.to_string(), of.cluster, of.service, of.port);
        let (cluster, tier, share) = (of.cluster.clone(), Tier::Local, ENDPOINT_SHARE);
        Arc::new(UpstreamChoice {
            cluster,
            tier,
            rank: 0,
            base_priority: priority,
            priority,
            share,
            via,
            distance,
            dial,
            health,
            affinity_hash,
        })
    }

    fn plaintext_dial(&mut self, of: ServicePort<'_>, to: SocketAddr, pod_hash: Option<u64>) -> DialConfig {
        let address = GatewayAddress { host: GatewayHost::Ip(to.ip()), port: to.port() };
        let peer = PoolPeer::Plaintext { service: of.service.clone(), port: of.port, pod_hash };
        let pool = self.upstreams.pool((address.clone(), peer), None, &UpstreamRoute::Plaintext(to));
        DialConfig {
            address,
            mtls: None,
            is_outside_endpoint: false,
            cluster_removed: CancellationToken::new(),
            pool,
        }
    }

    fn sidecar_dial(
        &mut self,
        cluster: &ClusterName,
        application: SocketAddr,
        meshed: &MeshedPeer,
    ) -> Result<DialConfig, UndialableReason> {
        let address = GatewayAddress { host: GatewayHost::Ip(application.ip()), port: meshed.inbound_port };
        let (target, identities) = (ServerName::Pod(application.port()), [meshed.spiffe_id.clone()].into());
        self.upstreams.dial(cluster, address, target, identities, &UpstreamRoute::Pod(application))
    }
}
