//! Adds, replaces and removes shards, and maintains the indexes that are derived from them.
//!
//! Invariant: the indexes depend only on the shards, not on the order in which they were written.

use super::{ExportTally, Shard, State};
use crate::identity::ClusterId;
use crate::name::ServiceKey;
use imbl::OrdSet;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Indexes that spare periodic work, such as the diagnosis, a scan of all shards.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceIndex {
    /// The number of services that any cluster exports.
    pub count: usize,
    /// The exports that are invalid, have no ready endpoint, or lack the AccessPolicy that they require themselves.
    unready: OrdSet<(ServiceKey, ClusterId)>,
    /// The services whose valid exports are not all equal.
    differing: OrdSet<ServiceKey>,
    /// The exports that have routes or a TrafficPolicy.
    routed: OrdSet<(ClusterId, ServiceKey)>,
}

impl ServiceIndex {
    /// The services with an export that is invalid, has no ready endpoint, lacks the policy that it requires, or differs from another.
    #[must_use]
    pub fn irregular(&self) -> BTreeSet<&ServiceKey> {
        self.unready.iter().map(|(service, _)| service).chain(&self.differing).collect()
    }

    /// The services that a cluster exports with routes or a TrafficPolicy, in order.
    pub fn routed_by(&self, cluster: ClusterId) -> impl Iterator<Item = &ServiceKey> {
        let from = self.routed.range((cluster, ServiceKey::first())..);
        from.take_while(move |(id, _)| *id == cluster).map(|(_, service)| service)
    }
}

impl State {
    /// Sets or removes a shard, and returns the previous one.
    pub(crate) fn set_shard(
        &mut self,
        service: &ServiceKey,
        cluster: ClusterId,
        after: Option<Arc<Shard>>,
    ) -> Option<Arc<Shard>> {
        let key = (service.clone(), cluster);
        let before = match (self.shards.get_mut(&key), after.clone()) {
            // Keep the stored key, whose strings `exported` shares.
            (Some(stored), Some(shard)) => Some(std::mem::replace(stored, shard)),
            (None, Some(shard)) => self.shards.insert(key.clone(), shard),
            (_, None) => self.shards.remove(&key),
        };
        let shards = [before.as_deref(), after.as_deref()];
        self.update_tally(cluster, shards);
        update_set(&mut self.service_index.unready, key, shards, is_unready);
        let key = (cluster, service.clone());
        update_set(&mut self.service_index.routed, key.clone(), shards, is_routed);
        update_set(&mut self.exported, key, shards, |_| true);
        let [was, is] = shards.map(|shard| shard.map(|shard| &shard.export));
        if was != is {
            self.update_differing(service, cluster);
            if self.shards_of(service).all(|(id, _)| id == cluster) {
                self.service_index.count += usize::from(is.is_some());
                self.service_index.count -= usize::from(was.is_some());
            }
        }
        before
    }

    /// Builds the indexes of a loaded state in one pass, without the lookups that [`State::set_shard`] needs for each shard.
    pub(super) fn index_shards(&mut self) {
        let mut index = ServiceIndex::default();
        let mut tallies: BTreeMap<ClusterId, ExportTally> = BTreeMap::new();
        let (mut current_service, mut first_spec) = (None, None);
        for ((service, cluster), shard) in &self.shards {
            if current_service.replace(service) != Some(service) {
                index.count += 1;
                first_spec = None;
            }
            if let Ok(spec) = &shard.export.spec
                && *first_spec.get_or_insert(spec) != spec
            {
                index.differing.insert(service.clone());
            }
            if is_unready(shard) {
                index.unready.insert((service.clone(), *cluster));
            }
            if is_routed(shard) {
                index.routed.insert((*cluster, service.clone()));
            }
            self.exported.insert((*cluster, service.clone()));
            let tally = tallies.entry(*cluster).or_default();
            *tally = tally.with(None, Some(shard));
        }
        self.exports_bytes = tallies.values().map(|tally| tally.bytes).sum();
        self.tallies = tallies.into_iter().collect();
        self.service_index = index;
    }

    fn update_tally(&mut self, cluster: ClusterId, [before, after]: [Option<&Shard>; 2]) {
        let current = self.tally(cluster);
        let tally = current.with(before, after);
        match tally.services {
            0 => self.tallies.remove(&cluster),
            _ => self.tallies.insert(cluster, tally),
        };
        self.exports_bytes = self.exports_bytes.saturating_sub(current.bytes) + self.tally(cluster).bytes;
    }

    /// Updates `differing` after the export of `changed` was written.
    fn update_differing(&mut self, service: &ServiceKey, changed: ClusterId) {
        let differed = self.service_index.differing.contains(service);
        let differs = {
            let others = self.shards_of(service).filter(|(id, _)| *id != changed).map(|(_, shard)| shard);
            let shards = self.shard(service, changed).into_iter().chain(others);
            let mut specs = shards.filter_map(|shard| shard.export.spec.as_ref().ok());
            let first = specs.next();
            // If the exports were equal, one of the others stands for all.
            specs.take(if differed { usize::MAX } else { 1 }).any(|spec| Some(spec) != first)
        };
        if differs {
            self.service_index.differing.insert(service.clone());
        } else if differed {
            self.service_index.differing.remove(service);
        }
    }
}

fn is_unready(shard: &Shard) -> bool {
    let is_eligible =
        shard.export.spec.as_ref().is_ok_and(|spec| spec.protection.missing_policy(None).is_none());
    !is_eligible || !shard.endpoints.has_ready()
}

fn is_routed(shard: &Shard) -> bool {
    !shard.export.routing().is_empty()
}

/// Updates an index that holds the key of every shard for which `is_member` holds.
fn update_set<K: Ord + Clone>(
    index: &mut OrdSet<K>,
    key: K,
    before_and_after: [Option<&Shard>; 2],
    is_member: impl Fn(&Shard) -> bool,
) {
    match before_and_after.map(|shard| shard.is_some_and(&is_member)) {
        [false, true] => drop(index.insert(key)),
        [true, false] => drop(index.remove(&key)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use crate::command::CatalogChange;
    use crate::model::service::Export;
    use crate::testing::{TestFederation, endpoint, http, key, put, put_endpoints};

    #[test]
    fn index_follows_exports_and_endpoints() {
        let mut world = TestFederation::of(&["east", "west"]);
        let mut after = |cluster: &str, changes| {
            world.put(cluster, changes);
            assert_eq!(super::State::from_records(world.state.records()).unwrap(), world.state);
            (world.state.service_index.count, world.state.service_index.irregular().len())
        };
        let ready = |cluster| put_endpoints("shop/cart", vec![endpoint(cluster, 1)]);
        let remove = || vec![CatalogChange::RemoveExport { service: key("shop/cart") }];
        assert_eq!(after("east", vec![put("shop/cart", http())]), (1, 1), "no endpoint");
        assert_eq!(after("east", vec![ready("east")]), (1, 0));
        assert_eq!(after("west", vec![put("shop/cart", http()), ready("west")]), (1, 0));
        let CatalogChange::PutExport { service, export } = put("shop/cart", http()) else { unreachable!() };
        let mut spec = export.spec.clone().unwrap();
        spec.labels.insert("tier".to_owned(), "web".to_owned());
        let other = CatalogChange::PutExport { service, export: Export { spec: Ok(spec), ..export } };
        assert_eq!(after("west", vec![other]), (1, 1), "the exports differ");
        assert_eq!(after("east", remove()), (1, 0));
        assert_eq!(after("west", remove()), (0, 0));
    }
}
