//! Observed calls as agents and servers exchange them, and the suggestions and refusals that follow from them.

use crate::Freshness;
use crate::access::AccessVerdict;
use sealane_core::diagnostics::observed::NameCaveat;
use sealane_route::egress::{HostName, ObservedHost};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use utoipa::ToSchema;

/// The response of `GET /api/v1/suggestions/{namespace}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Suggestion {
    /// How up to date this response is.
    #[serde(flatten)]
    pub freshness: Freshness,
    /// What the policies are based on.
    pub coverage: CallCoverage,
    /// AccessPolicies and EgressPolicies in audit mode, as Kubernetes objects.
    #[schema(value_type = Vec<Object>)]
    pub policies: Vec<serde_json::Value>,
    /// The same policies as YAML, with the coverage and each rule's evidence in comments.
    pub yaml: String,
}

/// Which connections a suggestion or a preview knows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct CallCoverage {
    /// The time since which each cluster has observed connections.
    pub since: BTreeMap<String, String>,
    /// Whether an agent did not answer, or connections were dropped at a limit.
    pub incomplete: bool,
    /// What could not be seen.
    pub gaps: Vec<String>,
}

/// A caller or an outside destination that policies would refuse.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct RefusedCall {
    /// `denied`, or `conditional` if the result depends on something that is not recorded, such as a path.
    pub verdict: AccessVerdict,
    /// The cluster that has the policies.
    pub cluster: String,
    /// The caller, usually as `CLUSTER/NAMESPACE/SERVICEACCOUNT`.
    pub caller: String,
    /// A service or a workload with the pod's port, or an outside host with its port.
    pub destination: String,
    /// The failover after which the connection would be made; absent if it is made today.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<Failover>,
    /// The policy and its reason.
    pub reason: String,
    /// The time since the connection, or the one that would fail over, was last seen.
    pub last_seen_age_ms: u64,
}

/// A move of traffic between two clusters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Failover {
    /// The cluster in which the connection was seen.
    pub from: String,
    /// The cluster that takes over.
    pub to: String,
}

impl std::fmt::Display for Failover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "if {} fails over to {}", self.from, self.to)
    }
}

/// Selects observed calls.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CallFilter {
    /// The namespaces of the workloads and of the called imports. The agent's namespace selects all.
    pub namespaces: BTreeSet<String>,
    /// Leaves out the calls that were last seen longer ago.
    pub max_age_ms: Option<u64>,
    /// Leaves out all but the callers of exports and imports.
    pub only_exports: bool,
}

/// What one agent replica has observed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterCalls {
    /// The start of the observation, in milliseconds since 1970.
    pub since_ms: u64,
    /// Whether the filter names the agent's namespace.
    pub is_cluster_wide: bool,
    /// The present workloads, and the former ones that have calls.
    pub workloads: Vec<WorkloadCalls>,
    /// The calls to the selected imports, from all namespaces.
    pub imports: Vec<ImportCall>,
    /// The ServiceAccounts behind each Service of any namespace. A Service that is scaled to zero may have none.
    pub accounts: BTreeMap<String, BTreeSet<String>>,
    /// Whether calls were dropped at a limit.
    pub incomplete: bool,
    /// What the proxies could not see.
    pub gaps: BTreeSet<String>,
}

/// Something that policies select as a whole.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Workload {
    /// Its namespace.
    pub namespace: String,
    /// The pods' ServiceAccount. For the other kinds, the name of the service.
    pub name: String,
    /// Its kind.
    pub kind: WorkloadKind,
    /// The labels that the pods share.
    pub labels: BTreeMap<String, String>,
}

/// The kind of a [`Workload`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkloadKind {
    /// Pods.
    Pods,
    /// The endpoints of a Service that are no pods.
    Endpoints,
    /// A ForeignService of the type `External`.
    Exit,
}

/// A workload and its calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadCalls {
    /// The workload.
    pub workload: Workload,
    /// Whether it exists now.
    pub is_present: bool,
    /// Whether it has a meshed pod now.
    pub is_meshed: bool,
    /// The Service ports that lead to it.
    pub ports: BTreeSet<ServedPort>,
    /// The enforced AccessPolicies that select it.
    pub enforced_policies: Vec<String>,
    /// Its calls.
    pub calls: Vec<SeenCall>,
}

/// A Service port, and the workload's port behind it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServedPort {
    /// The service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The Service port.
    pub port: u16,
    /// The workload's port.
    pub app_port: u16,
}

/// A kind of connection that a workload accepts or makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenCall {
    /// The other end.
    pub peer: Peer,
    /// The called port of the workload, or of the outside host.
    pub port: u16,
    /// When it was last seen, in milliseconds since 1970.
    pub last_ms: u64,
    /// The failover after which it is expected; `None` if it was seen at this workload. Only the servers know it.
    #[serde(skip)]
    pub failover: Option<Failover>,
}

