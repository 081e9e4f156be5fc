//! Why the endpoints of an exporter are unreachable.

use crate::model::service::Port;

/// Why clients do not get to an exporter's ready endpoints. Of several reasons the first is told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Unreached {
    /// They are in another network, and their cluster has no ready gateway there.
    NoGateway,
    /// They serve none of the import's ports.
    NoPort,
    /// Their cluster is withdrawn.
    ClusterWithdrawn,
    /// They are in another network, and serve no port of TCP.
    NotTcp,
    /// Their cluster published no trust bundle yet.
    NoBundle,
    /// They are in another network, and a headless name has no address for them: this cluster's gateways give them one.
    NoAddress,
    /// They have no inbound proxy, and their cluster no gateway that could stand in for one.
    NoProxy,
    /// They have addresses to which proxies do not connect: see [`crate::compute::report::Rejection::Stray`] and
    /// [`crate::compute::report::Rejection::OwnMachine`].
    NotAllowed,
    /// They are in another network, the client has no sidecar, and its own cluster has no gateway that calls for it.
    NoSidecar,
    /// They are in another cluster, and `internalTrafficPolicy` is `Local`.
    KeptLocal,
    /// The probes of the importing cluster do not get to their cluster.
    LaneDown,
}

impl Unreached {
    /// All of them.
    pub const ALL: [Unreached; 11] = [
        Unreached::NoGateway,
        Unreached::NoPort,
        Unreached::ClusterWithdrawn,
        Unreached::NotTcp,
        Unreached::NoBundle,
        Unreached::NoAddress,
        Unreached::NoProxy,
        Unreached::NotAllowed,
        Unreached::NoSidecar,
        Unreached::KeptLocal,
        Unreached::LaneDown,
    ];

    /// The reason in a condition.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Unreached::NoGateway => "NoGateway",
            Unreached::NoPort => "NoPort",
            Unreached::ClusterWithdrawn => "ClusterWithdrawn",
            Unreached::NotTcp => "NotTCP",
            Unreached::NoBundle => "NoBundle",
            Unreached::NoAddress => "NoAddress",
            Unreached::NoProxy => "NoProxy",
            Unreached::NotAllowed => "NotAllowed",
            Unreached::NoSidecar => "NoSidecar",
            Unreached::KeptLocal => "InternalTrafficPolicyLocal",
            Unreached::LaneDown => "LaneDown",
        }
    }

    /// What is wrong, without the way out.
    #[must_use]
    pub fn why(self) -> &'static str {
        match self {
            Unreached::NoGateway => "in another network, and without a ready gateway",
            Unreached::NoPort => "its endpoints serve none of the import's ports",
            Unreached::ClusterWithdrawn => "withdrawn, because nothing is heard of it",
            Unreached::NotTcp => "its endpoints serve no port of TCP, and proxies carry nothing else",
            Unreached::NoBundle => {
                "it has published no trust bundle yet, by which its endpoints could be verified"
            }
            Unreached::NoAddress => {
                "in another network, where a headless name has no address for its endpoints"
            }
            Unreached::NoProxy => {
                "its endpoints have no inbound proxy, and it has no gateway that could stand in for one"
            }
            Unreached::NotAllowed => {
                "proxies do not connect to the addresses of its endpoints: no pod there has them and the agent's option \
                 --allow-endpoints does not allow them, or they are loopback or link-local addresses"
            }
            Unreached::NoSidecar => "in another network, reached through proxies only",
            Unreached::KeptLocal => "internalTrafficPolicy Local keeps clients in their own cluster",
            Unreached::LaneDown => "the probes of this cluster do not get there",
        }
    }

    /// The way out.
    fn way_out(self) -> &'static str {
        match self {
            Unreached::NoGateway => {
                "give it a gateway with an address that this cluster reaches, or both clusters one network"
            }
            Unreached::NoPort => {
                "let its Service have one of them, by protocol and number, and its pods the target port, which its \
                 EndpointSlices must call as the Service does"
            }
            Unreached::ClusterWithdrawn => "its endpoints are back when it is",
            Unreached::NotTcp => {
                "give the Service a port of TCP, or, where both are Kubernetes clusters, give them one network"
            }
            Unreached::NoBundle => "its agent brings one when it connects",
            Unreached::NoAddress => {
                "run a gateway in this cluster (on Kubernetes by the value gateway.enabled), give both clusters one \
                 network, or the Service a cluster IP"
            }
            Unreached::NoProxy => "give its pods a sidecar, or the cluster a gateway",
            Unreached::NotAllowed => {
                "add them to this option of its agent, unless they are loopback or link-local addresses"
            }
            Unreached::NoSidecar => {
                "run a gateway in this cluster (gateway.enabled), give the client a sidecar, or both clusters one network"
            }
            Unreached::KeptLocal => "let the Service have the policy Cluster",
            Unreached::LaneDown => "look at its gateway's address, and at firewalls between the clusters",
        }
    }

    /// What is wrong where other clients get there. The way out is told where it is in the importing cluster.
    pub(crate) fn gap(self) -> String {
        match self {
            Unreached::NoSidecar => format!("{}; {}", self.why(), self.way_out()),
            other => other.why().to_owned(),
        }
    }

    /// What is wrong with these clusters, and the way out.
    pub(crate) fn sentence(self, clusters: &str, ports: &[Port]) -> String {
        let (mut why, way_out) = (self.why().to_owned(), self.way_out());
        if self == Unreached::NoPort {
            let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
            why.push_str(&format!(" ({})", ports.join(", ")));
        }
        format!("{clusters}: {why}; {way_out}")
    }
}
