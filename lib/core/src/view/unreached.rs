//! Why the endpoints of an exporter are unreachable.

use crate::model::service::Port;

/// Why clients cannot reach an exporter's ready endpoints. If several reasons apply, the first is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum UnreachableReason {
    /// The endpoints are in another network, and their cluster has no ready gateway there.
    NoGateway,
    /// The endpoints serve none of the import's ports.
    NoPort,
    /// The exporting cluster is withdrawn: its agent is silent, and other clusters cannot reach it.
    ClusterWithdrawn,
    /// The endpoints are in another network and serve no TCP port.
    NotTcp,
    /// The exporter has not published a trust bundle yet.
    NoBundle,
    /// The import is headless and its endpoints are in another network, so DNS has no local address for them. Only this
    /// cluster's gateways can provide one.
    NoAddress,
    /// The endpoints have no sidecar, and their cluster has no gateway that could terminate TLS for them.
    NoProxy,
    /// Proxies do not connect to the endpoints' addresses: see [`crate::compute::report::RejectionReason::Stray`] and
    /// [`crate::compute::report::RejectionReason::OwnMachine`].
    NotAllowed,
    /// The endpoints are in another network, the client has no sidecar, and its cluster has no gateway that calls for it.
    NoSidecar,
    /// The endpoints are in another cluster, and `internalTrafficPolicy` is `Local`.
    KeptLocal,
    /// Health checks report the lane (the path from the importing to the exporting cluster) as down.
    LaneDown,
    /// The exporter lacks the AccessPolicy that the service requires.
    MissingPolicy,
    /// The exporter's identity grant does not cover the service's namespace.
    OutsideIdentityGrant,
}

impl UnreachableReason {
    /// All reasons why an exporter's endpoints can be unreachable.
    pub const ALL: [UnreachableReason; 13] = [
        UnreachableReason::NoGateway,
        UnreachableReason::NoPort,
        UnreachableReason::ClusterWithdrawn,
        UnreachableReason::NotTcp,
        UnreachableReason::NoBundle,
        UnreachableReason::NoAddress,
        UnreachableReason::NoProxy,
        UnreachableReason::NotAllowed,
        UnreachableReason::NoSidecar,
        UnreachableReason::KeptLocal,
        UnreachableReason::LaneDown,
        UnreachableReason::MissingPolicy,
        UnreachableReason::OutsideIdentityGrant,
    ];

    /// The `reason` value for a Kubernetes condition.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            UnreachableReason::NoGateway => "NoGateway",
            UnreachableReason::NoPort => "NoPort",
            UnreachableReason::ClusterWithdrawn => "ClusterWithdrawn",
            UnreachableReason::NotTcp => "NotTCP",
            UnreachableReason::NoBundle => "NoBundle",
            UnreachableReason::NoAddress => "NoAddress",
            UnreachableReason::NoProxy => "NoProxy",
            UnreachableReason::NotAllowed => "NotAllowed",
            UnreachableReason::NoSidecar => "NoSidecar",
            UnreachableReason::KeptLocal => "InternalTrafficPolicyLocal",
            UnreachableReason::LaneDown => "LaneDown",
            UnreachableReason::MissingPolicy => "MissingPolicy",
            UnreachableReason::OutsideIdentityGrant => "OutsideIdentityGrant",
        }
    }

    /// The text that says why the endpoints are unreachable, without the fix.
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            UnreachableReason::NoGateway => "in another network, and without a ready gateway",
            UnreachableReason::NoPort => "its endpoints serve none of the import's ports",
            UnreachableReason::ClusterWithdrawn => {
                "withdrawn, because its agent is silent and other clusters cannot reach it"
            }
            UnreachableReason::NotTcp => "its endpoints serve no TCP port, and proxies carry only TCP",
            UnreachableReason::NoBundle => {
                "it has not yet published the trust bundle needed to verify its endpoints"
            }
            UnreachableReason::NoAddress => {
                "in another network, where a headless name has no address for its endpoints"
            }
            UnreachableReason::NoProxy => {
                "its endpoints have no inbound proxy, and it has no gateway that could terminate TLS for them"
            }
            UnreachableReason::NotAllowed => {
                "proxies do not connect to the addresses of its endpoints: no pod there has them and the agent's option \
                 --allow-endpoints does not allow them, or they are loopback or link-local addresses"
            }
            UnreachableReason::NoSidecar => "in another network, reached through proxies only",
            UnreachableReason::KeptLocal => "internalTrafficPolicy Local keeps clients in their own cluster",
            UnreachableReason::LaneDown => "probes from this cluster fail",
            UnreachableReason::MissingPolicy => "it lacks the AccessPolicy that the service requires",
            UnreachableReason::OutsideIdentityGrant => {
                "its identity grant does not cover the service's namespace"
            }
        }
    }

    /// The advice on how to make the endpoints reachable.
    fn remedy(self) -> &'static str {
        match self {
            UnreachableReason::NoGateway => {
                "give it a gateway with an address that this cluster can reach, or put both clusters in one network"
            }
            UnreachableReason::NoPort => {
                "add one of them (same protocol and number) to its Service, expose the target port on its \
                 pods, and use the same port name in the Service and its EndpointSlices"
            }
            UnreachableReason::ClusterWithdrawn => "its endpoints return when the cluster recovers",
            UnreachableReason::NotTcp => {
                "give the Service a TCP port, or, where both are Kubernetes clusters, give them one network"
            }
            UnreachableReason::NoBundle => "its agent publishes one when it connects",
            UnreachableReason::NoAddress => {
                "run a gateway in this cluster (on Kubernetes with the value gateway.enabled), put both \
                 clusters in one network, or give the Service a cluster IP"
            }
            UnreachableReason::NoProxy => "add a sidecar to its pods, or a gateway to the cluster",
            UnreachableReason::NotAllowed => {
                "add them to this option of its agent, unless they are loopback or link-local addresses"
            }
            UnreachableReason::NoSidecar => {
                "run a gateway in this cluster (gateway.enabled), give the client a sidecar, or put both \
                 clusters in one network"
            }
            UnreachableReason::MissingPolicy => {
                "apply there the policy that sealane.dev/require-policy names"
            }
            UnreachableReason::OutsideIdentityGrant => {
                "remove that cluster, and add it again with the namespace in --identities"
            }
            UnreachableReason::KeptLocal => "set the Service's internalTrafficPolicy to Cluster",
            UnreachableReason::LaneDown => {
                "check its gateway's address, and the firewalls between the clusters"
            }
        }
    }

    /// The message for when only some clients cannot reach the endpoints. It includes the fix if that is in the importing
    /// cluster.
    pub(crate) fn partial_text(self) -> String {
        match self {
            UnreachableReason::NoSidecar => format!("{}; {}", self.cause(), self.remedy()),
            other => other.cause().to_owned(),
        }
    }

    /// The full message on why these clusters are unreachable, and how to fix it.
    pub(crate) fn message(self, clusters: &str, ports: &[Port]) -> String {
        if self == UnreachableReason::NotTcp && ports.is_empty() {
            return format!(
                "{clusters}: in another network, and the Service declares no ports; gateways carry only declared TCP ports, so \
                 declare each port that clients use in the Service"
            );
        }
        let (mut why, way_out) = (self.cause().to_owned(), self.remedy());
        if self == UnreachableReason::NoPort {
            let ports: Vec<String> = ports.iter().map(ToString::to_string).collect();
            why.push_str(&format!(" ({})", ports.join(", ")));
        }
        format!("{clusters}: {why}; {way_out}")
    }
}
