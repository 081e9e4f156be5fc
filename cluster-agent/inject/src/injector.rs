//! Decides one admission review within the API server's timeout.
//!
//! The checks against the API server run in a task that outlives the review and fills a cache. If they fail or are late, the
//! cached result is used. Without one, a pod that an enforced policy selects gets its sidecar unchecked, or is denied. Any other
//! pod is admitted without a sidecar and with the reason in its status annotation, or is refused if the `failurePolicy` is `Fail`
//! or the pod asks for the identity header.

use super::dry_run::{self, DRY_RUN_ANNOTATION, DryRunError, NamespaceState};
use super::egress::EgressCapturePlan;
use super::inbound::HookToken;
use super::options::{InjectOptions, NamespaceMetadata};
use super::plan::{self, AdmissionOutcome, InjectionVerdict, PodReview};
use super::proxy_requirement::{ProxyRequirement, pod_labels};
use super::{SidecarSettings, mesh, node_mode, patch, reinvocation};
use sealane_agent_model::index::{ClusterIndex, KindKnowledge, NodeProxyInstallation};
use sealane_agent_source::SourceSyncState;
use sealane_core::name::{NameError, Namespace};
use sealane_core::net::cidr::Cidr;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

/// How long an admission review waits for its dry-run checks. The API server's webhook timeout is 3 s, and a loaded API
/// server needs the remaining time to read the response.
const REVIEW_TIMEOUT: Duration = Duration::from_millis(2_200);
/// How long dry-run checks may continue after their admission review, to fill the cache.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of concurrent dry-run checks. Each has up to three requests in flight.
const MAX_CHECKS: usize = 64;
/// How long a cached dry-run result may be used in place of a check that failed or timed out.
const CACHE_TTL: Duration = Duration::from_secs(3_600);
/// The maximum number of entries in each check cache. The oldest is evicted first.
const MAX_CACHE_ENTRIES: usize = 1_024;

/// An error that keeps the webhook from deciding which sidecar, if any, a pod gets.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReviewError {
    #[error(transparent)]
    Random(#[from] sealane_trust::RandomError),
    /// The pod's namespace has an invalid name.
    #[error(transparent)]
    Namespace(#[from] NameError),
    /// A request to the API server failed.
    #[error(transparent)]
    Api(#[from] DryRunError),
    /// The Service ranges, which traffic capture needs, are not known yet.
    #[error("the cluster's Service address ranges are not known yet")]
    Ranges,
    /// The dry-run checks timed out, or too many are already queued.
    #[error("the API server did not answer a dry run in time")]
    Timeout,
    /// The dry run refused the pod with every sidecar variant and without one, and the `failurePolicy` or an enforced
    /// policy forbids admitting it without a sidecar.
    #[error("a dry run refused the pod even without a sidecar: {0}")]
    PodRefused(String),
}

/// The cache key for pods that share a dry-run verdict (the sidecar variant that the cluster admits): namespace,
/// ServiceAccount, and whether they request traffic capture.
type VerdictKey = (Namespace, String, bool);

/// A bounded map whose entries expire.
struct TtlCache<K, V>(BTreeMap<K, (Instant, V)>);

impl<K: Ord + Clone, V: Clone> TtlCache<K, V> {
    fn get(&self, key: &K) -> Option<V> {
        self.0.get(key).filter(|(since, _)| since.elapsed() < CACHE_TTL).map(|(_, value)| value.clone())
    }

    fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, (Instant::now(), value));
        if self.0.len() > MAX_CACHE_ENTRIES
            && let Some(oldest) =
                self.0.iter().min_by_key(|(_, (since, _))| *since).map(|(key, _)| key.clone())
        {
            self.0.remove(&oldest);
        }
    }
}

/// The cached results of earlier dry-run checks.
struct CheckCache {
    namespaces: TtlCache<Namespace, NamespaceState>,
    /// Cached dry-run verdicts (the sidecar variant that the cluster admits), each with the namespace's labels at the time
    /// of the dry run, because the labels select admission rules.
    verdicts: TtlCache<VerdictKey, (BTreeMap<String, String>, InjectionVerdict)>,
}

