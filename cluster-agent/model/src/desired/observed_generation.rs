//! Tracks which generation of each export the view reflects. The view's status applies to the current generation only after
//! the servers acknowledged it and the view reached that revision.

use crate::catalog::ExportShard;
use crate::shared_map::{self, SharedMap};
use imbl::OrdMap;
use sealane_core::name::ServiceKey;
use sealane_core::time::{Millis, Revision};
use std::collections::BTreeMap;

/// One generation of one ServiceExport.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExportVersion {
    generation: Option<i64>,
    /// The creation time. A recreated export restarts its generation count.
    created: Millis,
}

/// The version of each export.
pub type ExportVersions = OrdMap<ServiceKey, ExportVersion>;

impl ExportVersion {
    /// The current version of an export.
    #[must_use]
    pub fn of(shard: &ExportShard) -> Self {
        ExportVersion { generation: shard.generation, created: shard.export.created }
    }

    /// The current versions of all exports.
    #[must_use]
    pub fn all(shards: &SharedMap<ServiceKey, ExportShard>) -> ExportVersions {
        shards.iter().map(|(service, shard)| (service.clone(), ExportVersion::of(shard))).collect()
    }
}

/// The export versions that the servers acknowledged (accepted or rejected), and at which revision.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct AcknowledgedExports {
    shards: SharedMap<ServiceKey, ExportShard>,
    versions: OrdMap<ServiceKey, (ExportVersion, Revision)>,
}

impl AcknowledgedExports {
    /// Records that the servers have `shards` at `revision`. Returns whether any version changed.
    pub fn update(&mut self, shards: &SharedMap<ServiceKey, ExportShard>, revision: Revision) -> bool {
        let mut changed = false;
        for service in shared_map::changed(&self.shards, shards) {
            let edition = shards.get(service).map(|shard| ExportVersion::of(shard));
            if self.versions.get(service).map(|(current, _)| *current) != edition {
                match edition {
                    Some(edition) => self.versions.insert(service.clone(), (edition, revision)),
                    None => self.versions.remove(service),
                };
                changed = true;
            }
        }
        self.shards = shards.clone();
        changed
    }
}

/// The export versions that the view reflects, updated from acknowledgements and views.
#[derive(Debug, Default)]
pub struct ConfirmedExports {
    acknowledged: OrdMap<ServiceKey, (ExportVersion, Revision)>,
    /// Exports that the servers acknowledged at a revision that the view has not reached yet.
    waiting: BTreeMap<ServiceKey, (ExportVersion, Revision)>,
    versions: ExportVersions,
}

impl ConfirmedExports {
    /// The export versions that a view of this revision reflects.
    pub fn update(&mut self, acknowledged: &AcknowledgedExports, view: Revision) -> ExportVersions {
        for service in shared_map::changed(&self.acknowledged, &acknowledged.versions) {
            self.versions.remove(service);
            match acknowledged.versions.get(service) {
                Some(edition) => self.waiting.insert(service.clone(), *edition),
                None => self.waiting.remove(service),
            };
        }
        self.acknowledged = acknowledged.versions.clone();
        let editions = &mut self.versions;
        self.waiting.retain(|service, (edition, revision)| {
            let reached = *revision <= view;
            if reached {
                editions.insert(service.clone(), *edition);
            }
            !reached
        });
        self.versions.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy_config::testing::{catalog, name, shard};

    fn at(index: u64) -> Revision {
        Revision { generation: 1, index }
    }

    #[test]
    fn version_is_confirmed_once_acknowledged_and_view_catches_up() {
        let (web, cart): (ServiceKey, ServiceKey) = (name("shop/web"), name("shop/cart"));
        let first = catalog(&[("shop/web", shard(&["web-0"])), ("shop/cart", shard(&["cart-0"]))]);
        let (mut acknowledged, mut confirmed) = (AcknowledgedExports::default(), ConfirmedExports::default());
        assert!(acknowledged.update(&first.shards, at(7)));
        assert_eq!(confirmed.update(&acknowledged, at(6)), ExportVersions::new());
        assert_eq!(confirmed.update(&acknowledged, at(7)), ExportVersion::all(&first.shards));

        let mut second = first.shards.clone();
        shared_map::set(&mut second, &web, Some(shard(&["web-1"])));
        assert!(!acknowledged.update(&second, at(8)), "endpoints are no edition");
        shared_map::set(&mut second, &web, Some(ExportShard { generation: Some(4), ..shard(&["web-1"]) }));
        assert!(acknowledged.update(&second, at(9)) && !acknowledged.update(&second, at(10)));
        let mut rest = ExportVersion::all(&first.shards);
        rest.remove(&web);
        assert_eq!(confirmed.update(&acknowledged, at(8)), rest, "the other one's is not put in doubt");
        assert_eq!(confirmed.update(&acknowledged, at(9)), ExportVersion::all(&second));

        let mut third = second.clone();
        third.remove(&cart);
        acknowledged.update(&third, at(11));
        assert_eq!(
            confirmed.update(&acknowledged, at(9)),
            ExportVersion::all(&third),
            "what is gone is not waited for"
        );
    }
}
