//! Reachability of an import: which clients of the importing cluster can connect, and how to fix it when they cannot.
//!
//! Invariant: conditions, `explain` and proxies all use this module, so they cannot disagree.

use crate::identity::SpiffeId;
use crate::model::service::{InternalTrafficPolicy, Port, Protocol, ServiceType, Tier};
use crate::name::ClusterName;
use crate::view::{Candidate, Import, Path, Unreached};
use std::collections::{BTreeMap, BTreeSet};

/// The condition reason when no cluster has a ready endpoint.
pub const NO_READY_ENDPOINT: &str = "NoReadyEndpoint";

/// The data plane that accepts connections at the addresses of a cluster's imports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Front {
    /// kube-proxy, plus sidecars for the pods that have one.
    KubeProxy,
    /// Only sidecars, as in a manifest cluster.
    Sidecars,
}

/// The facts besides the import itself that decide its reachability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ground {
    /// The importer's data plane.
    pub front: Front,
    /// The import's clusters that have gateways, which terminate TLS for endpoints without a sidecar.
    pub stand_ins: BTreeSet<ClusterName>,
    /// Whether gateways of the importing cluster call other networks for clients without a sidecar.
    pub doors: bool,
}

impl Ground {
    /// Builds the context for an import, without gateway ports for clients that have no sidecar. `has_gateway` says whether
    /// a cluster has gateways.
    #[must_use]
    pub fn of(import: &Import, front: Front, stands_in: impl Fn(&ClusterName) -> bool) -> Self {
        let stand_ins = import.clusters.iter().filter(|c| stands_in(c)).cloned().collect();
        Ground { front, stand_ins, doors: false }
    }

    /// Sets whether the importer's gateways call other networks for clients without a sidecar. This needs kube-proxy, which
    /// forwards these calls to them.
    #[must_use]
    pub fn with_doors(self, doors: bool) -> Self {
        Ground { doors: doors && self.front == Front::KubeProxy, ..self }
    }
}

/// How a sidecar reaches an endpoint in its own network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Door {
    /// Through the endpoint's sidecar, at this inbound port.
    Inbound(u16),
    /// Through a gateway of the endpoint's cluster, which terminates TLS for it.
    StandIn,
}

/// Chooses how to reach an endpoint. `terminating_gateways` says whether its cluster has gateways that connect to it. On
/// `None` a sidecar refuses its client, because it never sends plaintext.
#[must_use]
pub fn door(inbound_port: Option<u16>, stand_ins: bool) -> Option<Door> {
    inbound_port.map(Door::Inbound).or(stand_ins.then_some(Door::StandIn))
}

/// Which clients can reach a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    /// Whether clients with a sidecar can connect, or the reason why not.
    pub with_sidecar: Result<(), Unreached>,
    /// Clients that have no sidecar.
    pub without: Result<(), Unreached>,
}

/// A group of clients in an importing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Clients {
    /// All reasons.
    All,
    /// Clients with a sidecar.
    WithSidecar,
    /// Clients without a sidecar.
    WithoutSidecar,
}

impl Clients {
    /// The start of a sentence that says these clients cannot reach something.
    #[must_use]
    pub fn are_kept_from(self) -> &'static str {
        match self {
            Clients::All => "no client gets",
            Clients::WithSidecar => "clients with a sidecar do not get",
            Clients::WithoutSidecar => "clients without a sidecar do not get",
        }
    }
}

impl Access {
    /// Which clients cannot reach the candidate, and why. `None` if all can.
    #[must_use]
    pub fn gap(&self, front: Front) -> Option<(Clients, Unreached)> {
        match (self.with_sidecar, self.without, front) {
            // In a sidecar-only cluster, every client has a sidecar.
            (with, _, Front::Sidecars) => with.err().map(|why| (Clients::All, why)),
            (Ok(()), without, _) => without.err().map(|why| (Clients::WithoutSidecar, why)),
            (Err(why), Ok(()), _) => Some((Clients::WithSidecar, why)),
            (Err(_), Err(why), _) => Some((Clients::All, why)),
        }
    }

    /// Which clients can reach at least one of two candidates.
    fn or(self, other: Access) -> Access {
        let better = |a: Result<(), Unreached>, b: Result<(), Unreached>| match (a, b) {
            (Err(a), Err(b)) => Err(a.min(b)),
            _ => Ok(()),
        };
        Access {
            with_sidecar: better(self.with_sidecar, other.with_sidecar),
            without: better(self.without, other.without),
        }
    }
}

/// Access for a candidate that no client can reach.
fn nobody(why: Unreached) -> Access {
    Access { with_sidecar: Err(why), without: Err(why) }
}

/// Computes which clients can reach a candidate of an import.
#[must_use]
pub fn access(import: &Import, candidate: &Candidate, ground: &Ground) -> Access {
    let serves = |tcp: bool| {
        let named = |port: &Port| match &candidate.path {
            Path::Direct { ports, .. } => ports.contains_key(&port.name),
            Path::Gateway { weights, .. } => weights.contains_key(&port.name),
        };
        import.ports.iter().any(|port| (port.protocol == Protocol::Tcp) == tcp && named(port))
    };
    let headless = import.service_type == ServiceType::Headless;
    let (inbound, identity, stray) = match &candidate.path {
        // Clients connect directly to the addresses from DNS, bypassing any sidecar.
        Path::Direct { .. } if headless => return Access { with_sidecar: Ok(()), without: Ok(()) },
        Path::Gateway { .. } => return across(import, ground, serves(true)),
        Path::Direct { inbound_port, spiffe_id, stray, .. } => (*inbound_port, spiffe_id, *stray),
    };
    let local = import.internal_traffic_policy == InternalTrafficPolicy::Local;
    let without = match ground.front {
        Front::Sidecars => Err(Unreached::NoSidecar),
        Front::KubeProxy if local && candidate.tier != Tier::Local => Err(Unreached::KeptLocal),
        Front::KubeProxy => Ok(()),
    };
    let with_sidecar = match ground.front {
        _ if serves(true) => {
            by_sidecar(inbound, identity.as_ref(), stray, ground.stand_ins.contains(&candidate.cluster))
        }
        Front::Sidecars => Err(Unreached::NotTcp),
        // Sidecars capture only TCP. Other protocols behave as without a sidecar.
        Front::KubeProxy => without,
    };
    Access { with_sidecar, without }
}

