//! The status of one connected proxy.

use super::authz::DeniedCalls;
use sealane_core::name::PodKey;
use serde::Serialize;
use std::collections::BTreeSet;

/// A connected proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProxyStatus {
    /// The proxy's role: `sidecar` or `gateway`.
    pub role: &'static str,
    /// The proxy's SPIFFE ID.
    pub spiffe_id: String,
    /// The pod that the proxy serves, if any.
    pub pod: Option<String>,
    /// The inbound address that the proxy reports.
    pub inbound_address: String,
    /// Whether the proxy is draining.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// The configuration version last sent to the proxy.
    pub sent_version: u64,
    /// The configuration version that the proxy has applied.
    pub applied_version: u64,
    /// The view revision that the applied configuration was built from.
    pub applied_revision: String,
    /// The error from applying the configuration; empty on success.
    pub error: String,
    /// A warning that no connection reaches the proxy, because the pod's annotation names a different port than the proxy
    /// listens on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreached: Option<String>,
    /// Why plaintext callers bypass the sidecar although a policy restricts them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncaptured: Option<String>,
    /// Why the pod's outbound traffic bypasses the sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bypassed: Option<String>,
    /// Whether the proxy is too old for routes, TrafficPolicies, and access rules with methods or paths.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_outdated: bool,
    /// Whether the proxy is too old for the TrafficPolicy fields `failoverOnErrors` and `affinity.sessionCookie`.
    #[serde(skip)]
    pub lacks_traffic_policy_v2: bool,
    /// Whether the proxy is a worker of the node proxy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_worker: bool,
    /// The callers that policies denied, or would deny.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub judged: Vec<DeniedCalls>,
}

impl ProxyStatus {
    /// The display name: the pod, or else the identity (which may be shared) and the address.
    #[must_use]
    pub fn name(&self) -> String {
        self.pod.clone().unwrap_or_else(|| format!("{} at {}", self.spiffe_id, self.inbound_address))
    }

    /// Whether the proxy reports no problem.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let troubles = [&self.unreached, &self.uncaptured, &self.bypassed];
        self.error.is_empty() && troubles.iter().all(|error| error.is_none())
    }

    /// Sort key for choosing the proxy of a test call: prefers sidecars, then pods in `namespace`, then healthy ones.
    #[must_use]
    pub fn distance(&self, namespace: &str) -> (bool, bool, bool) {
        let own = self.pod.as_deref().and_then(|pod| pod.split_once('/'));
        (self.role != "sidecar", own.is_none_or(|(own, _)| own != namespace), !self.is_healthy())
    }
}

/// The connected proxies that are too old for rules with methods or paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OutdatedProxies {
    /// The pods of such sidecars, as `namespace/name`.
    pub pods: BTreeSet<String>,
    /// Whether a gateway is among them.
    pub has_gateway: bool,
}

impl OutdatedProxies {
    /// Finds them among `proxies`.
    pub fn of<'a>(proxies: impl Iterator<Item = &'a ProxyStatus>) -> Self {
        let mut outdated = OutdatedProxies::default();
        for proxy in proxies.filter(|proxy| proxy.is_outdated) {
            outdated.pods.extend(proxy.pod.clone());
            outdated.has_gateway |= proxy.role == "gateway";
        }
        outdated
    }

    /// Whether one of them enforces the policies of a pod: its sidecar, or a gateway if it has none.
    #[must_use]
    pub fn serve(&self, pod: &PodKey, has_sidecar: bool) -> bool {
        if has_sidecar {
            !self.pods.is_empty() && self.pods.contains(&pod.to_string())
        } else {
            self.has_gateway
        }
    }
}
