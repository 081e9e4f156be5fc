//! Reachability of an import: which clients of the importing cluster can connect, and how to fix it when they cannot.
//!
//! Invariant: conditions, `explain` and proxies all use this module, so they cannot disagree.

use crate::identity::SpiffeId;
use crate::model::service::{InternalTrafficPolicy, Port, Protocol, ServiceType, Tier};
use crate::name::ClusterName;
use crate::view::{Candidate, CandidateRoute, Import, UnreachableReason};
use std::collections::{BTreeMap, BTreeSet};

/// The condition reason when no cluster has a ready endpoint.
pub const NO_READY_ENDPOINT: &str = "NoReadyEndpoint";

/// The data plane that accepts connections at the addresses of a cluster's imports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportDataplane {
    /// kube-proxy routes calls to imports, as do sidecars in the pods that have one.
    KubeProxy,
    /// Only sidecars route calls to imports, as in a cluster that is configured by manifest files instead of Kubernetes.
    Sidecars,
}

/// The facts besides the import itself that decide its reachability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReachContext {
    /// How the importing cluster routes calls to imports: with kube-proxy, or only with sidecars.
    pub dataplane: ImportDataplane,
    /// The import's clusters that have gateways, which terminate TLS for endpoints without a sidecar.
    pub terminating_gateways: BTreeSet<ClusterName>,
    /// Whether gateways of the importing cluster call other networks for clients without a sidecar.
    pub has_gateway_ports: bool,
}

impl ReachContext {
    /// Builds the reachability context of an import, assuming that no local gateway forwards calls for clients without a
    /// sidecar. `has_gateway` says whether a cluster has gateways.
    #[must_use]
    pub fn of(
        import: &Import,
        dataplane: ImportDataplane,
        has_gateway: impl Fn(&ClusterName) -> bool,
    ) -> Self {
        let terminating_gateways = import.clusters.iter().filter(|c| has_gateway(c)).cloned().collect();
        ReachContext { dataplane, terminating_gateways, has_gateway_ports: false }
    }

    /// Sets whether the importer's gateways call other networks for clients without a sidecar. This needs kube-proxy, which
    /// forwards those clients' connections to the gateways.
    #[must_use]
    pub fn with_gateway_ports(self, has_gateway_ports: bool) -> Self {
        ReachContext {
            has_gateway_ports: has_gateway_ports && self.dataplane == ImportDataplane::KubeProxy,
            ..self
        }
    }
}

/// How a sidecar reaches an endpoint in its own network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointIngress {
    /// The caller connects to the endpoint's sidecar, at this inbound port.
    Inbound(u16),
    /// Through a gateway of the endpoint's cluster, which terminates TLS for it.
    TerminatingGateway,
}

/// Chooses how a calling sidecar reaches an endpoint. `terminating_gateways` says whether the endpoint's cluster has
/// gateways that connect to it. On `None` the sidecar refuses its client, because it never sends plaintext.
#[must_use]
pub fn endpoint_ingress(inbound_port: Option<u16>, terminating_gateways: bool) -> Option<EndpointIngress> {
    inbound_port
        .map(EndpointIngress::Inbound)
        .or(terminating_gateways.then_some(EndpointIngress::TerminatingGateway))
}

/// Which clients, with or without a sidecar, can reach a candidate (an endpoint or gateway of an import).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientAccess {
    /// Whether clients with a sidecar can connect, or the reason why not.
    pub with_sidecar: Result<(), UnreachableReason>,
    /// Whether clients without a sidecar can connect, or the reason why not.
    pub without_sidecar: Result<(), UnreachableReason>,
}

/// A group of clients in an importing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClientGroup {
    /// All clients in the importing cluster, with or without a sidecar.
    All,
    /// Clients with a sidecar.
    WithSidecar,
    /// Clients without a sidecar.
    WithoutSidecar,
}

impl ClientGroup {
    /// The opening words of an unreachability message for this client group, such as "clients with a sidecar do not get".
    #[must_use]
    pub fn unreachable_phrase(self) -> &'static str {
        match self {
            ClientGroup::All => "no client gets",
            ClientGroup::WithSidecar => "clients with a sidecar do not get",
            ClientGroup::WithoutSidecar => "clients without a sidecar do not get",
        }
    }
}

