//! The status of one connected proxy.

use super::authz::Judged;
use serde::Serialize;

/// A connected proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ProxyStatus {
    /// `sidecar` or `gateway`.
    pub role: &'static str,
    /// Its identity.
    pub spiffe_id: String,
    /// Its pod, where it serves one.
    pub pod: Option<String>,
    /// Where it says that it is reached.
    pub inbound_address: String,
    /// Whether it was told to stop.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// The version of its configuration that was sent last.
    pub sent_version: u64,
    /// The version that it runs.
    pub applied_version: u64,
    /// The view revision that this version was made from.
    pub applied_revision: String,
    /// What went wrong when it applied it; empty when nothing did.
    pub error: String,
    /// Why no connection reaches it, if its pod names another port than it listens on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreached: Option<String>,
    /// Why callers that do not encrypt reach its pod past it, though a policy minds them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncaptured: Option<String>,
    /// Why what its pod sends does not come to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bypassed: Option<String>,
    /// The callers that policies refused, or would refuse.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub judged: Vec<Judged>,
}

impl ProxyStatus {
    /// How it is called beside others: by its pod, else by its identity, which several may have, and its address.
    #[must_use]
    pub fn name(&self) -> String {
        self.pod.clone().unwrap_or_else(|| format!("{} at {}", self.spiffe_id, self.inbound_address))
    }

    /// Whether it says nothing against itself.
    #[must_use]
    pub fn is_well(&self) -> bool {
        let troubles = [&self.unreached, &self.uncaptured, &self.bypassed];
        self.error.is_empty() && troubles.iter().all(|trouble| trouble.is_none())
    }

    /// How far it is from being a usual caller of a service in this namespace: pods beside it are nearest.
    #[must_use]
    pub fn distance(&self, namespace: &str) -> (bool, bool, bool) {
        let own = self.pod.as_deref().and_then(|pod| pod.split_once('/'));
        (self.role != "sidecar", own.is_none_or(|(own, _)| own != namespace), !self.is_well())
    }
}
