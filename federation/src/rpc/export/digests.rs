//! Compares an agent's catalog with the stored one. A shard is hashed only if it changed since this server last hashed it.

use crate::rpc::invalid;
use sealane_core::identity::ClusterId;
use sealane_core::name::ServiceKey;
use sealane_core::state::{Cluster, Hash, State};
use sealane_core::time::Revision;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_proto::{Wire, digest};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::spawn_blocking;
use tonic::Status;

/// The digest of each shard of a cluster, after the revision at which the shard last changed.
type ShardDigests = BTreeMap<ServiceKey, (Revision, Hash)>;

/// The digests of the catalogs that this server has compared. Clones share it.
#[derive(Debug, Clone, Default)]
pub(in crate::rpc) struct DigestCache {
    clusters: Arc<Mutex<BTreeMap<ClusterId, Arc<ShardDigests>>>>,
    /// Serializes the comparisons, so that they leave CPU time for raft.
    comparison_permit: Arc<tokio::sync::Mutex<()>>,
}

impl DigestCache {
    /// Hashes a cluster's catalog in advance, on a blocking thread.
    pub(super) async fn prepare(self, state: State, cluster: ClusterId) {
        // If this fails, so does the comparison, which reports it.
        let _ = spawn_blocking(move || self.refresh(&state, cluster)).await;
    }

    /// Returns the parts of the catalog that the agent must send, or `None` if the cluster was removed.
    pub(super) async fn compare(
        self,
        state: State,
        cluster: ClusterId,
        theirs: pb::Digests,
    ) -> Result<Option<pb::Want>, Status> {
        let permit = self.comparison_permit.clone().lock_owned().await;
        let compared = spawn_blocking(move || {
            let (_permit, ours) = (permit, self.refresh(&state, cluster));
            state.clusters.get(&cluster).map(|cluster| diff_digests(cluster, &ours, theirs)).transpose()
        });
        compared.await.map_err(|e| Status::internal(e.to_string()))?
    }

    fn refresh(&self, state: &State, cluster: ClusterId) -> Arc<ShardDigests> {
        let cached = self.lock().get(&cluster).cloned().unwrap_or_default();
        let digest_of = |service: &ServiceKey| {
            let shard = state.shard(service, cluster)?;
            let unchanged = cached.get(service).filter(|(changed, _)| *changed == shard.changed).copied();
            Some((service.clone(), unchanged.unwrap_or_else(|| (shard.changed, digest::of_shard(shard)))))
        };
        let digests: Arc<ShardDigests> = Arc::new(state.services_of(cluster).filter_map(digest_of).collect());
        let mut clusters = self.lock();
        clusters.insert(cluster, digests.clone());
        clusters.retain(|id, _| state.clusters.contains_key(id));
        digests
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClusterId, Arc<ShardDigests>>> {
        self.clusters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The parts of a cluster's catalog whose digests differ from the state's.
fn diff_digests(cluster: &Cluster, ours: &ShardDigests, digests: pb::Digests) -> Result<pb::Want, Status> {
    let mut seen = BTreeSet::new();
    let mut shards = Vec::new();
    for shard in digests.shards {
        let service: ServiceKey =
            field::required(shard.service, "shards.service").map_err(|e| invalid(&e))?;
        let theirs = field::hash(&shard.digest, "shards.digest").map_err(|e| invalid(&e))?;
        if !seen.insert(service.clone()) {
            return Err(Status::invalid_argument(format!("shards: {service} is there twice")));
        }
        if ours.get(&service).is_none_or(|(_, ours)| *ours != theirs) {
            shards.push(service.to_wire());
        }
    }
    let differs = |theirs: &[u8], ours: [u8; 32]| theirs != ours.as_slice();
    let Cluster { network, locality, probes, gateways, bundle, interest, .. } = cluster;
    Ok(pb::Want {
        shards,
        profile: differs(&digests.profile, digest::profile(network, locality, probes)),
        gateways: differs(&digests.gateways, digest::gateways(gateways)),
        bundle: differs(&digests.bundle, digest::bundle(bundle.as_deref())),
        interest: differs(&digests.interest, digest::interest(interest)),
    })
}