impl ClientAccess {
    /// Which clients cannot reach the candidate, and why. `None` if all can.
    #[must_use]
    pub fn gap(&self, front: ImportDataplane) -> Option<(ClientGroup, UnreachableReason)> {
        match (self.with_sidecar, self.without_sidecar, front) {
            // In a sidecar-only cluster, every client has a sidecar.
            (with, _, ImportDataplane::Sidecars) => with.err().map(|why| (ClientGroup::All, why)),
            (Ok(()), without, _) => without.err().map(|why| (ClientGroup::WithoutSidecar, why)),
            (Err(why), Ok(()), _) => Some((ClientGroup::WithSidecar, why)),
            (Err(_), Err(why), _) => Some((ClientGroup::All, why)),
        }
    }

    /// Combines the reachability of two endpoints or gateways: a client group can connect if it reaches either one.
    fn or(self, other: ClientAccess) -> ClientAccess {
        let better = |a: Result<(), UnreachableReason>, b: Result<(), UnreachableReason>| match (a, b) {
            (Err(a), Err(b)) => Err(a.min(b)),
            _ => Ok(()),
        };
        ClientAccess {
            with_sidecar: better(self.with_sidecar, other.with_sidecar),
            without_sidecar: better(self.without_sidecar, other.without_sidecar),
        }
    }
}

/// The result for an endpoint or gateway that no client can reach, with or without a sidecar.
fn unreachable_for_all(why: UnreachableReason) -> ClientAccess {
    ClientAccess { with_sidecar: Err(why), without_sidecar: Err(why) }
}

/// Computes which clients can reach a candidate of an import.
#[must_use]
pub fn access(import: &Import, candidate: &Candidate, context: &ReachContext) -> ClientAccess {
    let serves = |tcp: bool| {
        let named = |port: &Port| match &candidate.path {
            CandidateRoute::Direct { ports, .. } => ports.contains_key(&port.name),
            CandidateRoute::Gateway { weights, .. } => weights.contains_key(&port.name),
        };
        import.ports.iter().any(|port| (port.protocol == Protocol::Tcp) == tcp && named(port))
    };
    let headless = import.service_type == ServiceType::Headless;
    let (inbound, identity, stray) = match &candidate.path {
        // Clients connect directly to the addresses from DNS, bypassing any sidecar.
        CandidateRoute::Direct { .. } if headless => {
            return ClientAccess { with_sidecar: Ok(()), without_sidecar: Ok(()) };
        }
        CandidateRoute::Gateway { .. } => return access_via_gateway(import, context, serves(true)),
        CandidateRoute::Direct { inbound_port, spiffe_id, stray, .. } => (*inbound_port, spiffe_id, *stray),
    };
    let local = import.internal_traffic_policy == InternalTrafficPolicy::Local;
    let without_sidecar = match context.dataplane {
        ImportDataplane::Sidecars => Err(UnreachableReason::NoSidecar),
        ImportDataplane::KubeProxy if local && candidate.tier != Tier::Local => {
            Err(UnreachableReason::KeptLocal)
        }
        ImportDataplane::KubeProxy => Ok(()),
    };
    let with_sidecar = match context.dataplane {
        _ if serves(true) => access_from_sidecar(
            inbound,
            identity.as_ref(),
            stray,
            context.terminating_gateways.contains(&candidate.cluster),
        ),
        ImportDataplane::Sidecars => Err(UnreachableReason::NotTcp),
        // Sidecars capture only TCP. Other protocols behave as without a sidecar.
        ImportDataplane::KubeProxy => without_sidecar,
    };
    ClientAccess { with_sidecar, without_sidecar }
}

/// Computes which clients can reach a cluster in another network. `carried` says whether its gateways forward any port of
/// the import.
fn access_via_gateway(import: &Import, context: &ReachContext, carried: bool) -> ClientAccess {
    let headless = import.service_type == ServiceType::Headless;
    if headless && !context.has_gateway_ports {
        return unreachable_for_all(UnreachableReason::NoAddress);
    }
    if !carried {
        return unreachable_for_all(UnreachableReason::NotTcp);
    }
    let without_sidecar = match import.internal_traffic_policy {
        _ if !context.has_gateway_ports => Err(UnreachableReason::NoSidecar),
        // `internalTrafficPolicy: Local` does not apply to a headless name, which resolves to the endpoints themselves.
        InternalTrafficPolicy::Local if !headless => Err(UnreachableReason::KeptLocal),
        _ => Ok(()),
    };
    ClientAccess { with_sidecar: Ok(()), without_sidecar }
}

