//! Decides which deltas must be on disk before the proxy applies them. Pure.
//!
//! Invariant: the saved configuration admits no caller or destination that a policy in use excludes, so no crash can undo a policy. All other
//! changes, such as those of imports and endpoints, are frequent. They are saved later, in batches.

use super::{SavedConfig, admits_callers};
use crate::authz::mtls::MtlsMode;
use crate::config::items::{deleted_key, item_key};
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::proxy_item::Kind;
use std::collections::BTreeSet;

/// The targets in the saved configuration that have no proxy, so that a gateway enforces their policies.
#[derive(Debug, Default)]
pub(crate) struct SavedTargets {
    addresses: BTreeSet<Vec<u8>>,
    pods: BTreeSet<String>,
}

impl SavedTargets {
    pub(crate) fn of(saved: &wire::ProxyDelta) -> Self {
        let all = saved.upserts.iter().filter_map(export).flat_map(targets);
        let unproxied = all.filter(|target| target.inbound_port.is_none());
        let (addresses, pods) =
            unproxied.map(|target| (target.address.clone(), target.pod().to_owned())).unzip();
        SavedTargets { addresses, pods }
    }

    pub(crate) fn extend(&mut self, other: &SavedTargets) {
        self.addresses.extend(other.addresses.iter().cloned());
        self.pods.extend(other.pods.iter().cloned());
    }

    /// Whether an address is missing from `newer`, so that another pod may have it by now.
    pub(crate) fn has_outdated_address(&self, newer: &SavedTargets) -> bool {
        !self.addresses.is_subset(&newer.addresses)
    }
}

/// Whether a delta may exclude a caller or a destination that `config` admits.
pub(super) fn may_exclude(config: &SavedConfig, on_disk: &SavedTargets, delta: &wire::ProxyDelta) -> bool {
    delta.full
        || delta.deletes.iter().any(|key| deleted_key(key.clone()).is_ok_and(|key| admits_callers(&key)))
        || changes_pod_policies(config, on_disk, delta)
        || delta.own_egress.is_some()
        || changes_keys(config, delta)
        // The listeners say which client certificates are valid.
        || delta.ingress.as_ref().is_some_and(|it| it.gateway.is_some() || !it.deleted_certificates.is_empty())
        || delta.upserts.iter().any(|item| restricts_export(config, on_disk, item) || changes_identity_grant(config, item))
}

fn changes_identity_grant(config: &SavedConfig, item: &wire::ProxyItem) -> bool {
    let Some(Kind::Peer(new)) = &item.kind else { return false };
    let old = item_key(item).and_then(|key| config.items.get(&key)?.kind.as_ref());
    matches!(old, Some(Kind::Peer(old)) if old.identities != new.identities)
}

fn changes_pod_policies(config: &SavedConfig, on_disk: &SavedTargets, delta: &wire::ProxyDelta) -> bool {
    let both = [&config.sections, delta];
    let [old, new] = both.map(|it| (MtlsMode::from_wire(it.mtls), &it.own_access));
    let mut unlisted = delta.unlisted_access.iter().flat_map(|unlisted| &unlisted.pods);
    let [old_mesh, new_mesh] = both.map(|it| it.mesh.as_ref().map(|mesh| &mesh.access));
    old != new
        || new_mesh.is_some() && old_mesh != new_mesh
        || unlisted.any(|pod| !pod.access.is_empty() && on_disk.pods.contains(&pod.name))
}

/// A changed key set may lack a key that its issuer has withdrawn. Most refreshes move only the expiry.
fn changes_keys(config: &SavedConfig, delta: &wire::ProxyDelta) -> bool {
    let own = || config.sections.key_sets.iter().flat_map(|own| &own.sets);
    let mut sent = delta.key_sets.iter().flat_map(|sent| &sent.sets);
    sent.any(|set| !set.jwks.is_empty() && !own().any(|own| own.id == set.id && own.jwks == set.jwks))
}

fn restricts_export(config: &SavedConfig, on_disk: &SavedTargets, item: &wire::ProxyItem) -> bool {
    let Some(new) = export(item) else { return false };
    let Some(old) = item_key(item).and_then(|key| export(config.items.get(&key)?)) else {
        return !new.access.is_empty();
    };
    let lost = |old: &[String], new: &[String]| old != new && old.iter().any(|caller| !new.contains(caller));
    let [old_guarded, new_guarded] = [old, new].map(|export| {
        let guarded = targets(export).filter(|target| !target.access.is_empty());
        guarded.map(|target| (&target.address, &target.access)).collect::<BTreeSet<_>>()
    });
    old.access != new.access
        || lost(&old.importers, &new.importers)
        || lost(&old.foreign_callers, &new.foreign_callers)
        // A pod has new labels, or it has the address of a former pod.
        || new_guarded.difference(&old_guarded).any(|(address, _)| on_disk.addresses.contains(*address))
}

fn export(item: &wire::ProxyItem) -> Option<&wire::Inbound> {
    match item.kind.as_ref()? {
        Kind::Inbound(inbound) => Some(inbound),
        Kind::Outbound(_) | Kind::Peer(_) | Kind::Local(_) => None,
    }
}

fn targets(export: &wire::Inbound) -> impl Iterator<Item = &wire::InboundTarget> {
    export.ports.iter().flat_map(|port| &port.targets)
}
