//! Decides for each endpoint and gateway of an exporter whether it becomes a candidate, and why.

use super::candidates::{Exporter, effective};
use super::import_relation::{Uncounted, shuns};
use super::{Computation, gateway_weights, ports};
use crate::compute::reachability::Access;
use crate::compute::report::{Decision, Outcome, Rejection, Subject};
use crate::identity::SpiffeId;
use crate::model::endpoint::{Endpoint, Gateway, Locality, is_of_machine};
use crate::model::service::{ExportSpec, Port, Protocol, ServiceType, SessionAffinity, Tier};
use crate::name::{ClusterName, EndpointId, Hostname, NetworkName, PortName};
use crate::state::{Cluster, LaneVerdict, Shard};
use crate::view::{Answered, Candidate, Import, Path, Standing};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One endpoint or gateway of an exporter, with its outcome. Text is built only for reports.
pub(super) struct Weighed<'a> {
    exporter: &'a Cluster,
    place: Place<'a>,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy)]
enum Place<'a> {
    Endpoint(&'a Endpoint),
    Gateway(&'a Gateway),
}

/// The endpoints behind an exporter's gateways in one network.
#[derive(Default)]
struct Behind<'a> {
    counts: BTreeMap<&'a PortName, u32>,
    /// The number of endpoints without a sidecar, by port.
    bare: BTreeMap<&'a PortName, u32>,
    identities: BTreeSet<SpiffeId>,
    endpoints: Vec<&'a Endpoint>,
}

/// Whether a target is used only while nothing is ready.
type Draining = bool;

/// The context for evaluating one exporter for one importer.
struct Meeting<'a> {
    importer: &'a Cluster,
    exporter: &'a Cluster,
    tier: Tier,
    exposed: Exposed<'a>,
    /// Whether gateways skip stray endpoints.
    strict: bool,
    /// The gateways that accept connections, ready or draining, by network.
    serving: BTreeMap<&'a NetworkName, Vec<&'a Gateway>>,
    /// The ready and the draining endpoints behind the gateways, by network.
    behind: BTreeMap<(&'a NetworkName, Draining), Behind<'a>>,
}

/// Evaluates every endpoint and gateway of one exporter. `merged` is `None` if the importer does not import the service.
pub(super) fn weigh<'a>(
    computation: &Computation<'_>,
    importer: &'a Cluster,
    exporter: &Exporter<'a>,
    merged: Option<&ExportSpec>,
) -> Vec<Weighed<'a>> {
    let none = |why: Rejection| judge(exporter, |_| Outcome::Rejected(why.clone()));
    let spec = match (&exporter.counted, &exporter.shard.export.spec) {
        (Ok(()), Ok(spec)) => spec,
        (Err(Uncounted::NotAdmitted), _) => return none(Rejection::NotAdmitted),
        (Err(Uncounted::Invalid(_)), _) | (_, Err(_)) => return none(Rejection::Invalid),
    };
    let Some(merged) = merged else { return none(Rejection::NotWanted) };
    if let Some(rejection) = barred(computation, importer, exporter.cluster) {
        return none(rejection);
    }
    let mut meeting = Meeting {
        importer,
        exporter: exporter.cluster,
        tier: tier(importer, exporter.cluster),
        exposed: Exposed::of((merged.service_type, merged.session_affinity), &merged.ports, &spec.ports),
        strict: exporter.shard.strict,
        serving: serving(importer, &exporter.cluster.gateways),
        behind: BTreeMap::new(),
    };
    meeting.gather(exporter.shard);
    judge(exporter, |place| match place {
        Place::Endpoint(endpoint) => meeting.endpoint(endpoint),
        Place::Gateway(gateway) => match meeting.gateway(gateway) {
            Outcome::Rejected(Rejection::SameNetwork | Rejection::NoWeight)
                if exporter.shard.endpoints.is_empty() =>
            {
                Outcome::Rejected(Rejection::NoEndpoint)
            }
            outcome => outcome,
        },
    })
}

