//! Invariants of a view and its report, one function each. They derive their answers from the state independently of
//! `compute`.

use super::{InvariantViolation, error};
use crate::compute::effective_locality;
use crate::compute::report::{DecisionSubject, RejectionReason, SelectionOutcome, ViewExplanation};
use crate::identity::SpiffeId;
use crate::model::service::{Protocol, ServiceType, Tier};
use crate::name::{ClusterName, EndpointId, NetworkName, PortName, ServiceKey};
use crate::state::{Cluster, LaneVerdict, Shard, State, StoredEndpoint};
use crate::view::{
    Candidate, CandidateRoute, Import, MILLI_WEIGHT, Peer, Standing, UnreachableReason, View, ViewItem,
};
use std::collections::{BTreeMap, BTreeSet};

/// A view with the state and report it is checked against.
pub(super) struct ViewCheckInput<'a> {
    pub(super) state: &'a State,
    pub(super) own: &'a Cluster,
    pub(super) view: &'a View,
    pub(super) report: &'a ViewExplanation,
}

pub(super) const VIEW_INVARIANTS: &[fn(&ViewCheckInput<'_>) -> Vec<InvariantViolation>] = &[
    candidates_are_the_chosen_ones,
    every_target_has_one_decision,
    imports_are_wanted,
    candidates_belong_to_exporters,
    candidates_are_in_order,
    the_own_cluster_is_local,
    local_endpoints_are_never_withdrawn,
    withdrawn_clusters_serve_nothing,
    shares_sum_to_ready_endpoints,
    nothing_remote_is_unverifiable,
    no_share_is_zero,
    identities_are_the_exporters_own,
    peers_are_members,
    partners_are_peers,
    importers_are_members,
    routes_are_in_force,
    exporters_have_the_required_policy,
];

impl<'a> ViewCheckInput<'a> {
    fn imports(&self) -> impl Iterator<Item = &'a Import> {
        self.view.items.values().filter_map(|item| match item {
            ViewItem::Import(import) => Some(&**import),
            ViewItem::Export(_) | ViewItem::Peer(_) => None,
        })
    }

    fn peers(&self) -> impl Iterator<Item = &'a Peer> {
        self.view.items.values().filter_map(|item| match item {
            ViewItem::Peer(peer) => Some(&**peer),
            ViewItem::Export(_) | ViewItem::Import(_) => None,
        })
    }

    fn candidates(&self) -> impl Iterator<Item = (&'a Import, &'a Candidate)> {
        self.imports().flat_map(|import| import.candidates.iter().map(move |candidate| (import, candidate)))
    }

    fn exporter(&self, service: &ServiceKey, name: &ClusterName) -> Option<(&'a Cluster, &'a Shard)> {
        let cluster = self.state.cluster_named(name)?;
        Some((cluster, self.state.shard(service, cluster.id)?))
    }
}

fn candidates_are_the_chosen_ones(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut candidates: BTreeMap<&ServiceKey, Vec<&Candidate>> = BTreeMap::new();
    for (import, candidate) in input.candidates() {
        candidates.entry(&import.service).or_default().push(candidate);
    }
    let mut chosen: BTreeMap<&ServiceKey, Vec<&Candidate>> = BTreeMap::new();
    for (service, report) in &input.report.services {
        for decision in &report.decisions {
            if let SelectionOutcome::Chosen(candidate) = &decision.outcome {
                chosen.entry(service).or_default().push(candidate);
            }
        }
    }
    candidates.values_mut().chain(chosen.values_mut()).for_each(|list| list.sort());
    let services: BTreeSet<&ServiceKey> = candidates.keys().chain(chosen.keys()).copied().collect();
    let differ = services.into_iter().filter(|service| candidates.get(service) != chosen.get(service));
    differ.map(|service| error(service, "the view's candidates are not the report's chosen ones")).collect()
}

fn every_target_has_one_decision(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for ((service, id), shard) in &input.state.shards {
        let (Some(cluster), Some(report)) =
            (input.state.clusters.get(id), input.report.services.get(service))
        else {
            notes.push(error(service, "it has no report"));
            continue;
        };
        let mine = report.decisions.iter().filter(|decision| decision.cluster == cluster.name);
        let (mut endpoints, mut gateways): (Vec<&EndpointId>, Vec<&String>) = (Vec::new(), Vec::new());
        for decision in mine {
            match &decision.subject {
                DecisionSubject::Endpoint { id, .. } => endpoints.push(id),
                DecisionSubject::Gateway { address, .. } => gateways.push(address),
            }
        }
        let expected: Vec<String> =
            cluster.gateways.iter().map(|gateway| gateway.address.to_string()).collect();
        let whole = endpoints.into_iter().eq(shard.endpoints.iter().map(|endpoint| &endpoint.id))
            && gateways.into_iter().eq(expected.iter());
        if !whole {
            notes.push(error(
                service,
                format!("an endpoint or gateway in cluster {} has no decision, or two", cluster.name),
            ));
        }
    }
    notes
}