/// Decides admission reviews: whether and how a pod gets a sidecar.
pub(super) struct SidecarInjector {
    client: kube::Client,
    settings: Arc<SidecarSettings>,
    index: Arc<RwLock<ClusterIndex>>,
    sync_state: watch::Receiver<SourceSyncState>,
    ranges: watch::Receiver<Vec<Cidr>>,
    /// Whether the webhook's `failurePolicy` is `Ignore`.
    fails_open: watch::Receiver<bool>,
    checks: Arc<Semaphore>,
    cache: Mutex<CheckCache>,
}

impl SidecarInjector {
    pub(super) fn new(
        client: kube::Client,
        settings: Arc<SidecarSettings>,
        index: Arc<RwLock<ClusterIndex>>,
        sync_state: watch::Receiver<SourceSyncState>,
        ranges: watch::Receiver<Vec<Cidr>>,
        fails_open: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let cache = CheckCache { namespaces: TtlCache(BTreeMap::new()), verdicts: TtlCache(BTreeMap::new()) };
        let (checks, cache) = (Arc::new(Semaphore::new(MAX_CHECKS)), Mutex::new(cache));
        Arc::new(SidecarInjector { client, settings, index, sync_state, ranges, fails_open, checks, cache })
    }

    /// Computes the patch for a new pod.
    pub(super) async fn decide(
        self: &Arc<Self>,
        namespace: &str,
        pod: Value,
        is_dry_run: bool,
    ) -> Result<AdmissionOutcome, ReviewError> {
        if is_dry_run && pod["metadata"]["annotations"][DRY_RUN_ANNOTATION].is_string() {
            return Ok(AdmissionOutcome::default());
        }
        let (namespace, ranges) = (Namespace::parse(namespace)?, self.ranges.borrow().clone());
        let fingerprint = plan::fingerprint(&self.settings, &namespace, &ranges);
        let hook_token = HookToken(sealane_trust::random()?);
        if patch::has_sidecar(&pod)
            && !plan::has_foreign_sidecar(&pod, &fingerprint)
            && !self.has_sidecar_of_other_mode(&namespace, &pod)
        {
            let (changes, warning) = reinvocation::reinvocation_patch(&pod, hook_token);
            let changes = [mesh::reconcile_annotation(&pod), changes].concat();
            return Ok(AdmissionOutcome { changes, warning, denial: None });
        }
        let review = self.review(namespace, pod, ranges, hook_token);
        let review = Arc::new(review.without_sidecar().map_err(DryRunError::Malformed)?);
        self.check_in_background(review.clone()).await.or_else(|error| self.decide_unchecked(&review, error))
    }

    /// Decides without the result of the checks, which failed with `error`.
    fn decide_unchecked(
        &self,
        review: &PodReview,
        error: ReviewError,
    ) -> Result<AdmissionOutcome, ReviewError> {
        let (indexed, cached) =
            (self.indexed_namespace(&review.namespace), self.cache().namespaces.get(&review.namespace));
        // The index lacks a namespace that was applied together with its pods.
        let metadata = cached.as_ref().map_or(&indexed, |state| &state.metadata);
        // The init container of node mode is the same for every pod, so it is added without a dry run.
        if let Some(namespace) =
            [&indexed, metadata].into_iter().find(|known| review.requests_node_mode(known))
        {
            return Ok(review.node_outcome(namespace, self.wait_patch(review, namespace)));
        }
        if let Some(outcome) = self.cached_outcome(review) {
            tracing::warn!(namespace = %review.namespace, %error, "the webhook is using the cached result of an earlier dry run");
            return Ok(outcome);
        }
        // Return no error for such a pod: the API server ignores it, unless the `failurePolicy` is really `Fail`.
        if let Some(requirement) = self.proxy_requirement(review, metadata) {
            let outcome = match cached {
                Some(state) => unchecked_sidecar(review, &state, &error),
                None => unsupported_pod(review, indexed),
            };
            let outcome = outcome.unwrap_or_else(|| AdmissionOutcome {
                denial: Some(requirement.denial(&error)),
                ..AdmissionOutcome::default()
            });
            tracing::warn!(
                namespace = %review.namespace, %error, %requirement, denied = outcome.denial.is_some(),
                "cannot check the injection of a pod that needs a proxy"
            );
            return Ok(outcome);
        }
        if !*self.fails_open.borrow() {
            return Err(error);
        }
        let outcome = review.refused(&format!("{error}; replace the pod"), metadata);
        if outcome.denial.is_none() {
            tracing::warn!(namespace = %review.namespace, %error, "a pod starts without a sidecar");
        }
        Ok(outcome)
    }

