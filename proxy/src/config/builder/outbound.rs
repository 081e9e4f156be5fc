//! Builds the configuration of an import: the upstream choices of each port, from the view's candidates.

use super::routing::RoutingBuilder;
use super::upstreams::UpstreamBuilder;
use crate::authz::peer::PeerCluster;
use crate::config::app_protocol::{self, AppProtocol};
use crate::config::encoded::decode_import;
use crate::config::items::OutboundItem;
use crate::config::snapshot::cluster_groups::ClusterGroups;
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::imports::BuildImport;
use crate::config::snapshot::{
    ENDPOINT_SHARE, ImportPort, OutboundConfig, OutboundPort, UndialableReason, UpstreamChoice,
    UpstreamRoute, gateway_identity, share,
};
use sealane_balance::hash::stable_hash;
use sealane_core::apply::MAX_PROBES;
use sealane_core::compute::reachability::{self, EndpointIngress};
use sealane_core::diagnostics::data_path::LocalityDistance;
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use sealane_core::model::foreign::ForeignUpstream;
use sealane_core::model::service::{
    FailoverPriority, Port, Protocol, ServiceType, SessionAffinity, TrafficPolicy, allows_tcp_failover,
};
use sealane_core::name::{ClusterName, EndpointId, ServiceKey};
use sealane_core::net::sni::{self, ServerName, SniTarget};
use sealane_core::view::{Candidate, CandidateRoute, MILLI_WEIGHT, TlsTerminationCounts};
use sealane_route::priority::{base_priority, milli_weight};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) struct ChoiceSpec {
    pub(super) via: UpstreamRoute,
    pub(super) share: u32,
    pub(super) address: Result<GatewayAddress, UndialableReason>,
    pub(super) identities: BTreeSet<SpiffeId>,
}

impl BuildImport for UpstreamBuilder {
    fn build(&self, encoded: &[u8]) -> OutboundConfig {
        let item = decode_import(encoded);
        // An import whose routes have local backends never stays encoded.
        let routing = item.routing.as_ref().map(|routing| RoutingBuilder::new(routing, Vec::new(), None));
        self.outbound(&item, routing.as_ref())
    }

    fn preview(&self, encoded: &[u8]) -> OutboundConfig {
        self.with_empty_cache().build(encoded)
    }
}

impl UpstreamBuilder {
    pub(super) fn outbound(
        &self,
        item: &OutboundItem,
        routing: Option<&RoutingBuilder<'_>>,
    ) -> OutboundConfig {
        let (mut ports, mut by_endpoint_address) = (BTreeMap::new(), BTreeMap::new());
        for port in item.import.ports.iter().filter(|p| p.protocol == Protocol::Tcp) {
            let choices = self.port_choices(item, port);
            let endpoints = self.endpoints(item, port, &choices);
            self.add_endpoint_addresses((item, port), &choices, &mut by_endpoint_address);
            // No proxy of ours counts the requests at the other end of a ForeignService.
            let parses_http = self.is_meshed || self.is_ingress || item.by_request || item.foreign.is_some();
            let protocol = if parses_http { app_protocol::declared(port) } else { AppProtocol::Opaque };
            let mut outbound = OutboundPort::new(protocol, choices);
            outbound.cluster_groups = self.cluster_groups(item, &outbound.choices);
            outbound.endpoints = endpoints;
            outbound.allows_tcp_failover = allows_tcp_failover(&item.import.annotations);
            outbound.request_protocol = app_protocol::RequestProtocol::of(port);
            let import = ImportPort { service: item.import.service.clone(), port: port.port };
            outbound.health = self.port_health(OutboundDestination::Import(import));
            routing.iter().for_each(|routing| routing.apply(port, &mut outbound));
            if let Some((_, drain)) = item.drains.iter().find(|(number, _)| *number == port.port) {
                outbound.apply_drain(drain, |choices| self.cluster_groups(item, choices));
            }
            let outbound = Arc::new(outbound);
            self.advised_ports.register(&item.import.service, port.port, &outbound);
            ports.insert(port.port, outbound);
        }
        OutboundConfig {
            service: item.import.service.clone(),
            addresses: item.addresses.clone(),
            ports,
            by_endpoint_address,
            affinity: item.import.session_affinity,
        }
    }

