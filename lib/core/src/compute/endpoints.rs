//! Decides for each endpoint and gateway of an exporter whether it becomes a candidate, and why.

use super::candidates::{ServiceExporter, effective_locality};
use super::import_relation::{ExportExclusion, is_unusable_address};
use super::{ViewComputation, gateway_weights, ports};
use crate::compute::reachability::ClientAccess;
use crate::compute::report::{DecisionSubject, RejectionReason, SelectionOutcome, TargetDecision};
use crate::identity::SpiffeId;
use crate::model::endpoint::{Endpoint, Gateway, Locality, is_host_local};
use crate::model::service::{ExportSpec, Port, Protocol, ServiceType, SessionAffinity, Tier};
use crate::name::{ClusterName, EndpointId, Hostname, NetworkName, PortName};
use crate::state::{Cluster, LaneVerdict, Shard, StoredEndpoint};
use crate::view::{
    Candidate, CandidateRoute, HeadlessEndpoints, Import, RemoteEndpoint, Standing, TlsTerminationCounts,
};
use std::collections::{BTreeMap, BTreeSet};

/// One endpoint or gateway of an exporter, and whether it became a candidate. Display text is built only for `explain`
/// reports.
pub(super) struct TargetOutcome<'a> {
    exporter: &'a Cluster,
    target: ExportTarget<'a>,
    pub(super) outcome: SelectionOutcome,
}

#[derive(Clone, Copy)]
enum ExportTarget<'a> {
    Endpoint(&'a StoredEndpoint),
    Gateway(&'a Gateway),
}

/// The endpoints behind an exporter's gateways in one network.
#[derive(Default)]
struct GatewayBackends<'a> {
    counts: BTreeMap<&'a PortName, u32>,
    /// The number of endpoints without a sidecar, by port.
    without_sidecar: BTreeMap<&'a PortName, u32>,
    identities: BTreeSet<SpiffeId>,
    endpoints: Vec<&'a StoredEndpoint>,
}

/// Whether an endpoint or gateway is draining, and so used only while nothing else is ready.
type IsDraining = bool;

/// The inputs for selecting which endpoints and gateways of one exporting cluster an importing cluster uses.
struct ImporterExporterPair<'a> {
    importer: &'a Cluster,
    exporter: &'a Cluster,
    tier: Tier,
    exposed: ExposedPorts<'a>,
    /// Whether gateways skip stray endpoints (addresses that belong to no pod).
    strict: bool,
    /// The gateways that accept connections, ready or draining, by network.
    serving: BTreeMap<&'a NetworkName, Vec<&'a Gateway>>,
    /// The ready and the draining endpoints behind the gateways, by network.
    backends: BTreeMap<(&'a NetworkName, IsDraining), GatewayBackends<'a>>,
}

/// Evaluates every endpoint and gateway of one exporter. `merged` is `None` if the importer does not import the service.
pub(super) fn evaluate_targets<'a>(
    computation: &ViewComputation<'_>,
    importer: &'a Cluster,
    exporter: &ServiceExporter<'a>,
    merged: Option<&ExportSpec>,
) -> Vec<TargetOutcome<'a>> {
    let pair = ImporterExporterPair::new(importer, exporter, merged)
        .and_then(|pair| cluster_rejection(computation, importer, exporter.cluster).map_or(Ok(pair), Err));
    match pair {
        Ok(pair) => pair.evaluate(exporter),
        Err(why) => map_targets(exporter, |_| SelectionOutcome::Rejected(why.clone())),
    }
}

/// Adds the endpoints of one exporter of a headless service that its candidates leave out.
pub(super) fn add_headless_endpoints(
    computation: &ViewComputation<'_>,
    importer: &Cluster,
    exporter: &ServiceExporter<'_>,
    merged: &ExportSpec,
    into: &mut HeadlessEndpoints,
) {
    let pair = ImporterExporterPair::new(importer, exporter, Some(merged));
    let Some(mut pair) = pair.ok().filter(|pair| pair.tier != Tier::Local) else { return };
    into.remote.extend(exporter.shard.endpoints.iter().filter_map(|endpoint| pair.remote_endpoint(endpoint)));
    if cluster_rejection(computation, importer, exporter.cluster).is_none() {
        pair.exposed.selects_unready = true;
        into.unready.extend(pair.evaluate(exporter).into_iter().filter_map(TargetOutcome::into_candidate));
    }
}

