//! The shell script that makes a SPIRE server trust the clusters. Pure.

use super::show::{ClusterSetup, PeerSetup};
use sealane_client::output::quoted;

pub(super) fn script(setup: &PeerSetup) -> String {
    let mut lines = vec![format!("# Run this where spire-server runs, for the mesh {}.", setup.mesh)];
    let set_bundle = |domain: &str, roots: &str| {
        format!(
            "spire-server bundle set -id {} <<'ROOTS'\n{roots}ROOTS",
            quoted(&format!("spiffe://{domain}"))
        )
    };
    if let Some(endpoint) = &setup.endpoint {
        lines.push(
            "\n# These roots verify the bundle endpoint. No entry needs to federate with their domain."
                .to_owned(),
        );
        lines.push(set_bundle(&endpoint.trust_domain, &endpoint.roots));
    }
    let profile = setup.endpoint.as_ref().map_or_else(
        || "https_web".to_owned(),
        |endpoint| format!("https_spiffe -endpointSpiffeID {}", quoted(&endpoint.id)),
    );
    for ClusterSetup { name, trust_domain, bundle_url, roots } in &setup.clusters {
        lines.push(format!("\n# The cluster {name}. Entries that call it, or that it calls, need: -federatesWith spiffe://{trust_domain}"));
        lines.push(set_bundle(trust_domain, roots));
        lines.extend(bundle_url.iter().map(|url| {
            format!(
                "verb=create; spire-server federation show -trustDomain {0} >/dev/null 2>&1 && verb=update\n\
                 spire-server federation $verb -trustDomain {0} -bundleEndpointURL {1} \\\n  -bundleEndpointProfile {profile}",
                quoted(trust_domain),
                quoted(url)
            )
        }));
    }
    for service in &setup.services {
        let list = |all: &std::collections::BTreeSet<String>| Vec::from_iter(all.iter().cloned()).join(", ");
        lines.push(format!(
            "\n# To call {}/{}, dial {} with mTLS.",
            service.namespace,
            service.name,
            list(&service.gateways)
        ));
        lines.extend(
            service
                .ports
                .iter()
                .map(|port| format!("#   server name of port {}: {}", port.port.port, port.server_name)),
        );
        lines.push(format!("#   IDs to accept: {}", list(&service.identities)));
    }
    lines.join("\n")
}
