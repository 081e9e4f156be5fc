//! Reads the state of processes from their admin listeners and output files.

use super::http;
use anyhow::{Context, Result};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

/// A proxy's configuration dump.
#[derive(Debug, Clone, Deserialize)]
pub struct InspectedConfig {
    /// The revision of the view that the proxy's configuration was built from.
    pub revision: String,
    /// Whether the proxy's stream to its agent is connected.
    pub agent_connected: bool,
    /// The imported services in the proxy's configuration dump.
    pub outbound: Vec<InspectedImport>,
}

/// An import in a proxy's configuration dump.
#[derive(Debug, Clone, Deserialize)]
pub struct InspectedImport {
    /// The imported service, as `NAMESPACE/NAME`.
    pub service: String,
    /// The virtual addresses of the imported service.
    pub addresses: Vec<String>,
    /// The import's ports.
    pub ports: Vec<InspectedPort>,
}

/// A port of an import in a proxy's configuration dump.
#[derive(Debug, Clone, Deserialize)]
pub struct InspectedPort {
    /// The Service port.
    pub port: u16,
    /// The candidate endpoints and gateways for this port, best first.
    pub candidates: Vec<InspectedCandidate>,
}

/// A candidate (endpoint or gateway) in a proxy's configuration dump.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct InspectedCandidate {
    /// The candidate's cluster.
    pub cluster: String,
    /// The candidate's tier: local, remote or avoided.
    pub tier: String,
    /// The load-balancing weight of the candidate endpoint or gateway within its priority tier.
    pub weight: u32,
    /// How the proxy reaches the candidate endpoint or gateway: `direct`, `gateway`, `gateway-itself` or
    /// `gateway-for-endpoint`.
    pub path: String,
    /// The endpoint's id, if the candidate is a single endpoint.
    pub endpoint: Option<String>,
    /// The address that the proxy dials for this candidate.
    pub address: Option<String>,
    /// The accepted server identities.
    pub identities: Vec<String>,
    /// The outlier detection state: healthy, half-open or ejected.
    pub state: String,
}

impl InspectedConfig {
    /// The candidates of all ports of a service.
    pub fn candidates(&self, service: &str) -> impl Iterator<Item = &InspectedCandidate> {
        let of = move |o: &&InspectedImport| o.service == service;
        self.outbound.iter().filter(of).flat_map(|o| &o.ports).flat_map(|p| &p.candidates)
    }

    /// The clusters that connections to a service can be routed to.
    #[must_use]
    pub fn clusters(&self, service: &str) -> BTreeSet<String> {
        self.candidates(service).map(|c| c.cluster.clone()).collect()
    }
}

/// One record of a proxy's connection log.
#[derive(Debug, Clone, Deserialize)]
pub struct InspectedConnection {
    /// The direction: outbound, inbound, gateway or probe.
    pub direction: String,
    /// The connection's service, as `NAMESPACE/NAME`.
    pub service: Option<String>,
    /// The requested server name.
    pub sni: Option<String>,
    /// The SPIFFE ID that the proxy presented.
    pub local_identity: Option<String>,
    /// The peer's verified SPIFFE ID.
    pub peer_identity: Option<String>,
    /// How the proxy routed the connection: `direct`, `gateway`, `spliced`, `terminated` or `none`.
    pub path: String,
    /// The result: closed, failed, refused or active.
    pub result: String,
    /// The reason for the connection's result, such as why it failed or was refused.
    pub reason: Option<String>,
}

impl InspectedConnection {
    /// The SPIFFE IDs of the connection's two ends: the proxy's own, and its peer's.
    #[must_use]
    pub fn identities(&self) -> (Option<&str>, Option<&str>) {
        (self.local_identity.as_deref(), self.peer_identity.as_deref())
    }
}

/// Fetches a proxy's configuration dump from its admin listener.
///
/// # Errors
/// Fails if the request to the admin listener fails.
pub async fn config(admin: SocketAddr) -> Result<InspectedConfig> {
    http::get(admin, "/config").await?.json()
}

/// An agent's status.
///
/// # Errors
/// Fails if the request to the admin listener fails.
pub async fn agent(admin: SocketAddr) -> Result<serde_json::Value> {
    http::get(admin, "/status").await?.json()
}

/// Fetches a proxy's recent connections, oldest first.
///
/// # Errors
/// Fails if the request to the admin listener fails.
pub async fn connections(admin: SocketAddr) -> Result<Vec<InspectedConnection>> {
    http::get(admin, "/connections").await?.json()
}

/// The sum of a metric's samples that have all of the given labels.
///
/// # Errors
/// Fails if the request to the listener fails.
pub async fn metric(admin: SocketAddr, name: &str, labels: &[(&str, &str)]) -> Result<u64> {
    let answer = http::get(admin, "/metrics").await?;
    let text = String::from_utf8(answer.body).context("the metrics are not UTF-8")?;
    Ok(sum(&text, name, labels))
}