    /// The upstream choices of a port, ordered by priority.
    pub(super) fn port_choices(&self, item: &OutboundItem, port: &Port) -> Vec<Arc<UpstreamChoice>> {
        let mut choices = Vec::new();
        for candidate in &item.import.candidates {
            if let Some(foreign) = &item.foreign {
                choices.extend(self.foreign_choice(item, port, candidate, foreign));
                continue;
            }
            let by_endpoint = self.discovered_choices(item, port, candidate).or_else(|| {
                Some(self.affinity_choices(item, port, candidate)).filter(|named| !named.is_empty())
            });
            // Also add the gateway as a last resort with no endpoint named in the SNI, so that the gateway picks the
            // endpoint. It may know pods that started while no federation server was reachable.
            let rest = by_endpoint.is_some().then(|| Candidate { draining: true, ..candidate.clone() });
            choices.extend(by_endpoint.into_iter().flatten());
            let candidate = rest.as_ref().unwrap_or(candidate);
            self.choices(&item.import.service, port, (candidate, item.traffic), &mut choices);
        }
        choices.sort_by_key(|c: &Arc<UpstreamChoice>| (c.priority, c.tier));
        choices
    }

    /// Groups the candidates of a port, if the import's TrafficPolicy orders clusters.
    fn cluster_groups(
        &self,
        item: &OutboundItem,
        choices: &[Arc<UpstreamChoice>],
    ) -> Option<Box<ClusterGroups>> {
        let policy = item.routing.as_ref()?.table.policy.as_ref()?;
        ClusterGroups::new(policy, choices, self.cluster.as_ref(), &item.import.candidates).map(Box::new)
    }

    /// For each endpoint that has its own gateway port for this service port, returns the upstreams that lead only to that
    /// endpoint.
    fn endpoints(
        &self,
        item: &OutboundItem,
        port: &Port,
        choices: &[Arc<UpstreamChoice>],
    ) -> BTreeMap<EndpointId, Vec<Arc<UpstreamChoice>>> {
        let of_port = item.gateway_ports.values().filter(|target| target.port == port.port);
        let endpoints: BTreeSet<&EndpointId> =
            of_port.filter_map(|target| target.endpoint.as_ref()).collect();
        let mut by_endpoint = BTreeMap::new();
        for endpoint in endpoints {
            let leads = |choice: &&Arc<UpstreamChoice>| choice.via.endpoint() == Some(endpoint);
            let mut routes: Vec<Arc<UpstreamChoice>> = choices.iter().filter(leads).cloned().collect();
            for candidate in item.import.endpoint_routes() {
                let CandidateRoute::Gateway { weights, endpoints, .. } = &candidate.path else { continue };
                if weights.contains_key(&port.name) && endpoints.iter().any(|(id, _)| id == endpoint) {
                    routes.extend(self.choice_for_endpoint(item, port, candidate, endpoint));
                }
            }
            routes.sort_by_key(|route| (route.priority, route.tier));
            by_endpoint.insert(endpoint.clone(), routes);
        }
        by_endpoint
    }

    /// With ClientIP affinity, returns one upstream choice for each endpoint behind a gateway, since the gateway does not
    /// know the client's address. Returns none if the gateway must pick the endpoint, as when it terminates TLS for some
    /// endpoints: only the gateway knows which.
    fn affinity_choices(
        &self,
        item: &OutboundItem,
        port: &Port,
        candidate: &Candidate,
    ) -> Vec<Arc<UpstreamChoice>> {
        let CandidateRoute::Gateway { weights, answered, endpoints, .. } = &candidate.path else {
            return Vec::new();
        };
        let import = &item.import;
        let has_affinity = import.session_affinity == SessionAffinity::ClientIp
            && import.service_type == ServiceType::ClusterSetIp;
        if !has_affinity || answered.contains_key(&port.name) || !weights.contains_key(&port.name) {
            return Vec::new();
        }
        endpoints.iter().filter_map(|(id, _)| self.choice_for_endpoint(item, port, candidate, id)).collect()
    }

    /// Builds the upstream choice that reaches one specific endpoint through a gateway.
    fn choice_for_endpoint(
        &self,
        item: &OutboundItem,
        port: &Port,
        candidate: &Candidate,
        endpoint: &EndpointId,
    ) -> Option<Arc<UpstreamChoice>> {
        let CandidateRoute::Gateway { address, identities, .. } = &candidate.path else { return None };
        let spec = ChoiceSpec {
            via: UpstreamRoute::GatewayTo(endpoint.clone()),
            share: ENDPOINT_SHARE,
            address: Ok(address.clone()),
            identities: identities.clone(),
        };
        let priority = self.priority(candidate, item.traffic);
        Some(Arc::new(self.choice(&item.import.service, port.port, (candidate, priority), spec)))
    }

