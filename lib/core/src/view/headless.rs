//! The endpoints of a headless import, which clients call one by one.
//!
//! Invariant: readiness decides only whether DNS returns an endpoint. Its address, its ports and its route last as long as it does.

use super::{Candidate, CandidateRoute, Import};
use crate::model::service::{Port, Protocol, Tier};
use crate::name::{ClusterName, EndpointId, Hostname, PortName};
use std::collections::BTreeMap;

/// What the candidates of a headless import leave out.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeadlessEndpoints {
    /// Every endpoint in another network that has a TCP port, also while it is not ready or its cluster is unreachable.
    pub remote: Vec<RemoteEndpoint>,
    /// The routes to the endpoints of other clusters that are not ready. They get only calls that name one of them.
    pub unready: Vec<Candidate>,
}

/// An endpoint in another network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteEndpoint {
    /// The endpoint's cluster.
    pub cluster: ClusterName,
    /// The endpoint's ID.
    pub id: EndpointId,
    /// The target port for each of the import's TCP ports that the endpoint serves.
    pub ports: BTreeMap<PortName, u16>,
}

/// An endpoint in another network, as the importing cluster's clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteInstance<'a> {
    /// The endpoint's cluster.
    pub cluster: &'a ClusterName,
    /// Set while the endpoint is ready and a gateway leads to it.
    pub ready: Option<ReadyInstance<'a>>,
    /// The ports on which it can be called.
    pub ports: Vec<InstancePort<'a>>,
}

/// What DNS and EndpointSlices say of a ready endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadyInstance<'a> {
    /// The endpoint's failover tier.
    pub tier: Tier,
    /// The endpoint's hostname.
    pub hostname: Option<&'a Hostname>,
}

/// A port of an endpoint in another network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstancePort<'a> {
    /// The import's port.
    pub port: &'a Port,
    /// The port on which the endpoint listens.
    pub target: u16,
}

impl<'a> RemoteInstance<'a> {
    /// The other port of the import that has the number of this one's target port, and leads elsewhere.
    #[must_use]
    pub fn collision(&self, of: InstancePort<'_>) -> Option<InstancePort<'a>> {
        self.ports.iter().copied().find(|other| other.port.port == of.target && other.target != of.target)
    }

    /// The number that clients dial: the target port, as in the endpoint's own cluster, unless that collides.
    #[must_use]
    pub fn dialled_port(&self, of: InstancePort<'_>) -> u16 {
        if self.collision(of).is_some() { of.port.port } else { of.target }
    }

    /// [`Self::dialled_port`] of each port, by name.
    #[must_use]
    pub fn dialled_ports(&self) -> BTreeMap<PortName, u16> {
        self.ports.iter().map(|it| (it.port.name.clone(), self.dialled_port(*it))).collect()
    }
}

impl Import {
    /// The routes for calls that name an endpoint: the candidates, and those to endpoints that are not ready.
    pub fn endpoint_routes(&self) -> impl Iterator<Item = &Candidate> {
        self.candidates.iter().chain(self.headless.iter().flat_map(|headless| &headless.unready))
    }

    /// The endpoints of a headless import in other networks. Servers before 0.5 name only ready ones, without their target ports.
    #[must_use]
    pub fn remote_instances(&self) -> BTreeMap<&EndpointId, RemoteInstance<'_>> {
        let ports = |target: &dyn Fn(&Port) -> Option<u16>| {
            let tcp = self.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
            tcp.filter_map(|port| Some(InstancePort { port, target: target(port)? })).collect()
        };
        let mut instances = BTreeMap::new();
        for RemoteEndpoint { cluster, id, ports: targets } in self.headless.iter().flat_map(|it| &it.remote) {
            let ports = ports(&|port| targets.get(&port.name).copied());
            instances.insert(id, RemoteInstance { cluster, ready: None, ports });
        }
        for Candidate { cluster, tier, path, .. } in &self.candidates {
            let CandidateRoute::Gateway { weights, endpoints, .. } = path else { continue };
            for (id, hostname) in endpoints {
                let instance = instances.entry(id).or_insert_with(|| {
                    let ports = ports(&|port| weights.contains_key(&port.name).then_some(port.port));
                    RemoteInstance { cluster, ready: None, ports }
                });
                instance.ready.get_or_insert(ReadyInstance { tier: *tier, hostname: hostname.as_ref() });
            }
        }
        instances
    }
}