fn access_from_sidecar(
    inbound: Option<u16>,
    identity: Option<&SpiffeId>,
    stray: bool,
    gateway: bool,
) -> Result<(), UnreachableReason> {
    match endpoint_ingress(inbound, gateway && !stray) {
        // An endpoint without an identity cannot be authenticated.
        Some(EndpointIngress::Inbound(_)) if identity.is_none() => Err(UnreachableReason::NoProxy),
        Some(EndpointIngress::Inbound(_) | EndpointIngress::TerminatingGateway) => Ok(()),
        None if gateway => Err(UnreachableReason::NotAllowed),
        None => Err(UnreachableReason::NoProxy),
    }
}

/// Why no client can reach an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreachableImport {
    /// The reasons for the import's status condition, separated by commas.
    pub reason: String,
    /// A message for users that names the unreachable clusters, the cause and the fix.
    pub message: String,
}

/// The exporters that some clients cannot reach, although the import as a whole is reachable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReachabilityGaps(BTreeMap<(ClientGroup, UnreachableReason), BTreeSet<ClusterName>>);

impl ReachabilityGaps {
    /// One sentence for each client group and reason, naming the unreachable clusters, without a full stop.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let sentences = self.0.iter().map(|((clients, why), clusters)| {
            format!("{} to {}: {}", clients.unreachable_phrase(), list(clusters), why.partial_text())
        });
        sentences.collect()
    }
}

/// Checks that some client of the importing cluster can connect to a service, and returns the clients that cannot.
///
/// # Errors
/// Fails if no client can: no endpoint is ready, or no ready one is reachable from here.
pub fn reach(import: &Import, context: &ReachContext) -> Result<ReachabilityGaps, UnreachableImport> {
    let helped =
        |why: UnreachableReason| if context.has_gateway_ports { why } else { of_headless(import, why) };
    let unseen = import.unreached.iter().map(|(cluster, why)| (cluster, unreachable_for_all(helped(*why))));
    let mut clusters: BTreeMap<&ClusterName, ClientAccess> = unseen.collect();
    for candidate in &import.candidates {
        let access = match candidate.tier {
            // An endpoint or gateway in a cluster that fails this cluster's health checks (`Tier::Avoided`) is tried as a
            // last resort, but does not count as reachable.
            Tier::Avoided => unreachable_for_all(UnreachableReason::LaneDown),
            Tier::Local | Tier::Remote => access(import, candidate, context),
        };
        clusters
            .entry(&candidate.cluster)
            .and_modify(|current| *current = current.or(access))
            .or_insert(access);
    }
    let mut gaps: BTreeMap<(ClientGroup, UnreachableReason), BTreeSet<ClusterName>> = BTreeMap::new();
    let mut reached = false;
    for (cluster, access) in &clusters {
        let gap = access.gap(context.dataplane);
        reached |= !matches!(gap, Some((ClientGroup::All, _)));
        if let Some(gap) = gap {
            gaps.entry(gap).or_default().insert(ClusterName::clone(cluster));
        }
    }
    if reached { Ok(ReachabilityGaps(gaps)) } else { Err(unreachable_import(import, gaps)) }
}

/// Picks the root cause for an unreachable headless import in another network. Its endpoints have no address without a
/// gateway in this cluster, so a remote gateway or a TCP port alone would not help.
fn of_headless(import: &Import, why: UnreachableReason) -> UnreachableReason {
    match why {
        UnreachableReason::NoGateway | UnreachableReason::NotTcp
            if import.service_type == ServiceType::Headless =>
        {
            UnreachableReason::NoAddress
        }
        other => other,
    }
}

fn unreachable_import(
    import: &Import,
    gaps: BTreeMap<(ClientGroup, UnreachableReason), BTreeSet<ClusterName>>,
) -> UnreachableImport {
    let whys: BTreeMap<UnreachableReason, BTreeSet<ClusterName>> =
        gaps.into_iter().map(|((_, why), clusters)| (why, clusters)).collect();
    if whys.is_empty() {
        let message = format!("no endpoint is ready in {}", list(&import.clusters));
        return UnreachableImport { reason: NO_READY_ENDPOINT.to_owned(), message };
    }
    let sentences: Vec<String> =
        whys.iter().map(|(why, clusters)| why.message(&list(clusters), &import.ports)).collect();
    UnreachableImport {
        reason: whys.keys().map(|why| why.reason()).collect::<Vec<_>>().join(","),
        message: format!("no ready endpoint is reached from this cluster. {}", sentences.join(". ")),
    }
}

fn list(clusters: &BTreeSet<ClusterName>) -> String {
    clusters.iter().map(ClusterName::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