/// The other end of a workload's connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Peer {
    /// A caller with a certificate.
    Mtls {
        /// The caller.
        caller: MtlsCaller,
        /// The service that it called, if any.
        service: Option<String>,
    },
    /// A plaintext caller, as `NAMESPACE/SERVICEACCOUNT` if it is a pod.
    Plaintext(Option<String>),
    /// A destination outside the cluster.
    Outside(OutsidePeer),
}

/// A caller with a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MtlsCaller {
    /// Its SPIFFE ID.
    pub identity: String,
    /// Its cluster; `None` for a foreign mesh.
    pub cluster: Option<String>,
}

/// A destination outside the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OutsidePeer {
    /// Its name, or else its address.
    pub host: String,
    /// The last dialled address.
    pub address: Option<IpAddr>,
    /// Whether a rule cannot use a name that the client sends.
    pub is_tcp: bool,
    /// Why the host is not known to be what the client has dialled. Agents of 0.4 do not send it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caveat: Option<PeerCaveat>,
    /// The exit that the present policies choose.
    pub via: Option<ExitChoice>,
}

impl OutsidePeer {
    /// The destination of a call to a port of this peer.
    #[must_use]
    pub fn at(&self, port: u16) -> ObservedHost {
        let caveat = self.caveat.map(|caveat| match caveat {
            PeerCaveat::OtherAddresses => NameCaveat::OtherAddresses,
            PeerCaveat::EncryptedClientHello => NameCaveat::EncryptedClientHello,
            PeerCaveat::LookupFailed => NameCaveat::LookupFailed,
            PeerCaveat::ServiceEndpoint => NameCaveat::ServiceEndpoint,
        });
        ObservedHost {
            name: HostName::parse(&self.host),
            address: self.address,
            port,
            is_tcp: self.is_tcp,
            caveat,
        }
    }
}

/// A [`NameCaveat`] in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerCaveat {
    /// The name resolved to other addresses.
    OtherAddresses,
    /// The name may be the public name of Encrypted Client Hello.
    EncryptedClientHello,
    /// The nameservers failed.
    LookupFailed,
    /// The host is an endpoint of a Service.
    ServiceEndpoint,
}

impl From<NameCaveat> for PeerCaveat {
    fn from(caveat: NameCaveat) -> Self {
        match caveat {
            NameCaveat::OtherAddresses => PeerCaveat::OtherAddresses,
            NameCaveat::EncryptedClientHello => PeerCaveat::EncryptedClientHello,
            NameCaveat::LookupFailed => PeerCaveat::LookupFailed,
            NameCaveat::ServiceEndpoint => PeerCaveat::ServiceEndpoint,
        }
    }
}

/// The `via` of an egress rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExitChoice {
    /// The exit, as `NAMESPACE/NAME`.
    pub service: String,
    /// Its clusters, in the order of failover.
    pub clusters: Vec<String>,
}

/// A call to an import, which any exporter may get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportCall {
    /// The caller's SPIFFE ID.
    pub identity: String,
    /// The import, as `NAMESPACE/NAME`.
    pub service: String,
    /// Its port.
    pub port: u16,
    /// When it was last seen, in milliseconds since 1970.
    pub last_ms: u64,
}

/// What a cluster's policies would do to the calls of a query.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CallVerdicts {
    /// The calls that are not allowed, the denied ones first.
    pub refused: Vec<CallVerdict>,
    /// Whether more are not allowed.
    pub incomplete: bool,
    /// Invalid policies, and those that were not simulated.
    pub notes: Vec<String>,
}

/// The verdict on one call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallVerdict {
    /// The index of the workload in the query.
    pub workload: usize,
    /// The index of its call.
    pub call: usize,
    /// The verdict.
    pub verdict: AccessVerdict,
    /// The policy and its reason.
    pub reason: String,
}

/// Keeps a message between an agent and a server below 1 MiB.
#[derive(Debug, Default)]
pub struct MessageBudget {
    used: usize,
}

impl MessageBudget {
    const MAX_BYTES: usize = 960 * 1024;

    /// Counts a value, and returns whether it still fits.
    pub fn fits(&mut self, value: &impl Serialize) -> bool {
        if !self.is_exceeded() {
            self.used += serde_json::to_vec(value).map_or(0, |encoded| encoded.len() + 1);
        }
        !self.is_exceeded()
    }

    /// Whether a value did not fit.
    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.used > Self::MAX_BYTES
    }

    /// Keeps the first call of each workload, then the second of each, and so on, so that no workload displaces the others.
    pub fn truncate(&mut self, workloads: &mut Vec<WorkloadCalls>) {
        let mut queues: Vec<_> =
            workloads.iter_mut().map(|it| std::mem::take(&mut it.calls).into_iter()).enumerate().collect();
        workloads.retain(|workload| self.fits(workload));
        while !queues.is_empty() {
            queues.retain_mut(|(at, queue)| {
                let call = queue.next().filter(|call| self.fits(call));
                call.map(|call| workloads[*at].calls.push(call)).is_some()
            });
        }
    }
}