    async fn check_in_background(
        self: &Arc<Self>,
        review: Arc<PodReview>,
    ) -> Result<AdmissionOutcome, ReviewError> {
        let finished = timeout(REVIEW_TIMEOUT, async {
            let (permit, injector) = (self.checks.clone().acquire_owned().await.ok()?, self.clone());
            let task = tokio::spawn(async move {
                let _permit = permit;
                timeout(CHECK_TIMEOUT, injector.check(&review)).await.ok()
            });
            task.await.ok()?
        });
        finished.await.ok().flatten().unwrap_or(Err(ReviewError::Timeout))
    }

    async fn check(&self, review: &PodReview) -> Result<AdmissionOutcome, ReviewError> {
        let state = dry_run::read_namespace(&self.client, &review.namespace).await?;
        self.cache().namespaces.insert(review.namespace.clone(), state.clone());
        if review.requests_node_mode(&state.metadata) {
            return self.check_node_mode(review, &state.metadata).await;
        }
        let options = match review.inject_options(&state) {
            Ok(options) => options,
            Err(outcome) => return Ok(outcome),
        };
        let refusal = |verdict: InjectionVerdict| {
            let changes = review.patch(&options, &verdict).changes;
            async move { dry_run::refusal(&self.client, &review.namespace, &review.pod, &changes).await }
        };
        let (verdict, is_admitted) = match refusal(InjectionVerdict::Requested).await? {
            None => (InjectionVerdict::Requested, true),
            Some(reason) => {
                let (explicit, pod_uid, bare) = tokio::try_join!(
                    refusal(InjectionVerdict::Explicit(String::new())),
                    refusal(InjectionVerdict::PodUid(String::new())),
                    refusal(InjectionVerdict::NoSidecar(String::new())),
                )?;
                let is_admitted = explicit.is_none() || pod_uid.is_none();
                (InjectionVerdict::fallback(reason, [explicit, pod_uid, bare]), is_admitted)
            }
        };
        if let InjectionVerdict::PodRefused(reason) = &verdict
            && (!*self.fails_open.borrow() || self.proxy_requirement(review, &state.metadata).is_some())
        {
            return Err(ReviewError::PodRefused(reason.clone()));
        }
        if is_admitted {
            self.cache()
                .verdicts
                .insert(verdict_key(review, &options), (state.metadata.labels, verdict.clone()));
        }
        outcome(review, &options, &verdict).ok_or(ReviewError::Ranges)
    }

    /// Adds the init container, unless the API server admits the pod only without it.
    async fn check_node_mode(
        &self,
        review: &PodReview,
        namespace: &NamespaceMetadata,
    ) -> Result<AdmissionOutcome, ReviewError> {
        let PodReview { namespace: name, pod, .. } = review;
        let mut patch = self.wait_patch(review, namespace);
        if let Ok(changes) = &patch
            && let Some(reason) = dry_run::refusal(&self.client, name, pod, changes).await?
            && dry_run::refusal(&self.client, name, pod, &[]).await?.is_none()
        {
            patch = Err(reason);
        }
        Ok(review.node_outcome(namespace, patch))
    }

    fn wait_patch(&self, review: &PodReview, namespace: &NamespaceMetadata) -> Result<Vec<Value>, String> {
        if self.index.read().unwrap_or_else(PoisonError::into_inner).node_proxy
            == NodeProxyInstallation::Absent
        {
            return Err("the node proxy is not installed".to_owned());
        }
        node_mode::wait_patch(&review.pod, namespace, &self.settings)
    }

