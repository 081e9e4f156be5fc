//! The objects with which Istio calls the exports, and the mesh configuration with which it trusts the clusters. Pure.

use super::show::{PeerSetup, PortSetup, ServiceSetup};
use anyhow::{Context, Result, anyhow};
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use serde_json::{Value, json};

pub(super) const MERGE_WARNING: &str = "Istio merges the roots of all trust domains, so a root of these clusters could then \
     sign Istio's own identities. Do this only if you trust their administrators that far";

const API_VERSION: &str = "networking.istio.io/v1";
/// Istio's root namespace, whose DestinationRules apply to all callers.
const NAMESPACE: &str = "istio-system";

pub(super) fn objects(setup: &PeerSetup) -> Result<Vec<Value>> {
    let pairs: Result<Vec<[Value; 2]>> = setup.services.iter().map(service_objects).collect();
    Ok(pairs?.concat())
}

fn service_objects(service: &ServiceSetup) -> Result<[Value; 2]> {
    let gateways =
        service.gateways.iter().map(|address| address.parse().map_err(|error: String| anyhow!(error)));
    let gateways: Vec<GatewayAddress> = gateways.collect::<Result<_>>()?;
    let host = format!("{}.{}.svc.clusterset.local", service.name, service.namespace);
    let metadata =
        json!({"name": format!("{}.{}.sealane", service.name, service.namespace), "namespace": NAMESPACE});
    let name = |port: &PortSetup| format!("{}-{}", protocol(port).to_lowercase(), port.port.port);
    let port = |port| json!({"name": name(port), "number": port.port.port, "protocol": protocol(port)});
    let endpoint = |gateway: &GatewayAddress| {
        let ports: Value = service.ports.iter().map(|port| (name(port), gateway.port)).collect();
        json!({"address": gateway.host.to_string(), "ports": ports})
    };
    let has_names = gateways.iter().any(|gateway| matches!(gateway.host, GatewayHost::Dns(_)));
    let entry = json!({
        "hosts": [host],
        "location": "MESH_INTERNAL",
        "resolution": if has_names { "DNS" } else { "STATIC" },
        "ports": service.ports.iter().map(port).collect::<Value>(),
        "endpoints": gateways.iter().map(endpoint).collect::<Value>(),
    });
    let port_settings = |port: &PortSetup| {
        let tls =
            json!({"mode": "ISTIO_MUTUAL", "sni": port.server_name, "subjectAltNames": service.identities});
        json!({"port": {"number": port.port.port}, "tls": tls})
    };
    let settings: Value = service.ports.iter().map(port_settings).collect();
    let rule = json!({"host": host, "trafficPolicy": {"portLevelSettings": settings}});
    let object =
        |kind, spec| json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec});
    Ok([object("ServiceEntry", entry), object("DestinationRule", rule)])
}

/// Istio's name of the protocol that a port declares by `appProtocol`, or by the prefix of its name.
fn protocol(PortSetup { port, .. }: &PortSetup) -> &'static str {
    let prefix = || port.name.split('-').next().unwrap_or_default();
    match port.app_protocol.as_deref().unwrap_or_else(prefix).to_lowercase().as_str() {
        "http" | "kubernetes.io/ws" => "HTTP",
        "http2" | "kubernetes.io/h2c" => "HTTP2",
        "grpc" => "GRPC",
        _ => "TCP",
    }
}

/// The objects as YAML, after a comment with the Helm values of istiod.
pub(super) fn manifest(setup: &PeerSetup) -> Result<String> {
    let yaml = |value: &Value| serde_saphyr::to_string(value).context("cannot write YAML");
    let mut certificates = Vec::new();
    for cluster in &setup.clusters {
        let domains = [&cluster.trust_domain];
        match &cluster.bundle_url {
            Some(url) => certificates.push(json!({"trustDomains": domains, "spiffeBundleUrl": url})),
            // Istio reads one certificate from each entry.
            None => certificates.extend(
                (cluster.roots.split_inclusive("-----END CERTIFICATE-----\n"))
                    .map(|root| json!({"trustDomains": domains, "pem": root})),
            ),
        }
    }
    let values = json!({
        "env": {"ISTIO_MULTIROOT_MESH": "true"},
        "meshConfig": {
            "defaultConfig": {"proxyMetadata": {"PROXY_CONFIG_XDS_AGENT": "true", "ISTIO_META_DNS_CAPTURE": "true"}},
            "caCertificates": certificates,
        },
    });
    let comment = format!(
        "Warning: {MERGE_WARNING}.\n\nMerge these into the Helm values of istiod:\n\n{}",
        yaml(&values)?
    );
    let mut text: String =
        comment.lines().map(|line| format!("# {line}").trim_end().to_owned() + "\n").collect();
    for object in &setup.objects {
        text.push_str(&format!("---\n{}", yaml(object)?));
    }
    Ok(text)
}
