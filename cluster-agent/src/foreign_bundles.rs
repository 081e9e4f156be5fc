//! Fetches and stores the bundles of the ForeignMeshes that have a bundle endpoint.
//!
//! Every replica fetches for its own proxies, and the leader stores. Nothing is trusted until the stored bundles are read: the
//! roots in the object may have been withdrawn since.

use sealane_agent_identity::key_store::AgentKeyStore;
use sealane_agent_model::foreign::ForeignInputs;
use sealane_agent_model::foreign::trust::{self, BundleRecord, BundleRecords, FetchFailure, MeshTrust};
use sealane_agent_model::index::foreign::{BundleEndpoint, ForeignMeshSpec};
use sealane_core::diagnostics::foreign::ForeignHealth;
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::bundle_endpoint;
use sealane_trust::spiffe_bundle::SpiffeBundle;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
const FIRST_LOAD_RETRIES: u32 = 5;
/// The delay before the key store is tried again after an error.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The bundles of all meshes, and the state of their fetches.
pub(crate) struct BundleFollower {
    key_store: AgentKeyStore,
    /// `None` until the stored records are read.
    records: Option<BundleRecords>,
    stored: BundleRecords,
    /// The last error of the key store, and when to try again.
    store_error: Option<(String, Instant)>,
    fetchers: BTreeMap<ClusterName, BundleFetcher>,
    /// Notified when a fetch ends.
    pub(crate) fetched: Arc<Notify>,
}

/// The fetch schedule of one mesh.
struct BundleFetcher {
    endpoint: BundleEndpoint,
    due: Instant,
    backoff: Backoff,
    running: Option<AbortOnDropHandle<Result<SpiffeBundle, String>>>,
    failure: Option<FetchFailure>,
}

impl BundleFollower {
    pub(crate) fn new(key_store: AgentKeyStore) -> Self {
        let (stored, fetchers, fetched) = Default::default();
        BundleFollower { key_store, records: None, stored, store_error: None, fetchers, fetched }
    }

    fn may_use_store(&self) -> bool {
        self.store_error.as_ref().is_none_or(|(_, retry_at)| *retry_at <= Instant::now())
    }

    fn store_failed(&mut self, message: String) {
        if self.store_error.as_ref().is_none_or(|(last, _)| *last != message) {
            tracing::warn!("{message}");
        }
        self.store_error = Some((message, Instant::now() + STORE_RETRY_DELAY));
    }

    async fn load(&mut self) {
        let location = self.key_store.foreign_bundles_location();
        // Proxies keep their roots until the agent sends a configuration, so a short fault must not end their trust.
        let mut read = self.key_store.foreign_bundles().await;
        for _ in 0..FIRST_LOAD_RETRIES {
            if self.store_error.is_none() && read.as_ref().is_err_and(|error| error.is_transient()) {
                tokio::time::sleep(INITIAL_RETRY_DELAY).await;
                read = self.key_store.foreign_bundles().await;
            }
        }
        let loaded = match read {
            Ok(None) => Ok(BundleRecords::new()),
            Ok(Some(bytes)) => trust::decode(&bytes).map_err(|error| {
                format!("{location} is damaged ({error}): delete it to start again from spec.bundle.roots")
            }),
            Err(error) => Err(format!("cannot read the stored bundles: {error}")),
        };
        match loaded {
            Ok(records) => {
                (self.records, self.stored, self.store_error) = (Some(records.clone()), records, None)
            }
            Err(message) => self.store_failed(message),
        }
    }

