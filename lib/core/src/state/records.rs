//! The state as a set of records. Disk, snapshots and backups share this format.

use super::{
    AdminKey, AdminResult, Admission, Cluster, FederationMeta, Hash, JoinTokenRecord, Record, RecordKey,
    ServerRecord, State,
};
use crate::identity::{ClusterId, FederationId, ServerId};
use crate::name::{ServiceKey, TrustDomain};
use crate::state::CatalogLimits;
use crate::time::{Millis, Revision};
use imbl::{OrdMap, OrdSet};
use std::sync::Arc;

/// The records do not form a valid state. The replica must not start from them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The federation's metadata record is missing.
    #[error("the federation's metadata record is missing")]
    NoMeta,
    /// Two records have the same key.
    #[error("the record {0:?} is there twice")]
    Twice(Box<RecordKey>),
    /// Two clusters share a name.
    #[error("clusters {0} and {1} have the same name")]
    SameName(ClusterId, ClusterId),
    /// Two clusters share a trust domain.
    #[error("clusters {0} and {1} have the same trust domain")]
    SameTrustDomain(ClusterId, ClusterId),
    /// A shard (an export with its endpoints) belongs to a cluster that is not a member.
    #[error("the shard of {service} belongs to cluster {cluster}, which is not a member")]
    Orphan {
        /// The exported service whose cluster is missing.
        service: ServiceKey,
        /// The ID of the missing cluster.
        cluster: ClusterId,
    },
}

impl Record {
    /// The key of this record.
    #[must_use]
    pub fn key(&self) -> RecordKey {
        match self {
            Record::Meta(_) => RecordKey::Meta,
            Record::Server(server) => RecordKey::Server(server.id),
            Record::Token(token) => RecordKey::Token(token.hash),
            Record::Cluster(cluster) => RecordKey::Cluster(cluster.id),
            Record::Shard(service, cluster, _) => RecordKey::Shard(service.clone(), *cluster),
            Record::AdminResult(key, _) => RecordKey::AdminResult(*key),
            Record::Admission(admission) => RecordKey::Admission(admission.cluster.clone()),
            Record::User(user) => RecordKey::User(user.id.clone()),
            Record::Ownership(service, _) => RecordKey::Ownership(service.clone()),
        }
    }
}

impl State {
    /// The state before the first command: no federation yet. Only [`crate::command::Action::Found`] applies to it.
    #[must_use]
    pub fn empty() -> State {
        State {
            meta: FederationMeta {
                federation: FederationId([0; 16]),
                trust_domain: TrustDomain::unfounded(),
                revision: Revision::default(),
                cluster_version: 0,
                next_cluster: 1,
                next_server: 1,
                next_observed: 1,
                now: Millis(0),
                admin_floor: Millis(0),
                limits: CatalogLimits::default(),
            },
            servers: OrdMap::new(),
            tokens: OrdMap::new(),
            admissions: OrdMap::new(),
            users: OrdMap::new(),
            clusters: OrdMap::new(),
            shards: OrdMap::new(),
            ownership: OrdMap::new(),
            admin_results: OrdMap::new(),
            by_name: OrdMap::new(),
            by_trust_domain: OrdMap::new(),
            interested: OrdSet::new(),
            exported: OrdSet::new(),
            tallies: OrdMap::new(),
            exports_bytes: 0,
            service_index: super::ServiceIndex::default(),
        }
    }

    /// Looks up a record by key. `None` if it does not exist.
    #[must_use]
    pub fn record(&self, key: &RecordKey) -> Option<Record> {
        Some(match key {
            RecordKey::Meta => Record::Meta(self.meta.clone()),
            RecordKey::Server(id) => Record::Server(self.servers.get(id)?.clone()),
            RecordKey::Token(hash) => Record::Token(self.tokens.get(hash)?.clone()),
            RecordKey::Cluster(id) => Record::Cluster(self.clusters.get(id)?.clone()),
            RecordKey::Shard(service, id) => {
                Record::Shard(service.clone(), *id, self.shards.get(&(service.clone(), *id))?.clone())
            }
            RecordKey::AdminResult(key) => Record::AdminResult(*key, self.admin_results.get(key)?.clone()),
            RecordKey::Admission(name) => Record::Admission(self.admissions.get(name)?.clone()),
            RecordKey::User(id) => Record::User(self.users.get(id)?.clone()),
            RecordKey::Ownership(service) => {
                Record::Ownership(service.clone(), self.ownership.get(service)?.clone())
            }
        })
    }

    /// Every record, in the order of [`RecordKey`].
    pub fn records(&self) -> impl Iterator<Item = Record> {
        std::iter::once(Record::Meta(self.meta.clone()))
            .chain(self.servers.values().cloned().map(Record::Server))
            .chain(self.tokens.values().cloned().map(Record::Token))
            .chain(self.clusters.values().cloned().map(Record::Cluster))
            .chain(self.shards.iter().map(|((s, c), shard)| Record::Shard(s.clone(), *c, shard.clone())))
            .chain(self.admin_results.iter().map(|(key, result)| Record::AdminResult(*key, result.clone())))
            .chain(self.admissions.values().cloned().map(Record::Admission))
            .chain(self.users.values().cloned().map(Record::User))
            .chain(
                self.ownership
                    .iter()
                    .map(|(service, record)| Record::Ownership(service.clone(), record.clone())),
            )
    }

    /// The key of every record, in order.
    pub fn record_keys(&self) -> impl Iterator<Item = RecordKey> {
        self.records().map(|record| record.key())
    }