fn imports_are_wanted(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let unwanted = input.imports().filter(|import| {
        let namespace = &import.service.namespace;
        !input.own.interest.contains(namespace) || !input.own.imports.covers(namespace)
    });
    unwanted.map(|import| error(&import.service, "imported without interest or grant")).collect()
}

fn candidates_belong_to_exporters(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let invalid = input.candidates().filter(|(import, candidate)| {
        input.exporter(&import.service, &candidate.cluster).is_none()
            || !import.clusters.contains(&candidate.cluster)
    });
    invalid
        .map(|(import, c)| error(&import.service, format!("cluster {} does not export it", c.cluster)))
        .collect()
}

fn candidates_are_in_order(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let unordered = input.imports().filter(|import| !import.candidates.is_sorted_by(|a, b| a < b));
    unordered.map(|import| error(&import.service, "its candidates are out of order or duplicated")).collect()
}

fn the_own_cluster_is_local(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let wrong = input.candidates().filter(|(_, c)| {
        let local = c.cluster == input.own.name && matches!(c.path, CandidateRoute::Direct { .. });
        local != (c.tier == Tier::Local)
    });
    wrong
        .map(|(import, c)| error(&import.service, format!("cluster {} has the wrong tier", c.cluster)))
        .collect()
}

fn local_endpoints_are_never_withdrawn(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for (service, report) in &input.report.services {
        let own = report.decisions.iter().filter(|decision| decision.cluster == input.own.name);
        let barred = |outcome: &SelectionOutcome| {
            matches!(
                outcome,
                SelectionOutcome::Rejected(
                    RejectionReason::ClusterWithdrawn
                        | RejectionReason::NoBundle
                        | RejectionReason::OutsideIdentityGrant
                        | RejectionReason::NoGateway
                )
            )
        };
        if own.into_iter().any(|decision| barred(&decision.outcome)) {
            notes.push(error(
                service,
                "a local endpoint was rejected for a reason that applies only to remote ones",
            ));
        }
    }
    notes
}

fn withdrawn_clusters_serve_nothing(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for (import, candidate) in input.candidates().filter(|(_, c)| c.tier != Tier::Local) {
        let Some(cluster) = input.state.cluster_named(&candidate.cluster) else { continue };
        let lane = input.own.lanes.get(&cluster.id).map(|lane| lane.verdict);
        let withdrawn =
            crate::compute::liveness::verdict(input.state, cluster.id).standing == Standing::Withdrawn;
        if withdrawn && lane != Some(LaneVerdict::Up) {
            notes.push(error(&import.service, format!("cluster {} is withdrawn", cluster.name)));
        }
        if (lane == Some(LaneVerdict::Down)) != (candidate.tier == Tier::Avoided) {
            notes.push(error(&import.service, format!("the tier ignores the lane to {}", cluster.name)));
        }
    }
    notes
}

/// The sums of the gateways' load-balancing weights, by service, cluster, port and whether the endpoints behind them are
/// draining.
type GatewayShareSums<'a> = BTreeMap<(&'a ServiceKey, &'a ClusterName, &'a PortName, bool), u32>;