fn map_targets<'a>(
    exporter: &ServiceExporter<'a>,
    outcome: impl Fn(ExportTarget<'a>) -> SelectionOutcome,
) -> Vec<TargetOutcome<'a>> {
    let endpoints = exporter.shard.endpoints.iter().map(ExportTarget::Endpoint);
    let gateways = exporter.cluster.gateways.iter().map(ExportTarget::Gateway);
    let weighed = |target| TargetOutcome { exporter: exporter.cluster, target, outcome: outcome(target) };
    endpoints.chain(gateways).map(weighed).collect()
}

impl TargetOutcome<'_> {
    /// The candidate, if the target became one.
    pub(super) fn into_candidate(self) -> Option<Candidate> {
        match self.outcome {
            SelectionOutcome::Chosen(candidate) => Some(candidate),
            SelectionOutcome::BehindGateway | SelectionOutcome::Rejected(_) => None,
        }
    }

    /// The exporting cluster.
    pub(super) fn cluster(&self) -> &ClusterName {
        &self.exporter.name
    }

    /// Builds the `explain` report entry for this endpoint or gateway, including which clients can reach it.
    pub(super) fn decision(self, access: Option<ClientAccess>) -> TargetDecision {
        let default = &self.exporter.locality;
        let subject = match self.target {
            ExportTarget::Endpoint(endpoint) => DecisionSubject::Endpoint {
                id: endpoint.id.clone(),
                address: endpoint.address,
                locality: effective_locality(&endpoint.locality, default),
                spiffe_id: endpoint.spiffe_id.clone(),
                inbound_port: endpoint.inbound_port,
            },
            ExportTarget::Gateway(gateway) => DecisionSubject::Gateway {
                address: gateway.address.to_string(),
                locality: effective_locality(&gateway.locality, default),
            },
        };
        TargetDecision { cluster: self.exporter.name.clone(), subject, outcome: self.outcome, access }
    }
}

/// Why the importer can use no endpoint of the exporting cluster, if so. An importer can always use its own endpoints.
fn cluster_rejection(
    computation: &ViewComputation<'_>,
    importer: &Cluster,
    exporter: &Cluster,
) -> Option<RejectionReason> {
    if importer.id == exporter.id {
        return None;
    }
    if exporter.bundle.is_none() {
        return Some(RejectionReason::NoBundle);
    }
    let seen_up = importer.lanes.get(&exporter.id).is_some_and(|lane| lane.verdict == LaneVerdict::Up);
    let withdrawn = !seen_up && computation.standing(exporter.id) == Standing::Withdrawn;
    withdrawn.then_some(RejectionReason::ClusterWithdrawn)
}

fn tier(importer: &Cluster, exporter: &Cluster) -> Tier {
    if importer.id == exporter.id {
        return Tier::Local;
    }
    match importer.lanes.get(&exporter.id).map(|lane| lane.verdict) {
        Some(LaneVerdict::Down) => Tier::Avoided,
        Some(LaneVerdict::Up) | None => Tier::Remote,
    }
}

/// The gateways that accept an importer's connections, by network, in an order that is stable across republishing.
fn serving<'a>(importer: &Cluster, gateways: &'a [Gateway]) -> BTreeMap<&'a NetworkName, Vec<&'a Gateway>> {
    let mut serving: BTreeMap<&NetworkName, Vec<&Gateway>> = BTreeMap::new();
    let takes = |gateway: &&Gateway| {
        ((gateway.ready && gateway.weight > 0) || gateway.is_draining())
            && !is_unusable_address(importer, &gateway.address)
    };
    for gateway in gateways.iter().filter(takes) {
        serving.entry(&gateway.network).or_default().push(gateway);
    }
    serving.values_mut().for_each(|list| list.sort_by(|a, b| a.address.cmp(&b.address)));
    serving
}

/// The ports of a service that one exporter exposes.
#[derive(Debug)]
struct ExposedPorts<'a> {
    /// The import's ports that the exporting cluster also has, keyed by that cluster's own port names.
    ports: BTreeMap<&'a PortName, &'a Port>,
    /// Whether the service is headless. Its endpoints are then selected regardless of their ports, because its DNS names
    /// resolve to hosts.
    headless: bool,
    /// Whether the import has client IP session affinity. The remote gateway cannot see the client's address, so the calling
    /// proxy picks the endpoint by name.
    sticky: bool,
    /// Whether the endpoints that are not ready are selected, instead of the others. Only for a headless service.
    selects_unready: bool,
}

impl<'a> ExposedPorts<'a> {
    fn of(
        (service_type, affinity): (ServiceType, SessionAffinity),
        merged: &'a [Port],
        own: &'a [Port],
    ) -> Self {
        ExposedPorts {
            ports: ports::exposed(merged, own),
            headless: service_type == ServiceType::Headless,
            sticky: affinity == SessionAffinity::ClientIp,
            selects_unready: false,
        }
    }