    /// Rebuilds a state, with its indexes, from its records in any order.
    ///
    /// # Errors
    /// Fails if the records are inconsistent.
    pub fn from_records(records: impl IntoIterator<Item = Record>) -> Result<State, RecordError> {
        let mut state = State::empty();
        let mut meta = None;
        for record in records {
            match record {
                Record::Meta(found) if meta.is_none() => meta = Some(found),
                Record::Meta(_) => return Err(twice(RecordKey::Meta)),
                other => state.load(other)?,
            }
        }
        state.meta = meta.ok_or(RecordError::NoMeta)?;
        state.index_shards();
        state.check_exporters()?;
        Ok(state)
    }

    fn load(&mut self, record: Record) -> Result<(), RecordError> {
        let key = record.key();
        let fresh = match record {
            Record::Meta(_) => false,
            Record::Server(server) => self.load_server(server),
            Record::Token(token) => self.load_token(token),
            Record::Cluster(cluster) => return self.load_cluster(cluster),
            Record::Shard(service, id, shard) => self.shards.insert((service, id), shard).is_none(),
            Record::AdminResult(key, result) => self.load_result(key, result),
            Record::Admission(admission) => self.load_admission(admission),
            Record::User(user) => self.users.insert(user.id.clone(), user).is_none(),
            Record::Ownership(service, record) => self.ownership.insert(service, record).is_none(),
        };
        if fresh { Ok(()) } else { Err(twice(key)) }
    }

    fn load_server(&mut self, server: Arc<ServerRecord>) -> bool {
        let id: ServerId = server.id;
        self.servers.insert(id, server).is_none()
    }

    fn load_token(&mut self, token: Arc<JoinTokenRecord>) -> bool {
        let hash: Hash = token.hash;
        self.tokens.insert(hash, token).is_none()
    }

    fn load_result(&mut self, key: AdminKey, result: Arc<AdminResult>) -> bool {
        self.admin_results.insert(key, result).is_none()
    }

    fn load_admission(&mut self, admission: Arc<Admission>) -> bool {
        self.admissions.insert(admission.cluster.clone(), admission).is_none()
    }

    fn load_cluster(&mut self, cluster: Arc<Cluster>) -> Result<(), RecordError> {
        let id = cluster.id;
        if self.clusters.contains_key(&id) {
            return Err(twice(RecordKey::Cluster(id)));
        }
        if let Some(other) = self.by_name.insert(cluster.name.clone(), id) {
            return Err(RecordError::SameName(other, id));
        }
        if let Some(other) = self.by_trust_domain.insert(cluster.trust_domain.clone(), id) {
            return Err(RecordError::SameTrustDomain(other, id));
        }
        self.interested.extend(cluster.interest.iter().map(|namespace| (namespace.clone(), id)));
        self.clusters.insert(id, cluster);
        Ok(())
    }

    /// Checks that every shard belongs to a member cluster.
    fn check_exporters(&self) -> Result<(), RecordError> {
        let mut unknown = self.tallies.keys().copied().filter(|cluster| !self.clusters.contains_key(cluster));
        let orphan = unknown.find_map(|cluster| {
            Some(RecordError::Orphan { service: self.services_of(cluster).next()?.clone(), cluster })
        });
        orphan.map_or(Ok(()), Err)
    }
}

fn twice(key: RecordKey) -> RecordError {
    RecordError::Twice(Box::new(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestFederation, domain, http, key, name, put};

    fn world() -> State {
        let mut world = TestFederation::of(&["east", "west"]);
        world.put("west", vec![put("shop/cart", http())]);
        world.state
    }

    #[test]
    fn the_records_of_a_state_are_that_state_in_any_order() {
        let state = world();
        let mut records: Vec<Record> = state.records().collect();
        assert!(state.record_keys().is_sorted());
        assert!(records.iter().all(|record| state.record(&record.key()).as_ref() == Some(record)));
        records.reverse();
        assert_eq!(State::from_records(records), Ok(state));
        assert_eq!(State::from_records(State::empty().records()), Ok(State::empty()));
    }

    #[test]
    fn records_that_do_not_make_a_state_are_refused() {
        let state = world();
        let all: Vec<Record> = state.records().collect();
        let but = |key: &RecordKey| all.iter().filter(|r| r.key() != *key).cloned().collect::<Vec<_>>();
        let (east, west) = (ClusterId(1), ClusterId(2));
        let mut with = all.clone();
        with.push(Record::Meta(state.meta.clone()));
        assert_eq!(State::from_records(with), Err(twice(RecordKey::Meta)));
        for key in state.record_keys().filter(|key| *key != RecordKey::Meta) {
            let mut with = all.clone();
            with.push(state.record(&key).unwrap());
            assert_eq!(State::from_records(with), Err(twice(key)));
        }
        assert_eq!(State::from_records(but(&RecordKey::Meta)), Err(RecordError::NoMeta));
        let orphan = RecordError::Orphan { service: key("shop/cart"), cluster: west };
        assert_eq!(State::from_records(but(&RecordKey::Cluster(west))), Err(orphan));
        for (change, expected) in [
            (
                Cluster { name: name("east"), ..(*state.clusters[&west]).clone() },
                RecordError::SameName(east, west),
            ),
            (
                Cluster { trust_domain: domain("east"), ..(*state.clusters[&west]).clone() },
                RecordError::SameTrustDomain(east, west),
            ),
        ] {
            let mut changed = but(&RecordKey::Cluster(west));
            changed.push(Record::Cluster(Arc::new(change)));
            assert_eq!(State::from_records(changed), Err(expected));
        }
    }
}