    fn proxy_requirement(
        &self,
        review: &PodReview,
        metadata: &NamespaceMetadata,
    ) -> Option<ProxyRequirement> {
        let is_synced = self.sync_state.borrow().not_synced_reason().is_none();
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        ProxyRequirement::of(is_synced.then_some(&*index), &review.pod, (&review.namespace, metadata))
    }

    fn indexed_namespace(&self, namespace: &Namespace) -> NamespaceMetadata {
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        let part = index.namespaces.get(namespace).cloned().unwrap_or_default();
        NamespaceMetadata { labels: part.labels, annotations: part.annotations }
    }

    fn cached_outcome(&self, review: &PodReview) -> Option<AdmissionOutcome> {
        let state = self.cache().namespaces.get(&review.namespace)?;
        let options = match review.inject_options(&state) {
            Ok(options) => options,
            // Do not use the cache if the pod seems to request no sidecar. The API server sends the webhook only pods that
            // request one, so the cached namespace labels must be stale.
            Err(outcome) => return (!outcome.changes.is_empty()).then_some(outcome),
        };
        let (labels, verdict) = self.cache().verdicts.get(&verdict_key(review, &options))?;
        outcome(review, &options, &verdict).filter(|_| labels == state.metadata.labels)
    }

    fn cache(&self) -> MutexGuard<'_, CheckCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares the pod's sidecar with the indexed labels. If these are stale, the sidecar is only injected again, from the
    /// namespace's current state.
    fn has_sidecar_of_other_mode(&self, namespace: &Namespace, pod: &Value) -> bool {
        mesh::has_sidecar_of_other_mode(pod, &self.indexed_namespace(namespace).labels)
    }

    /// Adds the capture that the pod's policies need. An agent is not ready before it has read the AccessPolicies.
    fn review(
        &self,
        namespace: Namespace,
        pod: Value,
        ranges: Vec<Cidr>,
        hook_token: HookToken,
    ) -> PodReview {
        let labels = pod_labels(&pod);
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        PodReview {
            required_capture: index.required_capture(&namespace, &labels),
            egress: EgressCapturePlan::of(&index, (&namespace, &labels), None, &ranges),
            is_egress_unknown: index.egress_knowledge == KindKnowledge::Unknown,
            namespace,
            pod,
            removal: Vec::new(),
            ranges,
            hook_token,
            settings: self.settings.clone(),
        }
    }
}

fn verdict_key(review: &PodReview, options: &InjectOptions) -> VerdictKey {
    let account = review.pod["spec"]["serviceAccountName"].as_str().unwrap_or("default");
    (review.namespace.clone(), account.to_owned(), review.captures(options))
}

/// The requested sidecar, without a dry run. If the API server refuses it, the creator's retry finds the checks' result in the
/// cache. `None` if no sidecar can be built, or a dry run has refused it.
fn unchecked_sidecar(
    review: &PodReview,
    state: &NamespaceState,
    error: &ReviewError,
) -> Option<AdmissionOutcome> {
    let options =
        review.inject_options(state).ok().filter(|_| !matches!(error, ReviewError::PodRefused(_)))?;
    outcome(review, &options, &InjectionVerdict::Requested)
}

/// The outcome for a pod that can have no sidecar, such as one with `hostNetwork`; `None` for any other pod.
fn unsupported_pod(review: &PodReview, metadata: NamespaceMetadata) -> Option<AdmissionOutcome> {
    let state = NamespaceState { metadata, ..NamespaceState::default() };
    review.inject_options(&state).err().filter(|outcome| !outcome.changes.is_empty())
}

/// Builds the admission outcome; `None` if the sidecar needs the Service ranges and they are not known yet.
fn outcome(
    review: &PodReview,
    options: &InjectOptions,
    verdict: &InjectionVerdict,
) -> Option<AdmissionOutcome> {
    let needs_ranges = *verdict == InjectionVerdict::Requested && review.captures(options);
    (!needs_ranges || !review.ranges.is_empty()).then(|| review.outcome(options, verdict))
}

#[cfg(test)]
mod tests;
