//! The agent's status as one document, for `/status`, `status.json` and `/readyz`.
//!
//! Each component publishes its state on its own channels; this file only combines them. The status shows the present: a
//! lost connection shows as lost, with the time, even if everything was synced before.

pub mod admin;
pub mod metrics;
pub mod startup;
mod text;

pub use text::StatusJsonCache;

use crate::dns::DnsReport;
use crate::uplink::{CatalogStreamState, SessionReport, ViewDiskStatus, ViewReport, ViewStreamState};
use sealane_agent_identity::enroll::certificate_status::{CertificateReport, CertificateStanding};
use sealane_agent_identity::federation_client::FederationClient;
use sealane_agent_identity::root_rotation::reconciler::RootReport;
use sealane_agent_k8s::leader_election::LeaseStatus;
use sealane_agent_model::catalog::{ExportReport, ExportShard, LocalCatalog};
use sealane_agent_model::lanes::{LaneReport, LaneTracker};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::view::{CachedView, ViewOrigin};
use sealane_agent_sink::{OutputReport, SinkStatus};
use sealane_agent_source::{SourceReport, SourceSyncState};
use sealane_core::identity::InstanceId;
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use sealane_runtime::watch_ext;
use sealane_trust::tls::TlsIdentity;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The agent's status.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct AgentStatusReport {
    /// This cluster's name.
    pub cluster: String,
    /// This cluster's id.
    pub cluster_id: u64,
    /// This cluster's trust domain.
    pub trust_domain: String,
    /// The federation's id.
    pub federation: String,
    /// The instance id of this agent process.
    pub instance: String,
    /// Why the agent is not ready; null if it is.
    pub not_ready: Option<String>,
    /// Advice for the operator, if the federation servers removed this cluster.
    pub removed: Option<String>,
    /// If the federation certificate has expired: what happens next, or what to do.
    pub expired: Option<String>,
    /// The state of the catalog stream.
    pub session: SessionReport,
    /// The state of the view and its stream.
    pub view: ViewReport,
    /// The state of the source: manifests or API server.
    pub source: SourceReport,
    /// The leader election state, if the agent may have several replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseStatus>,
    /// Every export, with the servers' rejection and any omitted parts.
    pub exports: BTreeMap<String, ExportReport>,
    /// Catalog changes that the federation servers rejected and that belong to no service.
    pub refused: Vec<String>,
    /// The health of each lane (the path to a peer cluster), by target cluster.
    pub lanes: BTreeMap<String, LaneReport>,
    /// When the agent's certificates expire.
    pub certificates: BTreeMap<&'static str, CertificateReport>,
    /// The state of the cluster's root certificate.
    pub root: RootReport,
    /// The connected proxies.
    pub proxies: Vec<ProxyStatus>,
    /// The state of the sink's output.
    pub output: OutputReport,
    /// The DNS server, if enabled.
    pub dns: Option<DnsReport>,
}

/// The channels on which the agent's components publish their state.
#[derive(Debug, Clone)]
pub struct StatusReceivers {
    /// The state of the catalog stream.
    pub catalog_stream: watch::Receiver<CatalogStreamState>,
    /// Advice for the operator, if the federation servers removed this cluster.
    pub removal: watch::Receiver<Option<String>>,
    /// Whether the servers accept the agent's certificate.
    pub standing: watch::Receiver<CertificateStanding>,
    /// The state of the view stream.
    pub view_stream: watch::Receiver<ViewStreamState>,
    /// The state of the cached view on disk.
    pub on_disk: watch::Receiver<ViewDiskStatus>,
    /// The source's sync state.
    pub sync_state: watch::Receiver<SourceSyncState>,
    /// The leader election state, if the agent may have several replicas.
    pub lease: watch::Receiver<Option<LeaseStatus>>,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The sink's status.
    pub outcome: watch::Receiver<SinkStatus>,
    /// The DNS server, if enabled.
    pub dns: watch::Receiver<Option<DnsReport>>,
    /// The state of the cluster's root certificate.
    pub root: watch::Receiver<RootReport>,
    /// Why sidecar injection does not work yet; `None` if it works or is disabled.
    pub injection: watch::Receiver<Option<String>>,
}

impl StatusReceivers {
    /// Waits until any component's state changes. It marks all channels as seen, because the next report covers them all.
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        let StatusReceivers {
            catalog_stream,
            removal,
            standing,
            view_stream,
            on_disk,
            sync_state,
            lease,
            proxies,
            outcome,
            dns,
            root,
            injection,
        } = self;
        tokio::select! {
            () = watch_ext::next_change(catalog_stream) => {}
            () = watch_ext::next_change(removal) => {}
            () = watch_ext::next_change(standing) => {}
            () = watch_ext::next_change(view_stream) => {}
            () = watch_ext::next_change(on_disk) => {}
            () = watch_ext::next_change(sync_state) => {}
            () = watch_ext::next_change(lease) => {}
            () = watch_ext::next_change(proxies) => {}
            () = watch_ext::next_change(outcome) => {}
            () = watch_ext::next_change(dns) => {}
            () = watch_ext::next_change(root) => {}
            () = watch_ext::next_change(injection) => {}
        }
        catalog_stream.mark_unchanged();
        removal.mark_unchanged();
        standing.mark_unchanged();
        view_stream.mark_unchanged();
        on_disk.mark_unchanged();
        sync_state.mark_unchanged();
        lease.mark_unchanged();
        proxies.mark_unchanged();
        outcome.mark_unchanged();
        dns.mark_unchanged();
        root.mark_unchanged();
        injection.mark_unchanged();
    }
}