fn sum(text: &str, name: &str, labels: &[(&str, &str)]) -> u64 {
    let wanted: Vec<String> = labels.iter().map(|(key, value)| format!("{key}=\"{value}\"")).collect();
    let samples = text.lines().filter_map(|line| {
        let (sample, value) = line.rsplit_once(' ')?;
        let rest = sample.strip_prefix(name)?;
        let exact = rest.is_empty() || rest.starts_with('{');
        let all = wanted.iter().all(|label| rest.contains(label.as_str()));
        (exact && all).then(|| value.parse::<u64>().ok())?
    });
    samples.sum()
}

/// The number of HTTP requests that a sidecar has counted.
///
/// # Errors
/// Fails if the request to the sidecar's admin listener fails.
pub async fn requests_total(admin: SocketAddr) -> Result<u64> {
    metric(admin, "sealane_proxy_requests_total", &[]).await
}

/// The number of closed connections to a service that passed through a gateway.
///
/// # Errors
/// Fails if the request to the gateway's admin listener fails.
pub async fn through_gateway(admin: SocketAddr, service: &str) -> Result<u64> {
    let labels = [("direction", "gateway"), ("service", service), ("verdict", "closed")];
    metric(admin, "sealane_proxy_connections_total", &labels).await
}

/// Whether an agent's output files show that the federation accepted an export.
///
/// # Errors
/// Fails if the agent's output is invalid.
pub fn is_exported(out: &Path, namespace: &str, service: &str) -> Result<bool> {
    let file = out.join("serviceexports").join(format!("{namespace}.{service}.yaml"));
    let Ok(text) = std::fs::read_to_string(&file) else { return Ok(false) };
    let object: serde_json::Value =
        serde_saphyr::from_str(&text).with_context(|| format!("{} is not YAML", file.display()))?;
    let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
    Ok(["Valid", "Ready"]
        .iter()
        .all(|wanted| conditions.iter().any(|c| c["type"] == **wanted && c["status"] == "True")))
}

/// The status and reason of a ServiceImport's `Ready` condition in an agent's output; `None` if there is no such import.
///
/// # Errors
/// Fails if the agent's output is invalid.
pub fn import_ready(out: &Path, namespace: &str, service: &str) -> Result<Option<(String, String)>> {
    let file = out.join("serviceimports").join(format!("{namespace}.{service}.yaml"));
    let Ok(text) = std::fs::read_to_string(&file) else { return Ok(None) };
    let object: serde_json::Value =
        serde_saphyr::from_str(&text).with_context(|| format!("{} is not YAML", file.display()))?;
    let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let ready = conditions.iter().find(|condition| condition["type"] == "Ready");
    let text = |field: &serde_json::Value| field.as_str().unwrap_or_default().to_owned();
    Ok(ready.map(|ready| (text(&ready["status"]), text(&ready["reason"]))))
}

/// The clusters that have endpoints of a service in the EndpointSlices that an agent wrote.
///
/// # Errors
/// Fails if the agent's output is unreadable.
pub fn written_clusters(out: &Path, namespace: &str, service: &str) -> Result<BTreeSet<String>> {
    let folder = out.join("endpointslices");
    let entries = std::fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut clusters = BTreeSet::new();
    for entry in entries {
        // Skip a file that was replaced or removed since the directory was listed. The caller polls again.
        let Ok(text) = std::fs::read_to_string(entry?.path()) else { continue };
        let slice: serde_json::Value =
            serde_saphyr::from_str(&text).context("an EndpointSlice is not YAML")?;
        let (metadata, labels) = (&slice["metadata"], &slice["metadata"]["labels"]);
        let of_service = metadata["namespace"] == namespace
            && labels["multicluster.kubernetes.io/service-name"] == service;
        let filled = slice["endpoints"].as_array().is_some_and(|endpoints| !endpoints.is_empty());
        if of_service && filled {
            let cluster = labels["multicluster.kubernetes.io/source-cluster"].as_str();
            clusters.extend(cluster.map(str::to_owned));
        }
    }
    Ok(clusters)
}

/// Parses a revision into generation and index, which sort in that order.
///
/// # Errors
/// Fails if the text is not GENERATION.INDEX.
pub fn revision(text: &str) -> Result<(u64, u64)> {
    let parse = || {
        let (generation, index) = text.split_once('.')?;
        Some((generation.parse().ok()?, index.parse().ok()?))
    };
    parse().with_context(|| format!("{text:?} is not a revision"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_summed_by_their_labels() {
        let text = "a_total{x=\"1\",y=\"2\"} 3\na_total{y=\"2\",x=\"2\"} 4\na_total_more{y=\"2\"} 9\nb 1\n";
        assert_eq!(sum(text, "a_total", &[("y", "2")]), 7);
        assert_eq!(sum(text, "a_total", &[("x", "1"), ("y", "2")]), 3);
        assert_eq!((sum(text, "b", &[]), sum(text, "a_total", &[("z", "1")])), (1, 0));
    }

    #[test]
    fn revisions_order_by_generation_first() {
        assert!(revision("2.1").unwrap() > revision("1.900").unwrap());
        assert!(revision("7").is_err());
    }
}
