//! Whether an import leads anywhere from the cluster that imports it, for which clients, and what to do where it does not.
//!
//! Law: conditions, `explain` and proxies ask this module, so that what one promises another does not refuse.

use crate::identity::SpiffeId;
use crate::model::service::{InternalTrafficPolicy, Port, Protocol, ServiceType, Tier};
use crate::name::ClusterName;
use crate::view::{Candidate, Import, Path, Unreached};
use std::collections::{BTreeMap, BTreeSet};

/// The reason in a condition where no endpoint is ready anywhere.
pub const NO_READY_ENDPOINT: &str = "NoReadyEndpoint";

/// Who takes connections at the addresses of a cluster's imports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Front {
    /// kube-proxy does, and sidecars for the pods that have one.
    KubeProxy,
    /// Nobody but sidecars: the cluster is described by manifests.
    Sidecars,
}

/// What tells whether an import leads anywhere, beside the import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ground {
    /// Who takes connections.
    pub front: Front,
    /// Of the import's clusters those that have gateways, which stand in for endpoints without an inbound proxy.
    pub stand_ins: BTreeSet<ClusterName>,
    /// Whether gateways of the importing cluster call other networks for clients without a sidecar.
    pub doors: bool,
}

impl Ground {
    /// The ground of an import; `stands_in` says whether a cluster has gateways. Nobody calls other networks for clients
    /// without a sidecar.
    #[must_use]
    pub fn of(import: &Import, front: Front, stands_in: impl Fn(&ClusterName) -> bool) -> Self {
        let stand_ins = import.clusters.iter().filter(|c| stands_in(c)).cloned().collect();
        Ground { front, stand_ins, doors: false }
    }

    /// The same where gateways of the importing cluster call other networks for such clients, or do not. They take these
    /// calls from kube-proxy.
    #[must_use]
    pub fn with_doors(self, doors: bool) -> Self {
        Ground { doors: doors && self.front == Front::KubeProxy, ..self }
    }
}

/// How a sidecar gets to an endpoint of its own network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Door {
    /// By the endpoint's inbound proxy, at this port.
    Inbound(u16),
    /// By a gateway of its cluster, which stands in for an inbound proxy.
    StandIn,
}

/// The door of an endpoint with this inbound proxy; `stand_ins` says whether its cluster has gateways that connect to it. Where
/// there is none a sidecar refuses its client: it sends nothing in plain text.
#[must_use]
pub fn door(inbound_port: Option<u16>, stand_ins: bool) -> Option<Door> {
    inbound_port.map(Door::Inbound).or(stand_ins.then_some(Door::StandIn))
}

/// Who gets to a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    /// Clients that have a sidecar.
    pub with_sidecar: Result<(), Unreached>,
    /// Clients that have none.
    pub without: Result<(), Unreached>,
}

/// Clients of an importing cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Clients {
    /// All of them.
    All,
    /// Those that have a sidecar.
    WithSidecar,
    /// Those that have none.
    WithoutSidecar,
}

impl Clients {
    /// That they do not get to something, which follows.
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
    /// Who does not get there, and why; `None` where everybody does.
    #[must_use]
    pub fn gap(&self, front: Front) -> Option<(Clients, Unreached)> {
        match (self.with_sidecar, self.without, front) {
            // Where nobody but sidecars takes connections there are no other clients.
            (with, _, Front::Sidecars) => with.err().map(|why| (Clients::All, why)),
            (Ok(()), without, _) => without.err().map(|why| (Clients::WithoutSidecar, why)),
            (Err(why), Ok(()), _) => Some((Clients::WithSidecar, why)),
            (Err(_), Err(why), _) => Some((Clients::All, why)),
        }
    }

    /// Who gets to one of two places.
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

/// Nobody gets there.
fn nobody(why: Unreached) -> Access {
    Access { with_sidecar: Err(why), without: Err(why) }
}

/// Who gets to a candidate of an import.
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
        // Clients connect to what the name answers, past any sidecar.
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
        // Sidecars take nothing but TCP; the rest goes as if there were none.
        Front::KubeProxy => without,
    };
    Access { with_sidecar, without }
}

/// Who gets to a cluster of another network, whose gateways carry a port of the import or none.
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
        // The policy says nothing of a name that answers with the endpoints themselves.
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
        // Nobody could prove to be an endpoint without an identity.
        Some(Door::Inbound(_)) if identity.is_none() => Err(Unreached::NoProxy),
        Some(Door::Inbound(_) | Door::StandIn) => Ok(()),
        None if gateway => Err(Unreached::NotAllowed),
        None => Err(Unreached::NoProxy),
    }
}

/// Why an import leads nowhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutOfReach {
    /// The reasons, joined by commas.
    pub reason: String,
    /// For people: the clusters, why, and the way out.
    pub message: String,
}

/// The clusters of an import that clients do not get to, though some client gets to one of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gaps(BTreeMap<(Clients, Unreached), BTreeSet<ClusterName>>);

impl Gaps {
    /// A sentence for each, without a full stop.
    #[must_use]
    pub fn sentences(&self) -> Vec<String> {
        let told = self.0.iter().map(|((clients, why), clusters)| {
            format!("{} to {}: {}", clients.are_kept_from(), list(clusters), why.gap())
        });
        told.collect()
    }
}

/// Whether a client of the importing cluster can connect to a service, and which ones can not.
///
/// # Errors
/// When none can: no endpoint is ready, or none of those that are is reached from here.
pub fn reach(import: &Import, ground: &Ground) -> Result<Gaps, OutOfReach> {
    let helped = |why: Unreached| if ground.doors { why } else { of_headless(import, why) };
    let unseen = import.unreached.iter().map(|(cluster, why)| (cluster, nobody(helped(*why))));
    let mut clusters: BTreeMap<&ClusterName, Access> = unseen.collect();
    for candidate in &import.candidates {
        let access = match candidate.tier {
            // A last resort is tried, and not promised.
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

/// No gateway and no port there helps a headless name in another network, while this cluster has no gateway itself.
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