fn shares_sum_to_ready_endpoints(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut share_sums: GatewayShareSums<'_> = BTreeMap::new();
    for (import, candidate) in input.candidates() {
        let CandidateRoute::Gateway { address, weights, milli_weights, .. } = &candidate.path else {
            continue;
        };
        let mut gateways =
            input.state.cluster_named(&candidate.cluster).into_iter().flat_map(|c| c.gateways.iter());
        // Draining gateways are a last resort, so their load-balancing weights do not count towards the sum.
        if gateways.any(|gateway| gateway.address == *address && gateway.is_draining()) {
            continue;
        }
        for (port, weight) in weights {
            let milli = milli_weights.get(port).copied().unwrap_or(weight.saturating_mul(MILLI_WEIGHT));
            let sum = share_sums
                .entry((&import.service, &candidate.cluster, port, candidate.draining))
                .or_default();
            *sum = sum.saturating_add(milli);
        }
    }
    share_sums.values_mut().for_each(|milli| *milli /= MILLI_WEIGHT);
    let wrong = share_sums.into_iter().filter(|((service, name, port, draining), share)| {
        let behind = input.exporter(service, name).and_then(|(cluster, shard)| {
            let import = input.imports().find(|import| import.service == **service)?;
            Some(count_endpoints_behind_gateways(
                input,
                (cluster, shard),
                import,
                exporter_port_name(import, shard, port)?,
                *draining,
            ))
        });
        behind != Some(*share)
    });
    wrong
        .map(|((service, name, port, _), share)| {
            error(
                service,
                format!(
                    "the gateways of {name} have a total share of {share} for port {port:?}, which differs \
                     from its number of endpoints"
                ),
            )
        })
        .collect()
}

fn no_share_is_zero(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let empty = |import: &Import, path: &CandidateRoute| match path {
        CandidateRoute::Gateway { weights, .. } => {
            weights.is_empty() || weights.values().any(|share| *share == 0)
        }
        CandidateRoute::Direct { ports, .. } => {
            ports.is_empty() && import.service_type != ServiceType::Headless
        }
    };
    let idle = input.candidates().filter(|(import, candidate)| empty(import, &candidate.path));
    idle.map(|(import, c)| error(&import.service, format!("a candidate of {} serves no port", c.cluster)))
        .collect()
}

/// The exporter's own name for a port of the import.
fn exporter_port_name<'a>(import: &Import, shard: &'a Shard, port: &PortName) -> Option<&'a PortName> {
    let merged = import.ports.iter().find(|merged| merged.name == *port)?;
    let own = shard.export.spec.as_ref().ok()?.ports.iter();
    own.filter(|own| (own.protocol, own.port) == (merged.protocol, merged.port)).map(|own| &own.name).next()
}

/// Counts a port's endpoints behind a serving gateway: the ready ones, or the draining ones in a network with no ready
/// endpoint.
fn count_endpoints_behind_gateways(
    input: &ViewCheckInput<'_>,
    (cluster, shard): (&Cluster, &Shard),
    import: &Import,
    port: &PortName,
    draining: bool,
) -> u32 {
    let serves = |network: &NetworkName| {
        cluster.gateways.iter().any(|g| g.ready && g.weight > 0 && g.network == *network)
    };
    let tcp = import.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    let carried: BTreeSet<&PortName> =
        tcp.filter_map(|port| exporter_port_name(import, shard, &port.name)).collect();
    let network =
        |endpoint: &StoredEndpoint| endpoint.network.clone().unwrap_or_else(|| cluster.network.clone());
    let carries = |endpoint: &StoredEndpoint| endpoint.ports.keys().any(|port| carried.contains(port));
    let routable = |endpoint: &&StoredEndpoint| !(shard.strict && endpoint.stray);
    let endpoints = || shard.endpoints.iter().filter(routable);
    let live: BTreeSet<NetworkName> = endpoints().filter(|e| e.ready && carries(e)).map(network).collect();
    let mut count = 0;
    for endpoint in endpoints().filter(|endpoint| endpoint.ports.contains_key(port)) {
        let network = network(endpoint);
        let is_eligible =
            if draining { endpoint.draining && !live.contains(&network) } else { endpoint.ready };
        count += u32::from(is_eligible && network != input.own.network && serves(&network));
    }
    count
}

fn nothing_remote_is_unverifiable(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let blind = input.candidates().filter(|(_, c)| {
        c.tier != Tier::Local && !input.peers().any(|peer| peer.name == c.cluster && peer.bundle.is_some())
    });
    blind
        .map(|(import, c)| error(&import.service, format!("the view has no trust bundle of {}", c.cluster)))
        .collect()
}

fn identities_are_the_exporters_own(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for (import, candidate) in input.candidates() {
        let Some(cluster) = input.state.cluster_named(&candidate.cluster) else { continue };
        let (identities, locality): (Vec<&SpiffeId>, _) = match &candidate.path {
            CandidateRoute::Direct { spiffe_id, locality, .. } => (spiffe_id.iter().collect(), locality),
            CandidateRoute::Gateway { identities, locality, .. } => (identities.iter().collect(), locality),
        };
        if identities.iter().any(|id| *id.trust_domain() != cluster.trust_domain) {
            notes.push(error(&import.service, format!("an identity is not of cluster {}", cluster.name)));
        }
        if effective_locality(locality, &cluster.locality) != *locality {
            notes.push(error(
                &import.service,
                format!("a candidate of cluster {} lost its locality", cluster.name),
            ));
        }
    }
    notes
}