    /// Builds the upstream choice for a gateway of a foreign mesh, or for the ForeignService's own host.
    fn foreign_choice(
        &self,
        item: &OutboundItem,
        port: &Port,
        candidate: &Candidate,
        foreign: &ForeignUpstream,
    ) -> Option<Arc<UpstreamChoice>> {
        let CandidateRoute::Gateway { address, identities, .. } = &candidate.path else { return None };
        let server_name = foreign.dialect.server_name(&foreign.host, port.port);
        let dialled_port = if foreign.is_direct { port.port } else { address.port };
        let spec = ChoiceSpec {
            via: UpstreamRoute::Foreign(server_name.into(), foreign.dialect.alpn(port)),
            share: ENDPOINT_SHARE,
            address: Ok(GatewayAddress { host: address.host.clone(), port: dialled_port }),
            identities: identities.clone(),
        };
        let priority = self.priority(candidate, item.traffic);
        Some(Arc::new(self.choice(&item.import.service, port.port, (candidate, priority), spec)))
    }

    /// The failover priority of a candidate, from its tier, its zone and whether it is draining.
    pub(super) fn priority(&self, candidate: &Candidate, traffic: TrafficPolicy) -> FailoverPriority {
        base_priority(candidate, traffic, self.is_same_zone(&candidate.path))
    }

    /// Adds the upstream choices of a candidate for a port: none, one, or one for each gateway that terminates TLS for the
    /// candidate.
    fn choices(
        &self,
        service: &ServiceKey,
        port: &Port,
        (candidate, traffic): (&Candidate, TrafficPolicy),
        into: &mut Vec<Arc<UpstreamChoice>>,
    ) {
        let mut specs = Vec::new();
        match &candidate.path {
            CandidateRoute::Direct { id, address, ports, spiffe_id, inbound_port, stray, .. } => {
                if !ports.contains_key(&port.name) {
                    return;
                }
                let has_gateway = |peer: &Arc<PeerCluster>| !peer.probes.is_empty();
                let gateway_terminates =
                    !stray && self.peers.get(&candidate.cluster).is_some_and(has_gateway);
                match reachability::endpoint_ingress(*inbound_port, gateway_terminates) {
                    Some(EndpointIngress::Inbound(port)) => specs.push(ChoiceSpec {
                        via: UpstreamRoute::Direct(id.clone()),
                        share: ENDPOINT_SHARE,
                        address: Ok(GatewayAddress { host: GatewayHost::Ip(*address), port }),
                        identities: spiffe_id.iter().cloned().collect(),
                    }),
                    Some(EndpointIngress::TerminatingGateway) => {
                        self.terminating_gateway_choices(candidate, id, &mut specs)
                    }
                    None => specs.push(ChoiceSpec {
                        via: UpstreamRoute::GatewayFor(id.clone()),
                        share: ENDPOINT_SHARE,
                        address: Err(UndialableReason::NoProxy),
                        identities: BTreeSet::new(),
                    }),
                }
            }
            CandidateRoute::Gateway { address, identities, answered, .. } => {
                let milli_weight = milli_weight(candidate, port);
                let by = answered.get(&port.name).copied();
                self.gateway_choices(candidate, (address, identities), milli_weight, by, &mut specs);
            }
        }
        let priority = self.priority(candidate, traffic);
        for spec in specs.into_iter().filter(|spec| spec.share > 0) {
            into.push(Arc::new(self.choice(service, port.port, (candidate, priority), spec)));
        }
    }

    /// Whether a route's target (an endpoint or a gateway) is in this proxy's zone.
    pub(super) fn is_same_zone(&self, path: &CandidateRoute) -> bool {
        let (CandidateRoute::Direct { locality, .. } | CandidateRoute::Gateway { locality, .. }) = path;
        locality.zone.is_some() && *locality == self.locality
    }

    /// How far a route's target is from this proxy.
    pub(super) fn distance(&self, path: &CandidateRoute) -> LocalityDistance {
        let (CandidateRoute::Direct { locality, .. } | CandidateRoute::Gateway { locality, .. }) = path;
        LocalityDistance::between(&self.locality, locality)
    }

