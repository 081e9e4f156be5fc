//! The agent's status as one document, for `/status`, `status.json` and `/readyz`.
//!
//! Each component publishes its state on its own channels; this file only combines them. The status shows the present: a
//! lost connection shows as lost, with the time, even if everything was synced before.

pub mod admin;
pub mod metrics;
pub mod startup;
mod text;

pub use text::Text;

use crate::dns::DnsReport;
use crate::uplink::{CatalogStream, OnDisk, SessionReport, ViewReport, ViewStream};
use sealane_agent_identity::enroll::certificate_status::{CertificateReport, Standing};
use sealane_agent_identity::federation_client::Store;
use sealane_agent_identity::root_rotation::reconciler::RootReport;
use sealane_agent_k8s::leader_election::LeaseStatus;
use sealane_agent_model::catalog::{Catalog, ExportReport, Shard};
use sealane_agent_model::lanes::{LaneReport, Lanes};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::view::{Held, Origin};
use sealane_agent_sink::{Outcome, OutputReport};
use sealane_agent_source::{Reading, SourceReport};
use sealane_core::identity::InstanceId;
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use sealane_runtime::watch_ext;
use sealane_trust::tls::Identity;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The agent's status.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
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
    /// Advice, if the servers removed this cluster.
    pub removed: Option<String>,
    /// If the federation certificate has expired: what happens next, or what to do.
    pub expired: Option<String>,
    /// The state of the catalog stream.
    pub session: SessionReport,
    /// The state of the view and its stream.
    pub view: ViewReport,
    /// The state of the source: manifests or API server.
    pub source: SourceReport,
    /// The leader election, if there may be several replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseStatus>,
    /// Every export, with the servers' rejection and any omitted parts.
    pub exports: BTreeMap<String, ExportReport>,
    /// Rejected changes that belong to no service.
    pub refused: Vec<String>,
    /// The health of each lane, by target cluster.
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
pub struct Parts {
    /// The state of the catalog stream.
    pub catalog_stream: watch::Receiver<CatalogStream>,
    /// Advice, if the servers removed this cluster.
    pub removal: watch::Receiver<Option<String>>,
    /// Whether the servers accept the agent's certificate.
    pub standing: watch::Receiver<Standing>,
    /// The state of the view stream.
    pub view_stream: watch::Receiver<ViewStream>,
    /// The state of the cached view on disk.
    pub on_disk: watch::Receiver<OnDisk>,
    /// The source's sync state.
    pub reading: watch::Receiver<Reading>,
    /// The leader election, if there may be several replicas.
    pub lease: watch::Receiver<Option<LeaseStatus>>,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The sink's status.
    pub outcome: watch::Receiver<Outcome>,
    /// The DNS server, if enabled.
    pub dns: watch::Receiver<Option<DnsReport>>,
    /// The state of the cluster's root certificate.
    pub root: watch::Receiver<RootReport>,
    /// Why sidecar injection does not work yet; `None` if it works or is disabled.
    pub injection: watch::Receiver<Option<String>>,
}

impl Parts {
    /// Waits until any component's state changes. It marks all channels as seen, because the next report covers them all.
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        let Parts {
            catalog_stream,
            removal,
            standing,
            view_stream,
            on_disk,
            reading,
            lease,
            proxies,
            outcome,
            dns,
            root,
            injection,
        } = self;
        tokio::select! {
            () = watch_ext::next(catalog_stream) => {}
            () = watch_ext::next(removal) => {}
            () = watch_ext::next(standing) => {}
            () = watch_ext::next(view_stream) => {}
            () = watch_ext::next(on_disk) => {}
            () = watch_ext::next(reading) => {}
            () = watch_ext::next(lease) => {}
            () = watch_ext::next(proxies) => {}
            () = watch_ext::next(outcome) => {}
            () = watch_ext::next(dns) => {}
            () = watch_ext::next(root) => {}
            () = watch_ext::next(injection) => {}
        }
        catalog_stream.mark_unchanged();
        removal.mark_unchanged();
        standing.mark_unchanged();
        view_stream.mark_unchanged();
        on_disk.mark_unchanged();
        reading.mark_unchanged();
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
pub struct Reporter {
    /// The components' states.
    pub parts: Parts,
    /// The federation client.
    pub store: Arc<Store>,
    /// The serving identity that the agent presents to its proxies.
    pub serving: Identity,
    /// The instance id of this agent process.
    pub instance: InstanceId,
    /// The cluster's current view.
    pub held: watch::Receiver<Arc<Held>>,
    /// The cluster's current catalog.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// Exports that the servers rejected.
    pub refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// The health of this cluster's lanes.
    pub lanes: watch::Receiver<Arc<Lanes>>,
    /// Service errors found in the cluster's objects.
    pub troubles: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Cancelled once shutdown is requested.
    pub ending: CancellationToken,
}

/// Reads a channel's current value. It is locked only briefly, so no component waits for a whole report.
fn read<T, R>(told: &watch::Receiver<T>, read: impl FnOnce(&T) -> R) -> R {
    read(&told.borrow())
}

impl Reporter {
    /// The current status.
    #[must_use]
    pub fn report(&self) -> Report {
        Report { exports: self.exports(), ..self.without_exports() }
    }

