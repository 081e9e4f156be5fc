//! Finds out whether the objects of a query that the agent lacks do not exist, or have only not arrived yet.

use futures::stream::{self, StreamExt};
use sealane_agent_model::index::IndexedObjectKey;
use sealane_agent_source::kubernetes::{RouteLookup, look_up_route};
use sealane_api::routes::ObjectAbsence;
use sealane_core::time::Millis;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The timeout for all lookups of one query. A server waits 2 s for the answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_CONCURRENT_LOOKUPS: usize = 4;

/// Where the cluster's objects are stored.
#[derive(Clone)]
pub enum ObjectSource {
    /// In a manifest directory.
    Manifests,
    /// In an API server.
    ApiServer(kube::Client),
}

impl fmt::Debug for ObjectSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, ObjectSource::Manifests) { "Manifests" } else { "ApiServer" })
    }
}

impl ObjectSource {
    /// The creation time of a simulated new object. An API server makes it the youngest. Nothing stamps a manifest, so its name decides.
    pub(super) fn creation_time(&self) -> Millis {
        Millis(if matches!(self, ObjectSource::Manifests) { 0 } else { u64::MAX })
    }

    /// Which of the objects that the agent lacks do not exist. An object whose lookup fails or times out may exist.
    pub(super) async fn absences(
        &self,
        lacking: Vec<IndexedObjectKey>,
    ) -> BTreeMap<IndexedObjectKey, ObjectAbsence> {
        let absence =
            |key: IndexedObjectKey| async move { self.absence(&key).await.map(|absence| (key, absence)) };
        let lookups = stream::iter(lacking).map(absence).buffer_unordered(MAX_CONCURRENT_LOOKUPS);
        lookups.take_until(tokio::time::sleep(LOOKUP_TIMEOUT)).filter_map(std::future::ready).collect().await
    }

    async fn absence(&self, key: &IndexedObjectKey) -> Option<ObjectAbsence> {
        let ObjectSource::ApiServer(client) = self else { return Some(ObjectAbsence::NotInManifests) };
        match look_up_route(client, key).await? {
            RouteLookup::Found => None,
            RouteLookup::NotFound => Some(ObjectAbsence::NotFound),
            RouteLookup::KindNotServed => Some(ObjectAbsence::CrdNotInstalled),
        }
    }
}