    /// The import's ports that the endpoint serves, with their target ports.
    fn of_endpoint(&self, endpoint: &StoredEndpoint) -> impl Iterator<Item = (&'a Port, u16)> {
        endpoint.ports.iter().filter_map(|(name, target)| Some((*self.ports.get(name)?, *target)))
    }

    /// The names of the endpoint's ports that gateways forward (TCP only).
    fn gateway_ports(&self, endpoint: &StoredEndpoint) -> impl Iterator<Item = &'a PortName> {
        let tcp = self.of_endpoint(endpoint).filter(|(port, _)| port.protocol == Protocol::Tcp);
        tcp.map(|(port, _)| &port.name)
    }

    fn has_port_for(&self, endpoint: &StoredEndpoint) -> bool {
        self.headless || self.of_endpoint(endpoint).next().is_some()
    }

    /// Whether the endpoint can receive connections: it is ready, or draining and so used while no other is ready. Headless
    /// names resolve only to ready endpoints.
    fn accepts(&self, endpoint: &StoredEndpoint) -> bool {
        if self.headless {
            endpoint.ready != self.selects_unready
        } else {
            endpoint.ready || endpoint.draining
        }
    }

    /// Whether an accepted endpoint is used only while no other is ready.
    fn is_draining(&self, endpoint: &StoredEndpoint) -> IsDraining {
        !endpoint.ready && !self.headless
    }

    fn direct(&self, endpoint: &StoredEndpoint, locality: &Locality, strict: bool) -> CandidateRoute {
        CandidateRoute::Direct {
            id: endpoint.id.clone(),
            address: endpoint.address,
            ports: self.of_endpoint(endpoint).map(|(port, target)| (port.name.clone(), target)).collect(),
            locality: effective_locality(&endpoint.locality, locality),
            spiffe_id: endpoint.spiffe_id.clone(),
            inbound_port: endpoint.inbound_port,
            hostname: endpoint.hostname.as_deref().cloned(),
            stray: strict && endpoint.stray,
        }
    }
}

/// Computes a cluster's local candidates for an import from its own catalog, exactly as the federation servers would.
/// `strict` (gateways skip stray endpoints) comes from the servers' export status.
pub fn local_candidates<'a>(
    import: &Import,
    cluster: &ClusterName,
    locality: &Locality,
    export: &ExportSpec,
    endpoints: impl Iterator<Item = &'a Endpoint>,
    strict: bool,
) -> Vec<Candidate> {
    let exposed =
        ExposedPorts::of((import.service_type, import.session_affinity), &import.ports, &export.ports);
    let endpoints = endpoints.cloned().map(StoredEndpoint::from);
    let accepted = endpoints.filter(|endpoint| exposed.accepts(endpoint) && exposed.has_port_for(endpoint));
    let candidate = |endpoint: StoredEndpoint| Candidate {
        draining: !endpoint.ready,
        cluster: cluster.clone(),
        tier: Tier::Local,
        path: exposed.direct(&endpoint, locality, strict),
    };
    accepted.map(candidate).collect()
}

impl<'a> ImporterExporterPair<'a> {
    /// Fails if the importer may use no endpoint of this export.
    fn new(
        importer: &'a Cluster,
        exporter: &ServiceExporter<'a>,
        merged: Option<&'a ExportSpec>,
    ) -> Result<Self, RejectionReason> {
        let spec = match (&exporter.counted, &exporter.shard.export.spec) {
            (Ok(()), Ok(spec)) => spec,
            (Err(ExportExclusion::NotAdmitted), _) => return Err(RejectionReason::NotAdmitted),
            (Err(ExportExclusion::Invalid(_)), _) | (_, Err(_)) => return Err(RejectionReason::Invalid),
        };
        let merged = merged.ok_or(RejectionReason::NotWanted)?;
        if exporter.lacks_policy {
            return Err(RejectionReason::MissingPolicy);
        }
        if exporter.is_outside_grant {
            return Err(RejectionReason::OutsideIdentityGrant);
        }
        Ok(ImporterExporterPair {
            importer,
            exporter: exporter.cluster,
            tier: tier(importer, exporter.cluster),
            exposed: ExposedPorts::of(
                (merged.service_type, merged.session_affinity),
                &merged.ports,
                &spec.ports,
            ),
            strict: exporter.shard.strict,
            serving: serving(importer, &exporter.cluster.gateways),
            backends: BTreeMap::new(),
        })
    }

