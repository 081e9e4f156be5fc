//! Decides which ForeignMeshes and ForeignServices take effect, and what proxies get of them. Pure.
//!
//! Invariant: a foreign mesh never has a trust domain, a name or a root key of the federation.

mod rejection;
mod services;
pub mod trust;

use crate::catalog::{ExportShard, LocalCatalog, LocalCluster};
use crate::index::foreign::{ForeignMeshSpec, ForeignServiceSpec, IndexedForeign};
use crate::view::CachedView;
use rejection::MeshRejection;
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
use sealane_core::diagnostics::summary::truncate_text;
use sealane_core::model::endpoint::GatewayHost;
use sealane_core::model::endpoint::is_host_local;
use sealane_core::model::foreign::{ForeignRoots, ForeignUpstream, pattern_domain};
use sealane_core::name::{ClusterName, Namespace, ServiceKey, TrustDomain};
use sealane_core::view::Import;
use sealane_trust::bundle::{Bundle, key_hash};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use trust::{BundleRejection, MeshTrust};

/// The limit on a cluster's ForeignMeshes. Every proxy holds the roots of each.
pub const MAX_FOREIGN_MESHES: usize = 64;

/// What proxies get of the foreign meshes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ForeignConfig {
    /// The accepted meshes, with their trusted roots.
    pub meshes: BTreeMap<ClusterName, (TrustDomain, ForeignRoots)>,
    /// The accepted ForeignServices.
    pub services: BTreeMap<ServiceKey, ForeignImport>,
    /// The names whose imports are hidden, so that no export can take over the calls to a ForeignService. One that is not
    /// accepted counts too, unless a Service has its name. An exit hides nothing.
    pub hidden_imports: BTreeSet<ServiceKey>,
}

/// An accepted ForeignService.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignImport {
    /// The service, in the form of an import from its mesh.
    pub import: Arc<Import>,
    /// How proxies address it.
    pub upstream: ForeignUpstream,
}

/// The cluster and its federation, against which foreign objects are checked.
#[derive(Debug, Clone, Copy)]
pub struct ForeignInputs<'a> {
    /// The local cluster, with its current roots.
    pub own: &'a LocalCluster,
    /// The federation's trust domain and roots.
    pub federation: &'a Bundle,
    /// The view, which has the known members.
    pub cached_view: &'a CachedView,
    /// The catalog, which has the objects.
    pub catalog: &'a LocalCatalog,
}

/// The result of checking the ForeignMeshes.
#[derive(Debug, Default)]
pub struct MeshAcceptance<'a> {
    /// The accepted meshes.
    pub accepted: BTreeMap<ClusterName, &'a ForeignMeshSpec>,
    refused: Vec<ForeignReport>,
}

impl<'a> ForeignInputs<'a> {
    fn system_namespace(&self) -> &Namespace {
        &self.catalog.foreign.system.0
    }

