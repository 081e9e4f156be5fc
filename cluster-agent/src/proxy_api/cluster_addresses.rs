//! Publishes the cluster's addresses, and sends them to sidecars, which need them while they cannot ask an agent.
//!
//! One task computes them for all streams. Only a pod with an enforced EgressPolicy gets the addresses of pods, which change often.

use prost::Message;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::ip_allocator::AddressRange;
use sealane_agent_model::proxy_config::{ProxyConfigRole, SharedProxyConfig};
use sealane_core::name::NetworkName;
use sealane_core::net::cidr::Cidr;
use sealane_proto::agent::v1 as wire;
use sealane_proto::federation::v1::Hello;
use sealane_proto::hello::{FEATURE_CLUSTER_ADDRESSES, has_feature};
use sealane_runtime::watch_ext;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The minimum interval between two computations.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// A computation holds the index's lock, and may visit every endpoint. So the pause after it is this many times as long.
const PAUSE_FACTOR: u32 = 20;
/// The rate limit of updates for each sidecar. Every update has the whole list, so a long list is sent less often.
const MAX_BYTES_PER_SECOND: u32 = 1024;

/// The messages for the two kinds of sidecars.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PublishedAddresses {
    /// The range of imports and the Service CIDRs.
    ranges_only: Arc<wire::ClusterAddresses>,
    /// For pods with an enforced EgressPolicy.
    complete: Arc<wire::ClusterAddresses>,
}

/// Keeps the [`PublishedAddresses`] up to date.
#[derive(Debug)]
pub(crate) struct AddressPublisher {
    pub(crate) index: Arc<RwLock<ClusterIndex>>,
    /// Signals changes of the addresses in `index`.
    pub(crate) address_changes: watch::Receiver<()>,
    /// The shared configuration, which exists once `index` is complete.
    pub(crate) common: watch::Receiver<Option<Arc<SharedProxyConfig>>>,
    pub(crate) service_cidrs: watch::Receiver<Vec<Cidr>>,
    /// `--address-range`, if imports get their addresses from it.
    pub(crate) import_range: Option<AddressRange>,
    pub(crate) network: NetworkName,
}

impl AddressPublisher {
    /// Publishes until stopped. The channel has `None` until the index is complete.
    pub(crate) async fn run(
        self,
        published: watch::Sender<Option<PublishedAddresses>>,
        stop: CancellationToken,
    ) {
        stop.run_until_cancelled(self.publish(published)).await;
    }

    async fn publish(mut self, published: watch::Sender<Option<PublishedAddresses>>) {
        if self.common.wait_for(Option::is_some).await.is_err() {
            return;
        }
        loop {
            self.address_changes.mark_unchanged();
            self.service_cidrs.mark_unchanged();
            let began = Instant::now();
            let addresses = self.compute();
            let pause = MIN_UPDATE_INTERVAL.max(began.elapsed() * PAUSE_FACTOR);
            let bytes = u32::try_from(addresses.complete.encoded_len()).unwrap_or(u32::MAX);
            let is_changed = published.borrow().as_ref() != Some(&addresses);
            watch_ext::send_if_changed(&published, Some(addresses));
            let sent = if is_changed { bytes } else { 0 };
            tokio::time::sleep(pause.max(Duration::from_secs(1) * sent / MAX_BYTES_PER_SECOND)).await;
            tokio::select! {
                Ok(()) = self.address_changes.changed() => {}
                Ok(()) = self.service_cidrs.changed() => {}
                else => return,
            }
        }
    }

    fn compute(&self) -> PublishedAddresses {
        let service_cidrs = self.service_cidrs.borrow().clone();
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        let import_ranges: Vec<String> = self.import_range.iter().map(ToString::to_string).collect();
        let ranges = index.service_ranges(&service_cidrs).iter().map(ToString::to_string).collect();
        let ranges_only =
            wire::ClusterAddresses { import_ranges: import_ranges.clone(), ranges, ..Default::default() };
        let complete = wire::ClusterAddresses {
            import_ranges,
            ..index.cluster_addresses(&service_cidrs, &self.network)
        };
        PublishedAddresses { ranges_only: Arc::new(ranges_only), complete: Arc::new(complete) }
    }
}

/// The cluster's addresses on one configuration stream.
#[derive(Debug)]
pub(super) struct AddressSubscriber {
    /// `None` if the proxy gets no addresses.
    published: Option<watch::Receiver<Option<PublishedAddresses>>>,
    /// Whether the pod may have an enforced EgressPolicy. A proxy keeps its last policies until the stream has sent some.
    is_restricted: bool,
    sent: Option<Arc<wire::ClusterAddresses>>,
}

impl AddressSubscriber {
    /// Waits for the first addresses, because a full delta without them would delete those that the sidecar has.
    pub(super) async fn new(
        published: &watch::Receiver<Option<PublishedAddresses>>,
        role: &ProxyConfigRole,
        hello: &Hello,
    ) -> Self {
        let is_receiver =
            matches!(role, ProxyConfigRole::Sidecar(_)) && has_feature(hello, FEATURE_CLUSTER_ADDRESSES);
        let mut published = is_receiver.then(|| published.clone());
        // The publisher ends only when the agent stops, which ends the stream too.
        if let Some(published) = &mut published
            && published.wait_for(Option::is_some).await.is_err()
        {
            std::future::pending::<()>().await;
        }
        AddressSubscriber { published, is_restricted: role.pod().is_some(), sent: None }
    }

    fn current(&self) -> Option<Arc<wire::ClusterAddresses>> {
        let published = self.published.as_ref()?.borrow();
        let PublishedAddresses { ranges_only, complete } = published.as_ref()?;
        Some(Arc::clone(if self.is_restricted { complete } else { ranges_only }))
    }

    /// Whether a delta is due.
    pub(super) fn is_behind(&self) -> bool {
        self.current() != self.sent
    }

    /// Completes a delta that has the pod's EgressPolicies, so that the proxy saves both together.
    pub(super) fn extend(&mut self, delta: &mut wire::ProxyDelta) {
        if let Some(egress) = &delta.own_egress {
            self.is_restricted =
                egress.policies.iter().any(|policy| policy.mode() != wire::AccessMode::Audit);
        }
        let current = self.current();
        if current != self.sent {
            delta.cluster_addresses = current.as_deref().cloned();
            self.sent = current;
        }
    }

    /// Waits until a delta is due.
    pub(super) async fn changed(&mut self) {
        while !self.is_behind() {
            let Some(published) = &mut self.published else { return std::future::pending().await };
            watch_ext::next_change(published).await;
        }
    }
}
