//! The derived Service of an import: kube-proxy serves its address, which is the import's clusterset address.

use super::remote_networks::ENDPOINT_ANNOTATION;
use crate::kubernetes::cache::object::SinkKind;
use sealane_agent_model::desired::family_of;
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME, SLICE_SERVICE};
use sealane_core::model::service::{InternalTrafficPolicy, IpFamily, Port, SessionAffinity, TrafficPolicy};
use sealane_core::name::{EndpointId, ServiceKey};
use sealane_core::view::Import;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The annotation of a ServiceImport that names its derived Service.
pub const DERIVED_SERVICE_ANNOTATION: &str = "multicluster.kubernetes.io/derived-service";
/// Kubernetes' default for a Service with client affinity.
const DEFAULT_AFFINITY_TIMEOUT_S: u32 = 10_800;

/// Extra labels and annotations that the operator configured for derived Services, for example to satisfy cluster policies.
/// None of the keys is one that the agent uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExtraServiceMetadata {
    /// Extra labels for derived Services.
    pub labels: BTreeMap<String, String>,
    /// Extra annotations for derived Services.
    pub annotations: BTreeMap<String, String>,
}

/// The derived Service's name, as the reference controllers of the Multi-Cluster Services API compute it.
#[must_use]
pub fn name(service: &ServiceKey) -> String {
    hashed_name(&service.to_string())
}

/// The name of the Service that gives a local address to one endpoint of a headless import in another network.
#[must_use]
pub fn name_of_endpoint(service: &ServiceKey, endpoint: &EndpointId) -> String {
    hashed_name(&format!("{service}/{endpoint}"))
}

fn hashed_name(what: &str) -> String {
    let hash = sealane_trust::sha256(what.as_bytes());
    let hash = data_encoding::BASE32HEX_NOPAD.encode(&hash).to_ascii_lowercase();
    format!("derived-{}", &hash[..10])
}

/// The longest prefix of `addresses` that matches `families`, which a Service can keep.
#[must_use]
pub fn matching_addresses(addresses: &[IpAddr], families: &[IpFamily]) -> Vec<IpAddr> {
    let pairs = addresses.iter().zip(families);
    pairs
        .take_while(|(address, family)| family_of(**address) == **family)
        .map(|(address, _)| *address)
        .collect()
}

/// The body of the derived Service. `addresses` are the cluster IPs that it had before, if any.
#[must_use]
pub fn body(
    outbound: &OutboundService,
    families: &[IpFamily],
    addresses: &[IpAddr],
    owner: Option<Value>,
    extra_metadata: &ExtraServiceMetadata,
) -> Value {
    let import = &outbound.import;
    let policy = if families.len() > 1 { "RequireDualStack" } else { "SingleStack" };
    let mut spec = json!({
        "type": "ClusterIP",
        "ports": import.ports.iter().map(port).collect::<Vec<_>>(),
        "ipFamilies": families.iter().map(|f| f.as_str()).collect::<Vec<_>>(),
        "ipFamilyPolicy": policy,
        "sessionAffinity": import.session_affinity.as_str(),
        "internalTrafficPolicy": import.internal_traffic_policy.as_str(),
    });
    if import.session_affinity == SessionAffinity::ClientIp {
        let seconds = import.session_affinity_timeout_s.unwrap_or(DEFAULT_AFFINITY_TIMEOUT_S);
        spec["sessionAffinityConfig"] = json!({ "clientIP": { "timeoutSeconds": seconds } });
    }
    // The EndpointSlices' topology hints do the routing. Use `PreferClose` instead of the newer `trafficDistribution`
    // values, because every API server knows it.
    let prefers_close = match outbound.traffic {
        TrafficPolicy::Local => {
            import.traffic_distribution.as_deref().is_some_and(|d| d.starts_with("Prefer"))
        }
        TrafficPolicy::Spread => false,
        TrafficPolicy::Zone => true,
    };
    if prefers_close {
        spec["trafficDistribution"] = json!("PreferClose");
    }
    if let Some(first) = addresses.first() {
        spec["clusterIP"] = json!(first);
        spec["clusterIPs"] = json!(addresses);
    }
    service(import, &spec, owner, extra_metadata)
}

/// The derived Service of one endpoint, which its annotation names. It has no routing options, because its slice holds only
/// gateways.
#[must_use]
pub fn body_of_endpoint(
    import: &Import,
    endpoint: &EndpointId,
    ports: &[Port],
    family: IpFamily,
    owner: Value,
    extra_metadata: &ExtraServiceMetadata,
) -> Value {
    let spec = json!({
        "type": "ClusterIP",
        "ports": ports.iter().map(port).collect::<Vec<_>>(),
        "ipFamilies": [family.as_str()],
        "ipFamilyPolicy": "SingleStack",
        "sessionAffinity": SessionAffinity::None.as_str(),
        "internalTrafficPolicy": InternalTrafficPolicy::Cluster.as_str(),
    });
    let mut body = service(import, &spec, Some(owner), extra_metadata);
    body["metadata"]["annotations"][ENDPOINT_ANNOTATION] = json!(endpoint.as_str());
    body
}

fn service(
    import: &Import,
    spec: &Value,
    owner: Option<Value>,
    extra_metadata: &ExtraServiceMetadata,
) -> Value {
    let mut labels = extra_metadata.labels.clone();
    labels.insert(MANAGED_BY.to_owned(), MANAGER_NAME.to_owned());
    labels.insert(SLICE_SERVICE.to_owned(), import.service.name.to_string());
    let mut body = json!({
        "apiVersion": "v1",
        "kind": SinkKind::Service.as_str(),
        "metadata": {
            "labels": labels,
            "annotations": extra_metadata.annotations,
        },
        "spec": spec,
    });
    if let Some(owner) = owner {
        body["metadata"]["ownerReferences"] = json!([owner]);
    }
    body
}

fn port(port: &Port) -> Value {
    let mut made = json!({ "protocol": port.protocol.as_str(), "port": port.port });
    if !port.name.as_str().is_empty() {
        made["name"] = json!(port.name.as_str());
    }
    if let Some(protocol) = &port.app_protocol {
        made["appProtocol"] = json!(protocol);
    }
    made
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_that_of_the_reference_controllers() {
        let service = ServiceKey::parse("shop/web").unwrap();
        // The expected hash is the first ten characters of `printf shop/web | sha256sum` in base32hex.
        assert_eq!(name(&service), EXPECTED);
    }

    const EXPECTED: &str = "derived-isrlchlhrq";

    #[test]
    fn matching_addresses_form_a_prefix() {
        let ips = |texts: &[&str]| texts.iter().map(|t| t.parse().unwrap()).collect::<Vec<IpAddr>>();
        let (v4, v6) = (IpFamily::V4, IpFamily::V6);
        let both = ips(&["10.0.0.1", "fd00::1"]);
        assert_eq!(matching_addresses(&both, &[v4, v6]), both);
        assert_eq!(matching_addresses(&both, &[v4]), ips(&["10.0.0.1"]));
        assert_eq!(matching_addresses(&both, &[v6, v4]), ips(&[]));
        assert_eq!(matching_addresses(&ips(&["10.0.0.1"]), &[v4, v6]), ips(&["10.0.0.1"]));
    }
}