    fn evaluate<'e: 'a>(mut self, exporter: &ServiceExporter<'e>) -> Vec<TargetOutcome<'e>> {
        self.collect_backends(exporter.shard);
        map_targets(exporter, |target| match target {
            ExportTarget::Endpoint(endpoint) => self.endpoint(endpoint),
            ExportTarget::Gateway(gateway) => match self.gateway(gateway) {
                SelectionOutcome::Rejected(RejectionReason::SameNetwork | RejectionReason::NoWeight)
                    if exporter.shard.endpoints.is_empty() =>
                {
                    SelectionOutcome::Rejected(RejectionReason::NoEndpoint)
                }
                outcome => outcome,
            },
        })
    }

    /// The endpoint with its target ports, if gateways can lead to it.
    fn remote_endpoint(&self, endpoint: &'a StoredEndpoint) -> Option<RemoteEndpoint> {
        if self.is_direct(self.network(endpoint)) || self.is_excluded_stray(endpoint) {
            return None;
        }
        let tcp = self.exposed.of_endpoint(endpoint).filter(|(port, _)| port.protocol == Protocol::Tcp);
        let ports: BTreeMap<_, _> = tcp.map(|(port, target)| (port.name.clone(), target)).collect();
        (!ports.is_empty()).then(|| RemoteEndpoint {
            cluster: self.exporter.name.clone(),
            id: endpoint.id.clone(),
            ports,
        })
    }

    fn network(&self, endpoint: &'a StoredEndpoint) -> &'a NetworkName {
        endpoint.network.as_ref().unwrap_or(&self.exporter.network)
    }

    /// Whether endpoints in a network are reached without a gateway.
    fn is_direct(&self, network: &NetworkName) -> bool {
        self.tier == Tier::Local || *network == self.importer.network
    }

    /// Whether gateways skip an endpoint because it is stray: its address belongs to no pod and is not explicitly allowed.
    fn is_excluded_stray(&self, endpoint: &StoredEndpoint) -> bool {
        self.strict && endpoint.stray
    }

    /// Counts the endpoints behind the gateways of each remote network.
    fn collect_backends(&mut self, shard: &'a Shard) {
        let mut all: BTreeMap<(&NetworkName, IsDraining), GatewayBackends<'a>> = BTreeMap::new();
        let routable =
            |endpoint: &&StoredEndpoint| self.exposed.accepts(endpoint) && !self.is_excluded_stray(endpoint);
        for endpoint in shard.endpoints.iter().filter(routable) {
            let network = self.network(endpoint);
            let mut ports = self.exposed.gateway_ports(endpoint).peekable();
            if !self.is_direct(network) && ports.peek().is_some() {
                all.entry((network, self.exposed.is_draining(endpoint))).or_default().add(
                    endpoint,
                    self.exporter,
                    ports,
                );
            }
        }
        self.backends = all;
    }

    /// The endpoints behind a network's gateways: the ready ones, or else the draining ones, as the gateways themselves
    /// choose.
    fn backends(&self, network: &'a NetworkName) -> Option<(&GatewayBackends<'a>, IsDraining)> {
        [false, true]
            .into_iter()
            .find_map(|draining| Some((self.backends.get(&(network, draining))?, draining)))
    }

    fn endpoint(&self, endpoint: &'a StoredEndpoint) -> SelectionOutcome {
        let network = self.network(endpoint);
        if !self.exposed.accepts(endpoint) {
            return SelectionOutcome::Rejected(RejectionReason::NotReady);
        }
        if !self.exposed.has_port_for(endpoint) {
            return SelectionOutcome::Rejected(RejectionReason::NoPort);
        }
        if !self.is_direct(network) {
            return if self.exposed.gateway_ports(endpoint).next().is_none() {
                SelectionOutcome::Rejected(RejectionReason::NotCarried)
            } else if self.is_excluded_stray(endpoint) {
                SelectionOutcome::Rejected(RejectionReason::Stray)
            } else if self.exposed.is_draining(endpoint)
                && self.backends(network).is_some_and(|(_, draining)| !draining)
            {
                SelectionOutcome::Rejected(RejectionReason::Draining)
            } else if self.serving.contains_key(network) {
                SelectionOutcome::BehindGateway
            } else {
                SelectionOutcome::Rejected(RejectionReason::NoGateway)
            };
        }
        if self.importer.uid.is_some() && is_host_local(endpoint.address) {
            return SelectionOutcome::Rejected(RejectionReason::OwnMachine);
        }
        self.choose(
            self.exposed.direct(endpoint, &self.exporter.locality, self.strict),
            self.exposed.is_draining(endpoint),
        )
    }

    fn gateway(&self, gateway: &'a Gateway) -> SelectionOutcome {
        if self.is_direct(&gateway.network) {
            return SelectionOutcome::Rejected(RejectionReason::SameNetwork);
        }
        if !gateway.ready && !gateway.is_draining() {
            return SelectionOutcome::Rejected(RejectionReason::NotReady);
        }
        if is_unusable_address(self.importer, &gateway.address) {
            return SelectionOutcome::Rejected(RejectionReason::OwnMachine);
        }
        let shares = self.shares(gateway);
        let Some((behind, draining)) = self.backends(&gateway.network).filter(|_| !shares.is_empty()) else {
            return SelectionOutcome::Rejected(RejectionReason::NoWeight);
        };
        let path = CandidateRoute::Gateway {
            address: gateway.address.clone(),
            locality: effective_locality(&gateway.locality, &self.exporter.locality),
            weights: shares.iter().map(|(port, share)| (PortName::clone(port), share.weight)).collect(),
            milli_weights: shares
                .iter()
                .filter_map(|(port, share)| Some((PortName::clone(port), share.milli?)))
                .collect(),
            identities: behind.identities.clone(),
            answered: behind.answered(),
            endpoints: if self.exposed.headless || self.exposed.sticky { behind.named() } else { Vec::new() },
        };
        self.choose(path, draining || gateway.is_draining())
    }

    fn choose(&self, path: CandidateRoute, draining: IsDraining) -> SelectionOutcome {
        SelectionOutcome::Chosen(Candidate {
            draining,
            cluster: self.exporter.name.clone(),
            tier: self.tier,
            path,
        })
    }

    /// One gateway's load-balancing weight for each port. Ready gateways split the endpoint count in proportion to their
    /// weights. Draining gateways split the same count equally.
    fn shares(&self, gateway: &'a Gateway) -> Vec<(&'a PortName, gateway_weights::GatewayShare)> {
        let serving = self.serving.get(&gateway.network).into_iter().flatten();
        let group: Vec<_> = serving.filter(|other| other.ready == gateway.ready).collect();
        let index = group.iter().position(|other| other.address == gateway.address);
        let (Some(index), Some((behind, _))) = (index, self.backends(&gateway.network)) else {
            return Vec::new();
        };
        let weights: Vec<u32> = group.iter().map(|gateway| gateway.weight.max(1)).collect();
        behind
            .counts
            .iter()
            .map(|(port, count)| (*port, gateway_weights::share(*count, &weights, index)))
            .collect()
    }
}

impl<'a> GatewayBackends<'a> {
    fn add(
        &mut self,
        endpoint: &'a StoredEndpoint,
        exporter: &Cluster,
        ports: impl Iterator<Item = &'a PortName>,
    ) {
        // The cluster's gateway terminates TLS for an endpoint without a sidecar.
        let lacks_sidecar = endpoint.inbound_port.is_none() || endpoint.spiffe_id.is_none();
        for port in ports {
            *self.counts.entry(port).or_default() += 1;
            if lacks_sidecar {
                *self.without_sidecar.entry(port).or_default() += 1;
            }
        }
        self.identities.extend(endpoint.spiffe_id.clone());
        if lacks_sidecar {
            self.identities.insert(SpiffeId::gateway(&exporter.trust_domain));
        }
        self.endpoints.push(endpoint);
    }

    /// For each port with at least one sidecar endpoint: how many endpoints terminate TLS in their sidecar, and how many at
    /// the gateway. Empty if every endpoint has a sidecar.
    fn answered(&self) -> BTreeMap<PortName, TlsTerminationCounts> {
        if self.without_sidecar.is_empty() {
            return BTreeMap::new();
        }
        let answered = |(port, count): (&&PortName, &u32)| {
            let by_gateway = self.without_sidecar.get(*port).copied().unwrap_or(0);
            let by_proxies = count.saturating_sub(by_gateway);
            (by_proxies > 0).then(|| (PortName::clone(port), TlsTerminationCounts { by_proxies, by_gateway }))
        };
        self.counts.iter().filter_map(answered).collect()
    }

    /// The endpoints that a client may request by name. One without a hostname is named as in its cluster's DNS: its address
    /// with dashes.
    fn named(&self) -> Vec<(EndpointId, Option<Hostname>)> {
        let dashed = |endpoint: &StoredEndpoint| {
            Hostname::parse(&endpoint.address.to_string().replace(['.', ':'], "-")).ok()
        };
        let name =
            |endpoint: &StoredEndpoint| endpoint.hostname.as_deref().cloned().or_else(|| dashed(endpoint));
        self.endpoints.iter().map(|endpoint| (endpoint.id.clone(), name(endpoint))).collect()
    }
}
