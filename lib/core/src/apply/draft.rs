//! An uncommitted change: a structurally shared copy of the state, its dirty records and its events.

use crate::apply::events::{ClusterFact, ShardEvent, StateEvents};
use crate::command::{GROUPED_ENDPOINTS_VERSION, OWNERSHIP_VERSION};
use crate::identity::ClusterId;
use crate::name::ServiceKey;
use crate::reply::Refusal;
use crate::state::{Cluster, RecordKey, ServiceOwnership, Shard, State};
use crate::time::Millis;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone)]
pub(super) struct StateDraft {
    pub(super) state: State,
    pub(super) dirty: BTreeSet<RecordKey>,
    pub(super) events: StateEvents,
}

impl StateDraft {
    pub(super) fn new(state: State) -> Self {
        StateDraft { state, dirty: BTreeSet::from([RecordKey::Meta]), events: StateEvents::default() }
    }

    pub(super) fn now(&self) -> Millis {
        self.state.meta.now
    }

    /// Runs `step` atomically on the uncommitted state: if it is refused, nothing changes.
    pub(super) fn attempt<T>(
        &mut self,
        step: impl FnOnce(&mut StateDraft) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let mut scratch = self.clone();
        let value = step(&mut scratch)?;
        *self = scratch;
        Ok(value)
    }

    pub(super) fn cluster(&self, id: ClusterId) -> Option<Arc<Cluster>> {
        self.state.clusters.get(&id).cloned()
    }

    /// Adds a member cluster or replaces its record. The name and trust domain of a cluster ID never change.
    pub(super) fn put_cluster(&mut self, cluster: Cluster) {
        let id = cluster.id;
        self.dirty.insert(RecordKey::Cluster(id));
        self.state.by_name.insert(cluster.name.clone(), id);
        self.state.by_trust_domain.insert(cluster.trust_domain.clone(), id);
        self.state.clusters.insert(id, Arc::new(cluster));
    }

    /// Edits a member cluster's record. `fact` names the changed property if views depend on it, and emits a change event.
    pub(super) fn edit(
        &mut self,
        id: ClusterId,
        fact: Option<ClusterFact>,
        change: impl FnOnce(&mut Cluster),
    ) {
        let Some(cluster) = self.state.clusters.get_mut(&id) else { return };
        change(Arc::make_mut(cluster));
        self.dirty.insert(RecordKey::Cluster(id));
        if let Some(fact) = fact {
            self.events.fact(id, fact);
        }
    }

    /// Marks a shard as changed by this command.
    pub(super) fn stamp(&self, shard: Shard) -> Shard {
        let meta = &self.state.meta;
        Shard { changed: meta.revision, grouped: meta.cluster_version >= GROUPED_ENDPOINTS_VERSION, ..shard }
    }

    /// Adds or replaces a shard. `export` says whether its export changed, and not only its endpoints.
    pub(super) fn put_shard(&mut self, service: &ServiceKey, cluster: ClusterId, shard: Shard, export: bool) {
        let put = |draft: &mut Self| {
            let before = draft.state.set_shard(service, cluster, Some(Arc::new(shard)));
            draft.note_shard(service, cluster, ShardEvent { existed: before.is_some(), export });
        };
        if export { self.update_ownership(service, cluster, put) } else { put(self) }
    }

    pub(super) fn remove_shard(&mut self, service: &ServiceKey, cluster: ClusterId) {
        self.update_ownership(service, cluster, |draft| {
            if draft.state.set_shard(service, cluster, None).is_some() {
                draft.note_shard(service, cluster, ShardEvent { existed: true, export: true });
            }
        });
    }

    /// Makes a change that concerns one cluster's export of a service, and records what stays in force.
    pub(super) fn update_ownership(
        &mut self,
        service: &ServiceKey,
        cluster: ClusterId,
        change: impl FnOnce(&mut Self),
    ) {
        if self.state.meta.cluster_version < OWNERSHIP_VERSION {
            return change(self);
        }
        let before = self.state.config_before_change(service, cluster);
        change(self);
        self.set_ownership(service, self.state.next_ownership(service, before));
    }

    pub(super) fn set_ownership(&mut self, service: &ServiceKey, record: ServiceOwnership) {
        let record = (record != ServiceOwnership::default()).then(|| Arc::new(record));
        if self.state.ownership.get(service) == record.as_ref() {
            return;
        }
        match record {
            Some(record) => self.state.ownership.insert(service.clone(), record),
            None => self.state.ownership.remove(service),
        };
        self.dirty.insert(RecordKey::Ownership(service.clone()));
        self.events.ownership.insert(service.clone());
    }

    fn note_shard(&mut self, service: &ServiceKey, cluster: ClusterId, event: ShardEvent) {
        self.dirty.insert(RecordKey::Shard(service.clone(), cluster));
        self.events.shard(service.clone(), cluster, event);
    }
}