    /// The key of the ForeignMesh with this name in the agent's namespace, whether it is accepted or not.
    #[must_use]
    pub fn mesh_key(&self, name: &ClusterName) -> Option<&'a ServiceKey> {
        let key =
            ServiceKey { namespace: self.system_namespace().clone(), name: name.as_str().parse().ok()? };
        self.catalog.foreign.meshes.get_key_value(&key).map(|(key, _)| key)
    }

    /// Whether one of these roots has the key of a root of the federation or a known member.
    #[must_use]
    pub fn has_own_key(&self, roots: &[Vec<u8>]) -> bool {
        let keys: BTreeSet<_> = roots.iter().filter_map(|root| key_hash(root)).collect();
        let members =
            self.cached_view.peers().filter_map(|peer| peer.bundle.as_deref()).chain([&self.own.bundle]);
        let members = members.flat_map(|bundle| &bundle.roots).map(Vec::as_slice);
        let mut own = members.chain(self.federation.roots().iter().map(|root| &**root));
        !keys.is_empty() && own.any(|root| key_hash(root).is_some_and(|key| keys.contains(&key)))
    }

    /// Checks the ForeignMeshes. Of two with the same trust domain, the older one wins. Manifests have no age, so
    /// neither wins there.
    #[must_use]
    pub fn accept_meshes(&self) -> MeshAcceptance<'a> {
        let mut meshes: Vec<_> = self.catalog.foreign.meshes.iter().collect();
        meshes.sort_by_key(|(_, mesh)| mesh.created);
        let mut result = MeshAcceptance::default();
        for (key, mesh) in meshes {
            match self.accept_mesh(key, mesh, &result.accepted) {
                Ok((name, spec)) => drop(result.accepted.insert(name, spec)),
                Err(reason) => {
                    let name =
                        key.name.as_str().parse().ok().filter(|_| key.namespace == *self.system_namespace());
                    result.refused.push(report(
                        ForeignKind::Mesh,
                        key,
                        name,
                        ForeignHealth::NotAccepted,
                        &reason.to_string(),
                    ));
                }
            }
        }
        result
    }

    fn accept_mesh(
        &self,
        key: &ServiceKey,
        mesh: &'a IndexedForeign<ForeignMeshSpec>,
        accepted: &BTreeMap<ClusterName, &ForeignMeshSpec>,
    ) -> Result<(ClusterName, &'a ForeignMeshSpec), MeshRejection> {
        if key.namespace != *self.system_namespace() {
            return Err(MeshRejection::OutsideSystemNamespace(self.system_namespace().clone()));
        }
        let name = ClusterName::parse(key.name.as_str()).map_err(MeshRejection::InvalidName)?;
        let spec = mesh.spec.as_ref().map_err(Clone::clone)?;
        let (domain, federation) = (&spec.trust_domain, self.federation.trust_domain());
        if domain == federation || domain.as_str().ends_with(&format!(".{federation}")) {
            return Err(MeshRejection::DomainOfFederation(domain.clone()));
        }
        let peers = self.cached_view.peers().map(|peer| (&peer.name, &peer.trust_domain));
        for (member, member_domain) in peers.chain([(&self.own.cluster, &self.own.trust_domain)]) {
            if member_domain == domain {
                return Err(MeshRejection::DomainOfMember { domain: domain.clone(), member: member.clone() });
            }
            if *member == name {
                return Err(MeshRejection::NameOfMember(name));
            }
        }
        if let Some((other, _)) = accepted.iter().find(|(_, other)| other.trust_domain == *domain) {
            return Err(MeshRejection::DomainOfOlderMesh { domain: domain.clone(), other: other.clone() });
        }
        let is_rival = |(other, rival): &(&ServiceKey, &IndexedForeign<ForeignMeshSpec>)| {
            (other.namespace == key.namespace && *other != key && rival.created == mesh.created)
                && rival.spec.as_ref().is_ok_and(|rival| rival.trust_domain == *domain)
        };
        if let Some((other, _)) = self.catalog.foreign.meshes.iter().find(is_rival) {
            return Err(MeshRejection::DuplicateDomain { domain: domain.clone(), other: other.name.clone() });
        }
        if self.has_own_key(spec.first_roots()) {
            return Err(MeshRejection::Roots(BundleRejection::OwnRootKey));
        }
        if let Some(gateway) = spec.gateways.iter().find(|gateway| self.is_node_local(&gateway.host)) {
            return Err(MeshRejection::NodeLocalGateway(gateway.clone()));
        }
        if accepted.len() >= MAX_FOREIGN_MESHES {
            return Err(MeshRejection::TooManyMeshes);
        }
        Ok((name, spec))
    }

    /// On Kubernetes, a loopback or link-local address would reach other software on the node.
    fn is_node_local(&self, host: &GatewayHost) -> bool {
        self.own.on_kubernetes && matches!(host, GatewayHost::Ip(ip) if is_host_local(*ip))
    }

    /// Builds the proxies' configuration and a report for each object: first the meshes, then what fails. `trust` gives the state of an accepted
    /// mesh. `service_errors` says which Services cannot be created.
    pub fn resolve(
        &self,
        meshes: MeshAcceptance<'_>,
        trust: impl Fn(&ClusterName, &ForeignMeshSpec) -> MeshTrust,
        service_errors: &BTreeMap<ServiceKey, String>,
    ) -> (ForeignConfig, Vec<ForeignReport>) {
        let (mut config, mut reports) = (ForeignConfig::default(), meshes.refused);
        for (name, spec) in &meshes.accepted {
            let Some(key) = self.mesh_key(name) else { continue };
            let MeshTrust { roots, health, message } = trust(name, spec);
            reports.push(report(ForeignKind::Mesh, key, Some(name.clone()), health, &message));
            config.meshes.insert(name.clone(), (spec.trust_domain.clone(), roots));
        }
        for (key, service) in &self.catalog.foreign.services {
            let (mesh, (health, message)) = match &service.spec {
                Ok(ForeignServiceSpec::Mesh(spec)) => {
                    let state = match services::accept(self, key, spec, &meshes.accepted) {
                        Ok(accepted) => {
                            let state = services::health(self, &config, &accepted, service_errors.get(key));
                            config.services.insert(key.clone(), accepted);
                            state
                        }
                        Err(reason) => (ForeignHealth::NotAccepted, reason.to_string()),
                    };
                    (Some(spec.mesh.clone()), state)
                }
                Ok(ForeignServiceSpec::External(_)) => (None, services::exit_health(self.catalog, key)),
                Err(error) => (None, (ForeignHealth::NotAccepted, error.to_string())),
            };
            // An invalid object with a ServiceExport is meant as an exit, and must not hide the exits of other clusters.
            let may_be_of_mesh =
                mesh.is_some() || service.spec.is_err() && !self.catalog.shards.contains_key(key);
            if may_be_of_mesh && !self.catalog.taken_foreign_names.contains(key) {
                config.hidden_imports.insert(key.clone());
            }
            reports.push(report(ForeignKind::Service, key, mesh, health, &message));
        }
        for (key, shard) in &self.catalog.shards {
            reports.extend(export_reports(&config, key, shard));
        }
        reports
            .sort_by_key(|report| (report.kind != ForeignKind::Mesh, report.health == ForeignHealth::Ready));
        (config, reports)
    }
}

