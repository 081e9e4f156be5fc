//! Tracks which generation of each ServiceExport is reflected in the view (the state that the servers send to this cluster).
//! An export's status in the view applies to its current generation only after the servers acknowledged that generation and
//! the view reached the acknowledged revision.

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
    /// The ServiceExport's creation time. It tells a recreated export apart, whose `metadata.generation` starts again.
    created: Millis,
}

/// The version (generation and creation time) of each ServiceExport.
pub type ExportVersions = OrdMap<ServiceKey, ExportVersion>;

impl ExportVersion {
    /// The current version (generation and creation time) of a ServiceExport.
    #[must_use]
    pub fn of(shard: &ExportShard) -> Self {
        ExportVersion { generation: shard.generation, created: shard.export.created }
    }

    /// The current version (generation and creation time) of every ServiceExport.
    #[must_use]
    pub fn all(shards: &SharedMap<ServiceKey, ExportShard>) -> ExportVersions {
        shards.iter().map(|(service, shard)| (service.clone(), ExportVersion::of(shard))).collect()
    }
}

/// The ServiceExport generations that the servers acknowledged (accepted or rejected), each with the revision of the
/// acknowledgement.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct AcknowledgedExports {
    shards: SharedMap<ServiceKey, ExportShard>,
    versions: OrdMap<ServiceKey, (ExportVersion, Revision)>,
}

impl AcknowledgedExports {
    /// Records that the servers have acknowledged these exported services (`shards`) at `revision`. Returns whether the
    /// version of any ServiceExport changed.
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

/// The ServiceExport generations that the export statuses in the servers' view refer to, updated from the servers'
/// acknowledgements and the view's revision.
#[derive(Debug, Default)]
pub struct ConfirmedExports {
    acknowledged: OrdMap<ServiceKey, (ExportVersion, Revision)>,
    /// Exports that the servers acknowledged at a revision newer than that of the agent's cached view, so their status in
    /// that view is not current yet.
    waiting: BTreeMap<ServiceKey, (ExportVersion, Revision)>,
    versions: ExportVersions,
}

impl ConfirmedExports {
    /// Returns the ServiceExport generations that the export statuses in a view of this revision refer to.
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