/// The inputs of the status report.
#[derive(Debug, Clone)]
pub struct StatusReporter {
    /// The channels with the current state of each agent component.
    pub receivers: StatusReceivers,
    /// The federation client.
    pub store: Arc<FederationClient>,
    /// The serving identity that the agent presents to its proxies.
    pub serving: TlsIdentity,
    /// The instance id of this agent process.
    pub instance: InstanceId,
    /// The cluster's current view.
    pub cached_view: watch::Receiver<Arc<CachedView>>,
    /// The cluster's current catalog.
    pub catalog: watch::Receiver<Option<Arc<LocalCatalog>>>,
    /// Exports that the servers rejected.
    pub refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// The health of this cluster's lanes (its paths to peer clusters).
    pub lanes: watch::Receiver<Arc<LaneTracker>>,
    /// Service errors found in the cluster's objects.
    pub service_errors: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Cancelled once shutdown is requested.
    pub shutdown_requested: CancellationToken,
}

/// Reads a channel's current value. It is locked only briefly, so no component waits for a whole report.
fn read<T, R>(channel: &watch::Receiver<T>, read: impl FnOnce(&T) -> R) -> R {
    read(&channel.borrow())
}

impl StatusReporter {
    /// Builds the agent's current status report.
    #[must_use]
    pub fn report(&self) -> AgentStatusReport {
        AgentStatusReport { exports: self.exports(), ..self.without_exports() }
    }

    /// The current status without the exports.
    fn without_exports(&self) -> AgentStatusReport {
        let membership = self.store.membership();
        let (cached_view, service_errors) =
            (read(&self.cached_view, Arc::clone), read(&self.service_errors, Arc::clone));
        let on_disk = read(&self.receivers.on_disk, ViewDiskStatus::clone);
        AgentStatusReport {
            cluster: membership.cluster.to_string(),
            cluster_id: membership.cluster_id.0,
            trust_domain: membership.trust_domain.to_string(),
            federation: membership.federation.to_string(),
            instance: self.instance.to_string(),
            not_ready: self.not_ready(),
            removed: read(&self.receivers.removal, Option::clone),
            expired: read(&self.receivers.standing, |standing| standing.message().map(str::to_owned)),
            session: read(&self.receivers.catalog_stream, CatalogStreamState::report),
            view: read(&self.receivers.view_stream, |stream| stream.report(&cached_view, &on_disk)),
            source: read(&self.receivers.sync_state, SourceSyncState::report),
            lease: read(&self.receivers.lease, Option::clone),
            exports: BTreeMap::new(),
            refused: read(&self.receivers.catalog_stream, CatalogStreamState::refused),
            lanes: self.lane_reports(),
            certificates: self.certificates(),
            root: read(&self.receivers.root, RootReport::clone),
            proxies: read(&self.receivers.proxies, |proxies| proxies.values().cloned().collect()),
            output: read(&self.receivers.outcome, |outcome| outcome.report(&service_errors)),
            dns: read(&self.receivers.dns, Option::clone),
        }
    }

    fn exports(&self) -> BTreeMap<String, ExportReport> {
        let refused = read(&self.refused, Arc::clone);
        let catalog = read(&self.catalog, Option::clone).unwrap_or_default();
        let report = |(service, shard): (&ServiceKey, &Arc<ExportShard>)| {
            (service.to_string(), shard.report(refused.get(service)))
        };
        catalog.shards.iter().map(report).collect()
    }

    fn lane_reports(&self) -> BTreeMap<String, LaneReport> {
        let lanes = read(&self.lanes, Arc::clone);
        lanes.all().iter().map(|(cluster, lane)| (cluster.to_string(), LaneReport::of(lane))).collect()
    }

    fn certificates(&self) -> BTreeMap<&'static str, CertificateReport> {
        let (agent, serving) = (self.store.identity().current(), self.serving.current());
        [("agent", CertificateReport::of(&agent)), ("serving", CertificateReport::of(&serving))].into()
    }

    /// Why the agent is not ready; `None` if it is.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        if self.shutdown_requested.is_cancelled() {
            return Some("the agent was asked to stop".to_owned());
        }
        if let Some(removed) = read(&self.receivers.removal, Option::clone) {
            return Some(removed);
        }
        // With an expired certificate that it can renew by itself, the agent stays ready and serves its stored view, as
        // during a server outage.
        if let CertificateStanding::NeedsOperator(message) =
            read(&self.receivers.standing, CertificateStanding::clone)
        {
            return Some(message);
        }
        if let Some(unfinished) = read(&self.receivers.sync_state, SourceSyncState::not_synced_reason) {
            return Some(unfinished);
        }
        if read(&self.cached_view, |cached_view| cached_view.origin) == ViewOrigin::Nothing {
            let why = read(&self.receivers.view_stream, ViewStreamState::why_down);
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            return Some(format!("no federation server has sent a view yet, and there is none on disk{why}"));
        }
        // Wait only while the import addresses are pending. A failure to read them is reported elsewhere, and exports and
        // headless imports are still served.
        if read(&self.receivers.outcome, SinkStatus::is_pending) {
            return Some("the agent has not read the addresses of imports yet".to_owned());
        }
        let unknown = read(&self.receivers.dns, |dns| dns.as_ref().is_some_and(|dns| !dns.known));
        if unknown {
            return Some("the DNS zone for imports is not loaded yet".to_owned());
        }
        read(&self.receivers.injection, Option::clone)
    }
}

#[cfg(test)]
mod tests;