fn peers_are_members(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let invalid = input.peers().filter(|peer| {
        let current = input.state.cluster_named(&peer.name).is_some_and(|cluster| cluster.id == peer.id);
        !current || (peer.id == input.own.id && peer.drain.is_none())
    });
    let invalid = invalid.map(|peer| error(format!("peer {}", peer.name), "it is not another member"));
    let described =
        |peer: &&Peer| peer.bundle.is_some() || !peer.gateways.is_empty() || !peer.probes.is_empty();
    let beyond = input.peers().filter(|peer| !peer.is_partner()).filter(described);
    let beyond = beyond.map(|peer| error(format!("peer {}", peer.name), "it is unrelated to this cluster"));
    invalid.chain(beyond).collect()
}

fn partners_are_peers(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let lacking = input.imports().flat_map(|import| &import.unreached);
    let lacking = lacking.filter(|(_, why)| **why == UnreachableReason::MissingPolicy).map(|(name, _)| name);
    let from: BTreeSet<&ClusterName> =
        input.imports().flat_map(|i| &i.clusters).chain(lacking).filter(|n| **n != input.own.name).collect();
    let to: BTreeSet<&ClusterName> = input
        .view
        .items
        .values()
        .filter_map(|item| match item {
            ViewItem::Export(export) => Some(export.importers.iter()),
            ViewItem::Import(_) | ViewItem::Peer(_) => None,
        })
        .flatten()
        .collect();
    let described =
        |flag: fn(&Peer) -> bool| input.peers().filter(|p| flag(p)).map(|p| &p.name).collect::<BTreeSet<_>>();
    let mut notes = Vec::new();
    if from != described(|peer| peer.exports_to_us) {
        notes.push(error(
            format!("cluster {}", input.own.name),
            "its peers do not match the clusters that it imports from",
        ));
    }
    // An export that lacks its required policy admits no importer, and they stay partners.
    let is_unready = |item: &ViewItem| matches!(item, ViewItem::Export(export) if export.ready.is_err());
    let importing = described(|peer| peer.imports_from_us);
    if to != importing && !(to.is_subset(&importing) && input.view.items.values().any(is_unready)) {
        notes.push(error(
            format!("cluster {}", input.own.name),
            "its peers do not match the clusters that import from it",
        ));
    }
    notes
}

fn importers_are_members(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for item in input.view.items.values() {
        let ViewItem::Export(export) = item else { continue };
        let invalid =
            |name: &&ClusterName| **name == input.own.name || input.state.cluster_named(name).is_none();
        for name in export.importers.iter().filter(invalid) {
            notes.push(error(
                &export.service,
                format!("{name} is listed as an importer but is not another member"),
            ));
        }
    }
    notes
}

fn routes_are_in_force(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let mut notes = Vec::new();
    for import in input.imports() {
        let Some(routing) = &import.routing else { continue };
        for (position, object) in routing.objects.iter().enumerate() {
            let sends = |name: &ClusterName| {
                let exporter = input.exporter(&import.service, name);
                exporter
                    .is_some_and(|(_, shard)| shard.export.routing().iter().any(|own| own.is_copy_of(object)))
            };
            let mut senders = routing.senders_of(position).peekable();
            if senders.peek().is_none()
                || !senders.all(sends)
                || !input.state.service_config(&import.service).includes(object)
            {
                notes.push(error(
                    &import.service,
                    format!("{} is not in force, or not sent by its senders", object.name),
                ));
            }
        }
    }
    notes
}

fn exporters_have_the_required_policy(input: &ViewCheckInput<'_>) -> Vec<InvariantViolation> {
    let unprotected = input.candidates().filter(|(import, candidate)| {
        let spec = input
            .exporter(&import.service, &candidate.cluster)
            .and_then(|(_, shard)| shard.export.spec.as_ref().ok());
        let required = input.state.service_config(&import.service).required_policy();
        required.zip(spec).is_some_and(|(policy, spec)| !spec.protection.enforced_policies.contains(policy))
    });
    unprotected
        .map(|(import, c)| error(&import.service, format!("cluster {} lacks the required policy", c.cluster)))
        .collect()
}