fn judge<'a>(exporter: &Exporter<'a>, outcome: impl Fn(Place<'a>) -> Outcome) -> Vec<Weighed<'a>> {
    let endpoints = exporter.shard.endpoints.values().map(|endpoint| Place::Endpoint(endpoint));
    let gateways = exporter.cluster.gateways.iter().map(Place::Gateway);
    let weighed = |place| Weighed { exporter: exporter.cluster, place, outcome: outcome(place) };
    endpoints.chain(gateways).map(weighed).collect()
}

impl Weighed<'_> {
    /// The exporting cluster.
    pub(super) fn cluster(&self) -> &ClusterName {
        &self.exporter.name
    }

    /// Builds the report entry, including which clients can reach the target.
    pub(super) fn decision(self, access: Option<Access>) -> Decision {
        let default = &self.exporter.locality;
        let subject = match self.place {
            Place::Endpoint(endpoint) => Subject::Endpoint {
                id: endpoint.id.clone(),
                address: endpoint.address,
                locality: effective(&endpoint.locality, default),
                spiffe_id: endpoint.spiffe_id.clone(),
                inbound_port: endpoint.inbound_port,
            },
            Place::Gateway(gateway) => Subject::Gateway {
                address: gateway.address.to_string(),
                locality: effective(&gateway.locality, default),
            },
        };
        Decision { cluster: self.exporter.name.clone(), subject, outcome: self.outcome, access }
    }
}

/// Why a whole cluster is unusable. An importer can always use its own endpoints.
fn barred(computation: &Computation<'_>, importer: &Cluster, exporter: &Cluster) -> Option<Rejection> {
    if importer.id == exporter.id {
        return None;
    }
    if exporter.bundle.is_none() {
        return Some(Rejection::NoBundle);
    }
    let seen_up = importer.lanes.get(&exporter.id).is_some_and(|lane| lane.verdict == LaneVerdict::Up);
    let withdrawn = !seen_up && computation.standing(exporter.id) == Standing::Withdrawn;
    withdrawn.then_some(Rejection::ClusterWithdrawn)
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
        ((gateway.ready && gateway.weight > 0) || gateway.is_draining()) && !shuns(importer, &gateway.address)
    };
    for gateway in gateways.iter().filter(takes) {
        serving.entry(&gateway.network).or_default().push(gateway);
    }
    serving.values_mut().for_each(|list| list.sort_by(|a, b| a.address.cmp(&b.address)));
    serving
}

/// The ports of a service that one exporter exposes.
#[derive(Debug)]
struct Exposed<'a> {
    /// The merged ports that the exporter has, keyed by its own port names.
    ports: BTreeMap<&'a PortName, &'a Port>,
    /// Whether endpoints are candidates regardless of their ports, because a headless name stands for a host.
    headless: bool,
    /// Whether session affinity applies. A gateway cannot see the client, so the caller names the endpoint.
    kept: bool,
}

impl<'a> Exposed<'a> {
    fn of(
        (service_type, affinity): (ServiceType, SessionAffinity),
        merged: &'a [Port],
        own: &'a [Port],
    ) -> Self {
        Exposed {
            ports: ports::exposed(merged, own),
            headless: service_type == ServiceType::Headless,
            kept: affinity == SessionAffinity::ClientIp,
        }
    }

    /// The exposed ports that the endpoint serves, with their target ports.
    fn of_endpoint(&self, endpoint: &Endpoint) -> impl Iterator<Item = (&'a Port, u16)> {
        endpoint.ports.iter().filter_map(|(name, target)| Some((*self.ports.get(name)?, *target)))
    }

    /// The names of the endpoint's ports that gateways forward (TCP only).
    fn carried(&self, endpoint: &Endpoint) -> impl Iterator<Item = &'a PortName> {
        let tcp = self.of_endpoint(endpoint).filter(|(port, _)| port.protocol == Protocol::Tcp);
        tcp.map(|(port, _)| &port.name)
    }

    fn has_place_for(&self, endpoint: &Endpoint) -> bool {
        self.headless || self.of_endpoint(endpoint).next().is_some()
    }

    /// Whether the endpoint can receive connections, at least while nothing is ready. Headless names resolve only to ready
    /// endpoints.
    fn takes(&self, endpoint: &Endpoint) -> bool {
        endpoint.ready || (endpoint.draining && !self.headless)
    }

    fn direct(&self, endpoint: &Endpoint, locality: &Locality, strict: bool) -> Path {
        Path::Direct {
            id: endpoint.id.clone(),
            address: endpoint.address,
            ports: self.of_endpoint(endpoint).map(|(port, target)| (port.name.clone(), target)).collect(),
            locality: effective(&endpoint.locality, locality),
            spiffe_id: endpoint.spiffe_id.clone(),
            inbound_port: endpoint.inbound_port,
            hostname: endpoint.hostname.clone(),
            stray: strict && endpoint.stray,
        }
    }
}