    /// The current status without the exports.
    fn without_exports(&self) -> Report {
        let membership = self.store.membership();
        let (held, troubles) = (read(&self.held, Arc::clone), read(&self.troubles, Arc::clone));
        let on_disk = read(&self.parts.on_disk, OnDisk::clone);
        Report {
            cluster: membership.cluster.to_string(),
            cluster_id: membership.cluster_id.0,
            trust_domain: membership.trust_domain.to_string(),
            federation: membership.federation.to_string(),
            instance: self.instance.to_string(),
            not_ready: self.not_ready(),
            removed: read(&self.parts.removal, Option::clone),
            expired: read(&self.parts.standing, |standing| standing.said().map(str::to_owned)),
            session: read(&self.parts.catalog_stream, CatalogStream::report),
            view: read(&self.parts.view_stream, |stream| stream.report(&held, &on_disk)),
            source: read(&self.parts.reading, Reading::report),
            lease: read(&self.parts.lease, Option::clone),
            exports: BTreeMap::new(),
            refused: read(&self.parts.catalog_stream, CatalogStream::refused),
            lanes: self.lane_reports(),
            certificates: self.certificates(),
            root: read(&self.parts.root, RootReport::clone),
            proxies: read(&self.parts.proxies, |proxies| proxies.values().cloned().collect()),
            output: read(&self.parts.outcome, |outcome| outcome.report(&troubles)),
            dns: read(&self.parts.dns, Option::clone),
        }
    }

    fn exports(&self) -> BTreeMap<String, ExportReport> {
        let refused = read(&self.refused, Arc::clone);
        let catalog = read(&self.catalog, Option::clone).unwrap_or_default();
        let report = |(service, shard): (&ServiceKey, &Arc<Shard>)| {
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
        if self.ending.is_cancelled() {
            return Some("the agent was asked to stop".to_owned());
        }
        if let Some(removed) = read(&self.parts.removal, Option::clone) {
            return Some(removed);
        }
        // An agent that can renew by itself stays ready and serves its stored view, as during a server outage.
        if let Standing::Over(said) = read(&self.parts.standing, Standing::clone) {
            return Some(said);
        }
        if let Some(unfinished) = read(&self.parts.reading, Reading::unfinished) {
            return Some(unfinished);
        }
        if read(&self.held, |held| held.origin) == Origin::Nothing {
            let why = read(&self.parts.view_stream, ViewStream::why_down);
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            return Some(format!("no federation server has sent a view yet, and there is none on disk{why}"));
        }
        // If the addresses cannot be read, that is reported elsewhere, and exports and headless imports are still served.
        if read(&self.parts.outcome, Outcome::is_awaited) {
            return Some("the agent has not read the addresses of imports yet".to_owned());
        }
        let unknown = read(&self.parts.dns, |dns| dns.as_ref().is_some_and(|dns| !dns.known));
        if unknown {
            return Some("the DNS zone for imports is not loaded yet".to_owned());
        }
        read(&self.parts.injection, Option::clone)
    }
}

#[cfg(test)]
mod tests;
