//! Writes the manifests of `west`: the measured service and many background services.

use crate::simulated_proxy::{NAMESPACE, PROBE_SERVICE};
use anyhow::{Context, Result};
use sealane_demo::harness::LabCluster;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The number of endpoints of the measured service.
const PROBE_ENDPOINTS: u32 = 8;
const PORT: u16 = 80;

/// Generates the manifests and their changes.
#[derive(Debug)]
pub(super) struct BenchManifests {
    services: u32,
    endpoints: u32,
    next: AtomicU64,
    probes: AtomicUsize,
}

/// A manifest that is ready to be written.
#[derive(Debug)]
pub(super) struct ManifestWrite {
    name: String,
    text: String,
}

impl ManifestWrite {
    /// Writes the manifest atomically.
    pub(super) fn write(&self, site: &LabCluster) -> Result<()> {
        self.write_at(site.root())
    }

    /// Writes a temporary file under `root` and renames it into the manifest directory.
    pub(super) fn write_at(&self, root: &Path) -> Result<()> {
        let (draft, path) = (root.join(format!("{}.draft", self.name)), manifest_path(root, &self.name));
        std::fs::write(&draft, &self.text).with_context(|| format!("can not write {}", draft.display()))?;
        std::fs::rename(&draft, &path).with_context(|| format!("can not write {}", path.display()))
    }

    /// The manifest's path.
    pub(super) fn path(&self, site: &LabCluster) -> PathBuf {
        manifest_path(site.root(), &self.name)
    }
}

impl BenchManifests {
    pub(super) fn new(services: u32, endpoints: u32) -> Self {
        BenchManifests { services, endpoints, next: AtomicU64::new(0), probes: AtomicUsize::new(0) }
    }

    /// Writes all services, exports and endpoints.
    pub(super) fn begin(&self, site: &LabCluster) -> Result<()> {
        for number in 0..self.services {
            let name = other(number);
            site.serve(NAMESPACE, &name, PORT)?;
            pod(&name, 10 + number, self.endpoints).write(site)?;
            slice(&name, 10 + number, self.endpoints, self.endpoints).write(site)?;
            site.export(NAMESPACE, &name)?;
        }
        site.serve(NAMESPACE, PROBE_SERVICE, PORT)?;
        pod(PROBE_SERVICE, 1, PROBE_ENDPOINTS).write(site)?;
        self.probe(PROBE_ENDPOINTS).write(site)?;
        site.export(NAMESPACE, PROBE_SERVICE)
    }

    /// The measured service's number of ready endpoints after its next change. It always differs from the previous number,
    /// under any load.
    pub(super) fn ready(&self) -> u32 {
        // Cycle through ready endpoint counts so that each one is a change. The first differs from the initial count,
        // `PROBE_ENDPOINTS`.
        [7, 8, 6, 5][self.probes.fetch_add(1, Ordering::Relaxed) % 4]
    }

    /// The measured service's EndpointSlice, with `ready` ready endpoints.
    pub(super) fn probe(&self, ready: u32) -> ManifestWrite {
        slice(PROBE_SERVICE, 1, PROBE_ENDPOINTS, ready)
    }

    /// The next change of a background service, which adds or removes one endpoint.
    pub(super) fn next_background_change(&self) -> ManifestWrite {
        let count = self.next.fetch_add(1, Ordering::Relaxed);
        let services = u64::from(self.services);
        let (number, round) = (count % services, count / services);
        let number = u32::try_from(number).unwrap_or(0);
        let gone = u32::from(round.is_multiple_of(2));
        slice(&other(number), 10 + number, self.endpoints, self.endpoints - gone)
    }
}

/// An HTTPRoute that travels with the measured service, and whose only backend has this weight.
pub(super) fn probe_route(weight: u32) -> ManifestWrite {
    let text = format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata:\n  name: {PROBE_SERVICE}\n  namespace: \
         {NAMESPACE}\n  annotations: {{sealane.dev/scope: federation}}\nspec:\n  parentRefs:\n  - {{group: \
         multicluster.x-k8s.io, kind: ServiceImport, name: {PROBE_SERVICE}}}\n  rules:\n  - backendRefs: [{{name: \
         {PROBE_SERVICE}, port: {PORT}, weight: {weight}}}]\n"
    );
    ManifestWrite { name: format!("{PROBE_SERVICE}.route"), text }
}

/// The path of a manifest in a lab cluster's directory.
fn manifest_path(root: &Path, name: &str) -> PathBuf {
    root.join("manifests").join(format!("{name}.yaml"))
}

fn other(number: u32) -> String {
    format!("other-{number}")
}

/// The address of one endpoint in a service's address block.
fn address(block: u32, endpoint: u32) -> String {
    format!("10.{}.{}.{}", block >> 8, block & 255, endpoint + 1)
}

/// A Pod with all the endpoints' addresses, so that gateways forward to them.
fn pod(service: &str, block: u32, endpoints: u32) -> ManifestWrite {
    let mut text = format!(
        "apiVersion: v1\nkind: Pod\nmetadata:\n  name: {service}-1\n  namespace: {NAMESPACE}\nspec:\n  serviceAccountName: \
         {service}\nstatus:\n  phase: Running\n  podIPs:\n"
    );
    for endpoint in 0..endpoints {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "  - ip: {}", address(block, endpoint));
    }
    ManifestWrite { name: format!("{service}.pod"), text }
}

/// An EndpointSlice in which the first `ready` endpoints are ready.
fn slice(service: &str, block: u32, endpoints: u32, ready: u32) -> ManifestWrite {
    let mut text = format!(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata:\n  name: {service}-1\n  namespace: \
         {NAMESPACE}\n  labels:\n    kubernetes.io/service-name: {service}\naddressType: IPv4\nports:\n- name: http\n  \
         protocol: TCP\n  port: 8080\nendpoints:\n"
    );
    for endpoint in 0..endpoints {
        // Writing to a String cannot fail.
        let _ = writeln!(
            text,
            "- addresses:\n  - {}\n  conditions:\n    ready: {}",
            address(block, endpoint),
            endpoint < ready
        );
    }
    ManifestWrite { name: format!("{service}.slice"), text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_changes_differ() {
        let all = BenchManifests::new(3, 5);
        let ready: Vec<u32> = (0..201).map(|_| all.ready()).collect();
        assert!(ready.windows(2).all(|two| two[0] != two[1]));
        assert_ne!(ready[0], PROBE_ENDPOINTS);
        let first: Vec<String> = (0..3).map(|_| all.next_background_change().text).collect();
        let second: Vec<String> = (0..3).map(|_| all.next_background_change().text).collect();
        assert!(first.iter().zip(&second).all(|(one, two)| one != two));
    }

    #[test]
    fn a_slice_says_which_of_its_endpoints_are_ready() {
        let change = slice("probe", 300, 3, 2);
        let readiness = change.text.lines().filter(|l| l.contains("ready")).collect::<Vec<_>>();
        assert_eq!(readiness, ["    ready: true", "    ready: true", "    ready: false"]);
        assert!(change.text.contains("- 10.1.44.3\n") && change.name == "probe.slice");
    }
}