/// Computes a cluster's local candidates for an import from its own catalog, exactly as the store would. `strict` comes from
/// the store's export status.
pub fn at_home<'a>(
    import: &Import,
    cluster: &ClusterName,
    locality: &Locality,
    export: &ExportSpec,
    endpoints: impl Iterator<Item = &'a Endpoint>,
    strict: bool,
) -> Vec<Candidate> {
    let exposed = Exposed::of((import.service_type, import.session_affinity), &import.ports, &export.ports);
    let taken = endpoints.filter(|endpoint| exposed.takes(endpoint) && exposed.has_place_for(endpoint));
    let candidate = |endpoint: &Endpoint| Candidate {
        draining: !endpoint.ready,
        cluster: cluster.clone(),
        tier: Tier::Local,
        path: exposed.direct(endpoint, locality, strict),
    };
    taken.map(candidate).collect()
}

impl<'a> Meeting<'a> {
    fn network(&self, endpoint: &'a Endpoint) -> &'a NetworkName {
        endpoint.network.as_ref().unwrap_or(&self.exporter.network)
    }

    /// Whether endpoints in a network are reached without a gateway.
    fn near(&self, network: &NetworkName) -> bool {
        self.tier == Tier::Local || *network == self.importer.network
    }

    /// Whether gateways skip an endpoint because it is stray.
    fn is_shunned(&self, endpoint: &Endpoint) -> bool {
        self.strict && endpoint.stray
    }

    /// Counts the endpoints behind the gateways of each remote network.
    fn gather(&mut self, shard: &'a Shard) {
        let mut all: BTreeMap<(&NetworkName, Draining), Behind<'a>> = BTreeMap::new();
        let led = |endpoint: &&Arc<Endpoint>| self.exposed.takes(endpoint) && !self.is_shunned(endpoint);
        for endpoint in shard.endpoints.values().filter(led) {
            let network = self.network(endpoint);
            let mut ports = self.exposed.carried(endpoint).peekable();
            if !self.near(network) && ports.peek().is_some() {
                all.entry((network, !endpoint.ready)).or_default().add(endpoint, self.exporter, ports);
            }
        }
        self.behind = all;
    }

    /// The endpoints behind a network's gateways: the ready ones, or else the draining ones, as the gateways themselves
    /// choose.
    fn behind(&self, network: &'a NetworkName) -> Option<(&Behind<'a>, Draining)> {
        [false, true]
            .into_iter()
            .find_map(|draining| Some((self.behind.get(&(network, draining))?, draining)))
    }

    fn endpoint(&self, endpoint: &'a Endpoint) -> Outcome {
        let network = self.network(endpoint);
        if !self.exposed.takes(endpoint) {
            return Outcome::Rejected(Rejection::NotReady);
        }
        if !self.exposed.has_place_for(endpoint) {
            return Outcome::Rejected(Rejection::NoPort);
        }
        if !self.near(network) {
            return if self.exposed.carried(endpoint).next().is_none() {
                Outcome::Rejected(Rejection::NotCarried)
            } else if self.is_shunned(endpoint) {
                Outcome::Rejected(Rejection::Stray)
            } else if !endpoint.ready && self.behind(network).is_some_and(|(_, draining)| !draining) {
                Outcome::Rejected(Rejection::Draining)
            } else if self.serving.contains_key(network) {
                Outcome::BehindGateway
            } else {
                Outcome::Rejected(Rejection::NoGateway)
            };
        }
        if self.importer.uid.is_some() && is_of_machine(endpoint.address) {
            return Outcome::Rejected(Rejection::OwnMachine);
        }
        self.choose(self.exposed.direct(endpoint, &self.exporter.locality, self.strict), !endpoint.ready)
    }

    fn gateway(&self, gateway: &'a Gateway) -> Outcome {
        if self.near(&gateway.network) {
            return Outcome::Rejected(Rejection::SameNetwork);
        }
        if !gateway.ready && !gateway.is_draining() {
            return Outcome::Rejected(Rejection::NotReady);
        }
        if shuns(self.importer, &gateway.address) {
            return Outcome::Rejected(Rejection::OwnMachine);
        }
        let shares = self.shares(gateway);
        let Some((behind, draining)) = self.behind(&gateway.network).filter(|_| !shares.is_empty()) else {
            return Outcome::Rejected(Rejection::NoWeight);
        };
        let path = Path::Gateway {
            address: gateway.address.clone(),
            locality: effective(&gateway.locality, &self.exporter.locality),
            weights: shares.iter().map(|(port, share)| (PortName::clone(port), share.weight)).collect(),
            milli_weights: shares
                .iter()
                .filter_map(|(port, share)| Some((PortName::clone(port), share.milli?)))
                .collect(),
            identities: behind.identities.clone(),
            answered: behind.answered(),
            endpoints: if self.exposed.headless || self.exposed.kept { behind.named() } else { Vec::new() },
        };
        self.choose(path, draining || gateway.is_draining())
    }

    fn choose(&self, path: Path, draining: Draining) -> Outcome {
        Outcome::Chosen(Candidate { draining, cluster: self.exporter.name.clone(), tier: self.tier, path })
    }

    /// One gateway's share of each port. Ready gateways split the endpoints by weight. Draining gateways split the same
    /// endpoints equally.
    fn shares(&self, gateway: &'a Gateway) -> Vec<(&'a PortName, gateway_weights::Share)> {
        let serving = self.serving.get(&gateway.network).into_iter().flatten();
        let group: Vec<_> = serving.filter(|other| other.ready == gateway.ready).collect();
        let index = group.iter().position(|other| other.address == gateway.address);
        let (Some(index), Some((behind, _))) = (index, self.behind(&gateway.network)) else {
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

impl<'a> Behind<'a> {
    fn add(&mut self, endpoint: &'a Endpoint, exporter: &Cluster, ports: impl Iterator<Item = &'a PortName>) {
        // The cluster's gateway terminates TLS for an endpoint without a sidecar.
        let is_bare = endpoint.inbound_port.is_none() || endpoint.spiffe_id.is_none();
        for port in ports {
            *self.counts.entry(port).or_default() += 1;
            if is_bare {
                *self.bare.entry(port).or_default() += 1;
            }
        }
        self.identities.extend(endpoint.spiffe_id.clone());
        if is_bare {
            self.identities.insert(SpiffeId::gateway(&exporter.trust_domain));
        }
        self.endpoints.push(endpoint);
    }

    /// For each port served by some sidecars, how many endpoints sidecars and the gateway terminate for. Empty if the
    /// gateway terminates for none.
    fn answered(&self) -> BTreeMap<PortName, Answered> {
        if self.bare.is_empty() {
            return BTreeMap::new();
        }
        let answered = |(port, count): (&&PortName, &u32)| {
            let by_gateway = self.bare.get(*port).copied().unwrap_or(0);
            let by_proxies = count.saturating_sub(by_gateway);
            (by_proxies > 0).then(|| (PortName::clone(port), Answered { by_proxies, by_gateway }))
        };
        self.counts.iter().filter_map(answered).collect()
    }

    /// The endpoints that a client may request by name. One without a hostname is named as in its cluster's DNS: its address
    /// with dashes.
    fn named(&self) -> Vec<(EndpointId, Option<Hostname>)> {
        let dashed = |endpoint: &Endpoint| {
            Hostname::parse(&endpoint.address.to_string().replace(['.', ':'], "-")).ok()
        };
        let name = |endpoint: &Endpoint| endpoint.hostname.clone().or_else(|| dashed(endpoint));
        self.endpoints.iter().map(|endpoint| (endpoint.id.clone(), name(endpoint))).collect()
    }
}