    /// Adds the upstream choices for a gateway. If the gateway terminates TLS for only some endpoints (those without a
    /// proxy), the calls are split by weight, and only those endpoints' share accepts the gateway's own identity as the
    /// server.
    fn gateway_choices(
        &self,
        candidate: &Candidate,
        (address, identities): (&GatewayAddress, &BTreeSet<SpiffeId>),
        milli_weight: u32,
        by: Option<TlsTerminationCounts>,
        into: &mut Vec<ChoiceSpec>,
    ) {
        let mut add = |via, share, identities| {
            into.push(ChoiceSpec { via, share, address: Ok(address.clone()), identities });
        };
        let Some(TlsTerminationCounts { by_proxies, by_gateway }) = by else {
            return add(UpstreamRoute::Gateway, share(milli_weight, 1, MILLI_WEIGHT), identities.clone());
        };
        let all = by_proxies.saturating_add(by_gateway).saturating_mul(MILLI_WEIGHT);
        let gateway = self.peers.get(&candidate.cluster).map(|peer| gateway_identity(peer));
        let proxies = identities.iter().filter(|id| gateway.as_ref() != Some(*id)).cloned().collect();
        add(UpstreamRoute::Gateway, share(milli_weight, by_proxies, all), proxies);
        add(UpstreamRoute::GatewayItself, share(milli_weight, by_gateway, all), identities.clone());
    }

    /// Adds the choices for an endpoint without an inbound proxy: its cluster's gateways, which terminate TLS for it.
    fn terminating_gateway_choices(
        &self,
        candidate: &Candidate,
        endpoint: &EndpointId,
        into: &mut Vec<ChoiceSpec>,
    ) {
        let Some(peer) = self.peers.get(&candidate.cluster) else { return };
        let gateways = &peer.probes[..peer.probes.len().min(MAX_PROBES)];
        let several = u32::try_from(gateways.len()).unwrap_or(u32::MAX);
        into.extend(gateways.iter().map(|address| ChoiceSpec {
            via: UpstreamRoute::GatewayFor(endpoint.clone()),
            share: share(1, 1, several),
            address: Ok(address.clone()),
            identities: BTreeSet::from([gateway_identity(peer)]),
        }));
    }

    /// Builds one upstream choice for a candidate, with its dial settings, health state and affinity hash.
    pub(super) fn choice(
        &self,
        service: &ServiceKey,
        port: u16,
        (candidate, priority): (&Candidate, FailoverPriority),
        spec: ChoiceSpec,
    ) -> UpstreamChoice {
        let ChoiceSpec { via, share, address, identities } = spec;
        let cluster = candidate.cluster.clone();
        let named = match &address {
            Ok(address) => format!("{via} {address}"),
            Err(_) => via.to_string(),
        };
        let selector =
            via.endpoint().cloned().map_or(sni::EndpointSelector::Any, sni::EndpointSelector::Endpoint);
        let target = ServerName::Service(SniTarget { selector, port, service: service.clone() });
        // Leave the route out of an endpoint's hash, so that all callers agree on it. Released gateways hash this text too.
        let affinity_key =
            via.endpoint().map_or_else(|| named.clone(), |endpoint| format!("gateway to {endpoint}"));
        let affinity_hash = stable_hash(format!("{cluster} {affinity_key}").as_bytes());
        let health = self.health(named, &cluster, service, port);
        let dial = address.and_then(|address| self.dial(&cluster, address, target, identities, &via));
        UpstreamChoice {
            cluster,
            tier: candidate.tier,
            rank: 0,
            base_priority: priority,
            priority,
            share,
            via,
            distance: self.distance(&candidate.path),
            dial,
            health,
            affinity_hash,
        }
    }

    /// Adds a port for each endpoint in another cluster that this proxy dials directly, keyed by the application's address.
    fn add_endpoint_addresses(
        &self,
        (item, port): (&OutboundItem, &Port),
        choices: &[Arc<UpstreamChoice>],
        into: &mut BTreeMap<SocketAddr, Arc<OutboundPort>>,
    ) {
        if !self.is_meshed {
            return;
        }
        let mut unready = Vec::new();
        for candidate in item.import.headless.iter().flat_map(|headless| &headless.unready) {
            self.choices(&item.import.service, port, (candidate, item.traffic), &mut unready);
        }
        let mut direct: BTreeMap<(&ClusterName, &EndpointId), &Arc<UpstreamChoice>> = BTreeMap::new();
        for choice in
            choices.iter().chain(&unready).filter(|choice| self.cluster.as_ref() != Some(&choice.cluster))
        {
            if let UpstreamRoute::Direct(id) = &choice.via {
                direct.insert((&choice.cluster, id), choice);
            }
        }
        for candidate in item.import.endpoint_routes() {
            if let CandidateRoute::Direct { id, address, ports, .. } = &candidate.path
                && let Some(app_port) = ports.get(&port.name)
                && let Some(choice) = direct.get(&(&candidate.cluster, id))
            {
                let outbound =
                    || Arc::new(OutboundPort::new(app_protocol::declared(port), vec![Arc::clone(choice)]));
                into.entry(SocketAddr::new(*address, *app_port)).or_insert_with(outbound);
            }
        }
    }
}