/// Computes which clients can reach a cluster in another network. `carried` says whether its gateways forward any port of
/// the import.
fn across(import: &Import, ground: &Ground, carried: bool) -> Access {
    let headless = import.service_type == ServiceType::Headless;
    if headless && !ground.doors {
        return nobody(Unreached::NoAddress);
    }
    if !carried {
        return nobody(Unreached::NotTcp);
    }
    let without = match import.internal_traffic_policy {
        _ if !ground.doors => Err(Unreached::NoSidecar),
        // The policy does not apply to a headless name, which resolves to the endpoints themselves.
        InternalTrafficPolicy::Local if !headless => Err(Unreached::KeptLocal),
        _ => Ok(()),
    };
    Access { with_sidecar: Ok(()), without }
}

fn by_sidecar(
    inbound: Option<u16>,
    identity: Option<&SpiffeId>,
    stray: bool,
    gateway: bool,
) -> Result<(), Unreached> {
    match door(inbound, gateway && !stray) {
        // An endpoint without an identity cannot be authenticated.
        Some(Door::Inbound(_)) if identity.is_none() => Err(Unreached::NoProxy),
        Some(Door::Inbound(_) | Door::StandIn) => Ok(()),
        None if gateway => Err(Unreached::NotAllowed),
        None => Err(Unreached::NoProxy),
    }
}

/// Why no client can reach an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutOfReach {
    /// The condition reasons, separated by commas.
    pub reason: String,
    /// For users: the clusters, the cause and the fix.
    pub message: String,
}

/// The exporters that some clients cannot reach, although the import as a whole is reachable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gaps(BTreeMap<(Clients, Unreached), BTreeSet<ClusterName>>);

impl Gaps {
    /// One sentence per gap, without a full stop.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let told = self.0.iter().map(|((clients, why), clusters)| {
            format!("{} to {}: {}", clients.are_kept_from(), list(clusters), why.gap())
        });
        told.collect()
    }
}

/// Checks that some client of the importing cluster can connect to a service, and returns the clients that cannot.
///
/// # Errors
/// Fails if no client can: no endpoint is ready, or no ready one is reachable from here.
pub fn reach(import: &Import, ground: &Ground) -> Result<Gaps, OutOfReach> {
    let helped = |why: Unreached| if ground.doors { why } else { of_headless(import, why) };
    let unseen = import.unreached.iter().map(|(cluster, why)| (cluster, nobody(helped(*why))));
    let mut clusters: BTreeMap<&ClusterName, Access> = unseen.collect();
    for candidate in &import.candidates {
        let access = match candidate.tier {
            // An avoided candidate is tried as a last resort, but does not count as reachable.
            Tier::Avoided => nobody(Unreached::LaneDown),
            Tier::Local | Tier::Remote => access(import, candidate, ground),
        };
        clusters.entry(&candidate.cluster).and_modify(|known| *known = known.or(access)).or_insert(access);
    }
    let mut gaps: BTreeMap<(Clients, Unreached), BTreeSet<ClusterName>> = BTreeMap::new();
    let mut reached = false;
    for (cluster, access) in &clusters {
        let gap = access.gap(ground.front);
        reached |= !matches!(gap, Some((Clients::All, _)));
        if let Some(gap) = gap {
            gaps.entry(gap).or_default().insert(ClusterName::clone(cluster));
        }
    }
    if reached { Ok(Gaps(gaps)) } else { Err(nowhere(import, gaps)) }
}

/// For a headless import in another network, reports the root cause: without a gateway in this cluster, a remote gateway or
/// TCP port would not help.
fn of_headless(import: &Import, why: Unreached) -> Unreached {
    match why {
        Unreached::NoGateway | Unreached::NotTcp if import.service_type == ServiceType::Headless => {
            Unreached::NoAddress
        }
        other => other,
    }
}

fn nowhere(import: &Import, gaps: BTreeMap<(Clients, Unreached), BTreeSet<ClusterName>>) -> OutOfReach {
    let whys: BTreeMap<Unreached, BTreeSet<ClusterName>> =
        gaps.into_iter().map(|((_, why), clusters)| (why, clusters)).collect();
    if whys.is_empty() {
        let message = format!("no endpoint is ready in {}", list(&import.clusters));
        return OutOfReach { reason: NO_READY_ENDPOINT.to_owned(), message };
    }
    let sentences: Vec<String> =
        whys.iter().map(|(why, clusters)| why.sentence(&list(clusters), &import.ports)).collect();
    OutOfReach {
        reason: whys.keys().map(|why| why.reason()).collect::<Vec<_>>().join(","),
        message: format!("no ready endpoint is reached from this cluster. {}", sentences.join(". ")),
    }
}

fn list(clusters: &BTreeSet<ClusterName>) -> String {
    clusters.iter().map(ClusterName::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
