//! Keeps calls to an import away from this cluster while it lacks the AccessPolicy that the service requires. Pure.
//!
//! The servers omit such an exporter from all views. The agent decides the same from its catalog and its saved view, so the
//! decision needs no server, and reaches a proxy in the same delta as the change of the policy.

use super::InboundService;
use crate::catalog::ExportShard;
use sealane_core::name::ClusterName;
use sealane_core::view::{ExportStatus, Import, UnreachableReason};
use std::sync::Arc;

/// The AccessPolicy that an export needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredPolicy {
    /// The policy's name.
    pub name: String,
    /// Whether this cluster lacks it.
    pub is_missing: bool,
}

impl RequiredPolicy {
    /// What the service or the export itself requires. If both require a policy, a missing one comes first.
    #[must_use]
    pub fn of(shard: &ExportShard, status: Option<&ExportStatus>) -> Option<Self> {
        let protection = &shard.export.spec.as_ref().ok()?.protection;
        let of_service = status.and_then(|status| status.required_policy.as_deref());
        let missing = protection.missing_policy(of_service);
        let name = missing.or(of_service).or(protection.required_policy.as_deref())?;
        Some(RequiredPolicy { name: name.to_owned(), is_missing: missing.is_some() })
    }
}

impl InboundService {
    /// Sets the required policy. If it is missing, no target is ready, which makes callers of every version fail over.
    pub(super) fn with_required_policy(mut self, required: Option<RequiredPolicy>) -> Self {
        if required.as_ref().is_some_and(|required| required.is_missing) {
            self.importers.clear();
            self.foreign_callers.clear();
            self.exit = None;
            self.ports.iter_mut().flat_map(|port| &mut port.targets).for_each(|target| target.ready = false);
        }
        InboundService { required_policy: required, ..self }
    }
}

/// Removes the cluster `own` from an import while its policy is missing, and adds it again as soon as the policy is there.
pub(super) fn apply_to_import(
    mut import: Arc<Import>,
    own: &ClusterName,
    required: Option<&RequiredPolicy>,
) -> Arc<Import> {
    let Some(required) = required else { return import };
    if required.is_missing && import.clusters.contains(own) {
        let import = Arc::make_mut(&mut import);
        import.clusters.remove(own);
        import.candidates.retain(|candidate| candidate.cluster != *own);
        import.unreached.insert(own.clone(), UnreachableReason::MissingPolicy);
    } else if !required.is_missing && import.unreached.get(own) == Some(&UnreachableReason::MissingPolicy) {
        let import = Arc::make_mut(&mut import);
        import.clusters.insert(own.clone());
        import.unreached.remove(own);
    }
    import
}

#[cfg(test)]
mod tests {
    use super::super::testing::{
        ConfigTestState, catalog, direct, exported, held, import, name, peer, pod, shard,
    };
    use super::super::{ProxyConfigRole, SentPodAccess, SentProxyConfig, SharedProxyConfig};
    use super::*;
    use crate::catalog::LocalCatalog;
    use crate::index::{ClusterIndex, IndexChange};
    use sealane_core::compute::reachability::{ImportDataplane, ReachContext, reach};
    use sealane_core::model::service::Tier;
    use sealane_core::name::ServiceKey;
    use sealane_core::view::ViewItem;
    use sealane_proto::agent::v1::ProxyDelta;
    use sealane_route::access::{AccessPolicy, PolicyMode};

    fn web() -> ServiceKey {
        name("shop/web")
    }

    fn with_policy(has_policy: bool) -> Arc<LocalCatalog> {
        let mut shard = shard(&["web-0"]);
        if has_policy {
            shard.export.spec.as_mut().unwrap().protection.enforced_policies.insert("deny".to_owned());
            let policy = || AccessPolicy {
                name: "shop/deny".to_owned(),
                mode: PolicyMode::Enforce,
                rules: Vec::new(),
                route: None,
            };
            shard.backends.values_mut().for_each(|backend| backend.access = [policy()].into_iter().collect());
        }
        catalog(&[("shop/web", shard)])
    }

