//! The proxy's decisions for `sealane check --mesh`, which previews them without a running proxy.

use crate::authz::policy::{AccessDecision, AccessPolicy, CallerIdentity, evaluate};
use crate::config::items::ConfigDelta;
use sealane_core::identity::SpiffeId;
use sealane_core::name::ClusterName;
use sealane_core::time::Revision;
use sealane_proto::agent::v1 as wire;
use sealane_proto::{InvalidMessage, Wire};
use std::sync::Arc;

/// The AccessPolicies of one pod, as its sidecar evaluates them.
#[derive(Debug)]
pub struct PodPolicies(Vec<Arc<AccessPolicy>>);

impl PodPolicies {
    /// Parses the policies as a sidecar does.
    ///
    /// # Errors
    /// Fails if a policy is invalid.
    pub fn parse(access: Vec<wire::AccessPolicy>) -> Result<Self, InvalidMessage> {
        let mesh = Some(wire::MeshConfig { access, ..Default::default() });
        let revision = Some(Revision::default().to_wire());
        let delta = ConfigDelta::parse(wire::ProxyDelta { revision, mesh, ..Default::default() })?;
        let mesh = delta.mesh.unwrap_or_default();
        mesh.error.map_or(Ok(PodPolicies(mesh.access)), Err)
    }

    /// The names of the enforced policies if they refuse the caller at this port of the pod.
    #[must_use]
    pub fn refusing(&self, caller: &SpiffeId, cluster: &ClusterName, port: u16) -> Option<Vec<String>> {
        match evaluate(&self.0, &CallerIdentity::new(caller, cluster), port) {
            AccessDecision::Denied(policies) => Some(policies),
            AccessDecision::Allowed | AccessDecision::Audited(_) => None,
        }
    }
}