impl ForeignConfig {
    fn is_trusted(&self, mesh: &ClusterName) -> bool {
        self.meshes.get(mesh).is_some_and(|(_, trusted)| !trusted.roots.is_empty())
    }
}

/// One report for each trust domain whose callers an export names.
fn export_reports(config: &ForeignConfig, export: &ServiceKey, shard: &ExportShard) -> Vec<ForeignReport> {
    let mut by_domain: BTreeMap<TrustDomain, Vec<&str>> = BTreeMap::new();
    for (domain, pattern) in
        shard.foreign_callers.iter().filter_map(|pattern| Some((pattern_domain(pattern)?, pattern)))
    {
        by_domain.entry(domain).or_default().push(pattern);
    }
    let of_domain = |(domain, patterns): (TrustDomain, Vec<&str>)| {
        let mesh = config.meshes.iter().find(|(_, (own, _))| *own == domain).map(|(name, _)| name.clone());
        let (health, message) = match &mesh {
            _ if shard.export.spec.is_err() => {
                (ForeignHealth::NotAccepted, "the export is not valid".to_owned())
            }
            Some(mesh) if config.is_trusted(mesh) => {
                (ForeignHealth::Ready, format!("admits {}", patterns.join(", ")))
            }
            Some(mesh) => (ForeignHealth::Untrusted, format!("no root of the ForeignMesh {mesh} is trusted")),
            None => {
                (ForeignHealth::NotAccepted, format!("no accepted ForeignMesh has the trust domain {domain}"))
            }
        };
        report(ForeignKind::Export, export, mesh, health, &message)
    };
    by_domain.into_iter().map(of_domain).collect()
}

fn report(
    kind: ForeignKind,
    object: &ServiceKey,
    mesh: Option<ClusterName>,
    health: ForeignHealth,
    message: &str,
) -> ForeignReport {
    ForeignReport { kind, object: object.clone(), mesh, health, message: truncate_text(message) }
}

#[cfg(test)]
mod tests;