    /// A saved view in which the service requires the policy `deny`, which this cluster has.
    fn world(import: Arc<Import>) -> ConfigTestState {
        let ViewItem::Export(mut status) = exported("shop/web", &["west"]) else { unreachable!() };
        Arc::make_mut(&mut status).required_policy = Some("deny".to_owned());
        let items = vec![ViewItem::Import(import), ViewItem::Export(status), peer("west")];
        ConfigTestState::new(held(1, items), with_policy(true))
    }

    fn exporters(config: &SharedProxyConfig) -> Vec<&str> {
        config.outbound[&web()].import.candidates.iter().map(|candidate| candidate.cluster.as_str()).collect()
    }

    #[test]
    fn exporter_without_the_policy_serves_nobody_and_calls_elsewhere_without_the_servers() {
        let mut world =
            world(import("shop/web", vec![direct("east", Tier::Local), direct("west", Tier::Remote)]));
        let protected = world.build(&SharedProxyConfig::default());
        assert_eq!(
            (exporters(&protected), protected.inbound[&web()].importers.len()),
            (vec!["east", "west"], 2)
        );

        world.catalog = with_policy(false);
        let missing = world.build(&protected);
        assert_eq!(exporters(&missing), ["west"]);
        let mut sent = SentProxyConfig::default();
        for role in [ProxyConfigRole::Sidecar(Some(pod("web-0"))), ProxyConfigRole::Gateway] {
            sent.next_delta(&role, &Arc::new(missing.clone()));
            let Some(super::super::ProxyConfigItem::Inbound(inbound)) = sent.inbound(&role, &web()) else {
                panic!()
            };
            assert_eq!(
                inbound.required_policy,
                Some(RequiredPolicy { name: "deny".to_owned(), is_missing: true })
            );
            assert!(inbound.importers.is_empty() && !inbound.ports[0].targets[0].ready);
        }

        world.catalog = with_policy(true);
        assert_eq!(world.build(&missing).inbound, protected.inbound);
    }

    #[test]
    fn import_without_exporters_keeps_its_address_and_says_why() {
        let mut world = world(import("shop/web", vec![direct("east", Tier::Local)]));
        let protected = world.build(&SharedProxyConfig::default());
        world.catalog = with_policy(false);
        let missing = world.build(&protected);
        let outbound = &missing.outbound[&web()];
        assert!(outbound.import.clusters.is_empty() && outbound.import.candidates.is_empty());
        assert_eq!(
            (outbound.addresses.len(), &outbound.addresses),
            (1, &protected.outbound[&web()].addresses)
        );
        let context = ReachContext::of(&outbound.import, ImportDataplane::Sidecars, |_| false);
        assert_eq!(reach(&outbound.import, &context).err().unwrap().reason, "MissingPolicy");

        // The servers have omitted the cluster too, and are unreachable when the policy returns.
        let restored = self::world(outbound.import.clone()).build(&SharedProxyConfig::default());
        assert_eq!(exporters(&restored), ["east"]);
    }

    #[test]
    fn sidecar_keeps_a_deleted_required_policy_until_its_export_refuses_calls() {
        let mut world = world(import("shop/web", vec![direct("east", Tier::Local)]));
        // The index has lost the policy already.
        let mut index = ClusterIndex::default();
        index.apply(IndexChange::Put(crate::catalog::testing::pod(None)));
        let role = ProxyConfigRole::Sidecar(Some(pod("web-0")));
        let (mut sent, mut access, mut config) =
            (SentProxyConfig::default(), SentPodAccess::new(None), SharedProxyConfig::default());
        for has_policy in [true, false] {
            world.catalog = with_policy(has_policy);
            config = world.build(&config);
            sent.next_delta(&role, &Arc::new(config.clone()));
            assert!(access.update(&index, &role, &[], sent.required_access()));
            let mut delta = ProxyDelta::default();
            access.extend(&mut delta);
            assert_eq!(delta.own_access.unwrap().policies.len(), usize::from(has_policy));
        }
    }
}
