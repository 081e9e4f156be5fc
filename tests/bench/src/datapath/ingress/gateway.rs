//! Sealane's ingress, with its server and the agent of a manifest cluster.

use super::setup::{ProxySetup, Route, RouteTable};
use anyhow::{Context, Result};
use sealane_demo::harness::ingress::{self, HTTPS_PORT, LocalIngress, SECRET_MANIFEST};
use sealane_demo::harness::{ChildProcess, LabCluster, LabClusterSpec, LocalFederation, LocalLab, manifests};
use std::fs::read_to_string;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The response header that a changed route sets.
pub(super) const CHANGED_HEADER: &str = "x-route-changed";

/// The running processes.
pub(super) struct SealaneGateway {
    ingress: LocalIngress,
    cluster: LabCluster,
    _federation: LocalFederation,
}

impl SealaneGateway {
    pub(super) async fn start(lab: &LocalLab, proxy: PathBuf, setup: &ProxySetup) -> Result<Self> {
        let federation = LocalFederation::of(lab, 1).await?;
        let spec =
            LabClusterSpec { proxy_binary: Some(proxy), ..LabClusterSpec::new("east", 1).without_gateway() };
        let cluster = LabCluster::enrol(&federation, lab, spec).await?;
        let (ip, port) = (*setup.backend.ip(), setup.backend.port());
        cluster.serve("shop", "echo", 80)?;
        cluster.apply("pod", &manifests::pod("east", "shop", "echo-1", "echo", ip, None))?;
        cluster.apply("slice", &manifests::slice("east", "shop", "echo", "echo-1", ip, port))?;
        let (certificate, key) = (read_to_string(&setup.certificate_file)?, read_to_string(&setup.key_file)?);
        cluster.apply(SECRET_MANIFEST, &ingress::secret(&certificate, &key))?;
        match setup.routes {
            RouteTable::Single => cluster.apply("route", &route_manifest("all", "", "/", ""))?,
            RouteTable::Large => Route::all().try_for_each(|route| write_route(&cluster, route, ""))?,
        }
        cluster.apply("gateway", &gateway_manifest())?;
        let (address, certificate) = (lab.address(1, 200), setup.certificate.clone());
        let workers = format!("--workers={}", setup.workers);
        let ingress = LocalIngress::enrol(&cluster, address, certificate, &[&workers]).await?;
        Ok(SealaneGateway { ingress, cluster, _federation: federation })
    }

    pub(super) fn entry(&self) -> SocketAddr {
        self.ingress.socket(HTTPS_PORT)
    }

    pub(super) fn proxy(&self) -> Result<&ChildProcess> {
        self.ingress.proxy.as_ref().context("the proxy does not run")
    }

    pub(super) fn agent(&self) -> Result<&ChildProcess> {
        self.cluster.agent.as_ref().context("the agent does not run")
    }

    /// Rewrites a route's manifest, so that it sets [`CHANGED_HEADER`].
    pub(super) fn change(&self, route: Route) -> Result<()> {
        let filter = format!(
            "{{type: ResponseHeaderModifier, responseHeaderModifier: {{set: [{{name: {CHANGED_HEADER}, value: '1'}}]}}}}"
        );
        write_route(&self.cluster, route, &filter)
    }
}

fn write_route(cluster: &LabCluster, route: Route, filters: &str) -> Result<()> {
    let name = format!("route-{}", route.0);
    cluster.apply(&name, &route_manifest(&name, &route.host(), &route.prefix(), filters))
}

fn route_manifest(name: &str, hostnames: &str, prefix: &str, filters: &str) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}, namespace: shop}}
spec:
  parentRefs: [{{name: public}}]
  hostnames: [{hostnames}]
  rules:
  - matches: [{{path: {{type: PathPrefix, value: {prefix}}}}}]
    filters: [{filters}]
    backendRefs: [{{name: echo, port: 80}}]
"
    )
}

/// All clients have one address, so the Gateway raises the handshake limit of a source.
fn gateway_manifest() -> String {
    format!(
        "apiVersion: v1
kind: ConfigMap
metadata: {{name: public, namespace: shop}}
data:
  parameters.yaml: 'proxy: {{maxHandshakesPerSecondPerSource: 1000000}}'
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: public, namespace: shop}}
spec:
  gatewayClassName: sealane
  infrastructure: {{parametersRef: {{group: '', kind: ConfigMap, name: public}}}}
  listeners:
  - {{name: https, port: {HTTPS_PORT}, protocol: HTTPS, tls: {{certificateRefs: [{{name: shop-tls}}]}}}}
"
    )
}