    /// Applies finished fetches, starts due ones, and forgets the meshes that are gone.
    pub(crate) async fn update(
        &mut self,
        inputs: &ForeignInputs<'_>,
        accepted: &BTreeMap<ClusterName, &ForeignMeshSpec>,
        now: Millis,
    ) {
        if self.records.is_none()
            && accepted.values().any(|spec| spec.endpoint.is_some())
            && self.may_use_store()
        {
            self.load().await;
        }
        let Some(records) = &mut self.records else { return };
        // A mesh that is invalid for a while keeps its record, because the roots in its object may be long expired.
        records.retain(|name, _| inputs.mesh_key(name).is_some());
        let mut fetchers = std::mem::take(&mut self.fetchers);
        for (name, spec) in accepted {
            let Some(endpoint) = &spec.endpoint else { continue };
            let record = records.entry(name.clone()).or_insert_with(|| BundleRecord::first(spec, now));
            let kept =
                fetchers.remove(name).filter(|fetcher| fetcher.endpoint == *endpoint && record.is_of(spec));
            if !record.is_of(spec) {
                *record = BundleRecord::first(spec, now);
            }
            let mut fetcher = kept.unwrap_or_else(|| BundleFetcher::new(endpoint.clone()));
            if let Some(finished) = fetcher.running.take_if(|running| running.is_finished()) {
                let result = finished.await.unwrap_or_else(|error| Err(error.to_string()));
                fetcher.apply(name, result, record, inputs, now);
            }
            if fetcher.running.is_none() && fetcher.due <= Instant::now() {
                fetcher.start(record.endpoint_roots(spec), Arc::clone(&self.fetched));
            }
            self.fetchers.insert(name.clone(), fetcher);
        }
    }

    /// Stores the records, if they changed and this replica leads.
    pub(crate) async fn save(&mut self, is_leader: bool) {
        let Some(records) = &self.records else { return };
        if !is_leader || *records == self.stored {
            self.store_error = None;
            return;
        }
        if !self.may_use_store() {
            return;
        }
        let saved = match trust::encode(records) {
            Ok(bytes) => self.key_store.save_foreign_bundles(&bytes).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match saved {
            Ok(()) => (self.stored, self.store_error) = (records.clone(), None),
            Err(error) => self.store_failed(format!("cannot store the fetched bundles: {error}")),
        }
    }

    /// The trust in an accepted mesh.
    pub(crate) fn trust(&self, name: &ClusterName, spec: &ForeignMeshSpec, now: Millis) -> MeshTrust {
        let Some(endpoint) = &spec.endpoint else { return MeshTrust::of(spec, &spec.roots, None, now) };
        let store_error = self.store_error.as_ref().map(|(message, _)| message);
        let Some(record) = self.records.as_ref().and_then(|records| records.get(name)) else {
            return MeshTrust::none(store_error.cloned().unwrap_or_default());
        };
        let failure = self.fetchers.get(name).and_then(|fetcher| fetcher.failure.as_ref());
        let mut trust = record.trust(spec, endpoint, failure, now);
        if let Some(error) = store_error {
            trust.message = format!("{}; {error}", trust.message);
            trust.health = trust.health.max(ForeignHealth::Degraded);
        }
        trust
    }
}

impl BundleFetcher {
    fn new(endpoint: BundleEndpoint) -> Self {
        let backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
        BundleFetcher { endpoint, due: Instant::now(), backoff, running: None, failure: None }
    }

    fn start(&mut self, endpoint_roots: Vec<Vec<u8>>, fetched: Arc<Notify>) {
        let BundleEndpoint { url, id, .. } = self.endpoint.clone();
        self.running = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let result =
                bundle_endpoint::fetch(&url, id.as_ref().map(|id| (id, endpoint_roots.as_slice()))).await;
            fetched.notify_one();
            result
        })));
    }

    fn apply(
        &mut self,
        mesh: &ClusterName,
        result: Result<SpiffeBundle, String>,
        record: &mut BundleRecord,
        inputs: &ForeignInputs<'_>,
        now: Millis,
    ) {
        // A refused bundle is a problem at once. An unreachable endpoint may come back.
        let warn_at = if result.is_ok() { now } else { record.warning_time(&self.endpoint, now) };
        let updated = result.and_then(|bundle| {
            let has_own_key = inputs.has_own_key(&bundle.roots);
            record.update(&self.endpoint, &bundle, has_own_key, now).map_err(|error| error.to_string())
        });
        match updated {
            Ok(()) => {
                self.backoff.reset();
                (self.due, self.failure) = (Instant::now() + record.refresh_interval(&self.endpoint), None);
            }
            Err(message) => {
                if self.failure.as_ref().is_none_or(|last| last.message != message) {
                    tracing::warn!(%mesh, url = self.endpoint.url, error = message, "cannot update the bundle of a foreign mesh");
                }
                let warn_at = self.failure.as_ref().map_or(warn_at, |last| last.warn_at.min(warn_at));
                self.due = Instant::now() + self.backoff.next_delay();
                self.failure = Some(FetchFailure { message, warn_at });
            }
        }
    }
}
