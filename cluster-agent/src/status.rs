//! The agent's status as one document, for `/status`, `status.json` and `/readyz`.
//!
//! Each part of the agent has channels by which it tells its own state. This file only puts the states together. The status
//! tells the present: a lost connection shows as lost, and since when, even if everything was synced before.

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
    /// This cluster.
    pub cluster: String,
    /// Its id.
    pub cluster_id: u64,
    /// Its trust domain.
    pub trust_domain: String,
    /// The federation.
    pub federation: String,
    /// This process.
    pub instance: String,
    /// Why nothing new may be sent here; null when it may.
    pub not_ready: Option<String>,
    /// The store removed this cluster: what to do about it.
    pub removed: Option<String>,
    /// The certificate towards the store has expired: what becomes of it, or what to do about it.
    pub expired: Option<String>,
    /// The catalog stream.
    pub session: SessionReport,
    /// The view stream.
    pub view: ViewReport,
    /// The manifests, or the API server.
    pub source: SourceReport,
    /// The replicas, where there may be several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseStatus>,
    /// Every export, why the store refused it, and what was left out of it.
    pub exports: BTreeMap<String, ExportReport>,
    /// Changes that the store refused and that are about no service.
    pub refused: Vec<String>,
    /// The lanes.
    pub lanes: BTreeMap<String, LaneReport>,
    /// When certificates end.
    pub certificates: BTreeMap<&'static str, CertificateReport>,
    /// The cluster's own root.
    pub root: RootReport,
    /// The connected proxies.
    pub proxies: Vec<ProxyStatus>,
    /// The output directory.
    pub output: OutputReport,
    /// DNS, where it is answered.
    pub dns: Option<DnsReport>,
}

/// The channels by which the parts of the agent tell their states.
#[derive(Debug, Clone)]
pub struct Parts {
    /// The catalog stream.
    pub catalog_stream: watch::Receiver<CatalogStream>,
    /// Whether the store removed this cluster: what to do about it.
    pub removal: watch::Receiver<Option<String>>,
    /// Whether the store takes the agent's certificate.
    pub standing: watch::Receiver<Standing>,
    /// The view stream.
    pub view_stream: watch::Receiver<ViewStream>,
    /// The view on disk.
    pub on_disk: watch::Receiver<OnDisk>,
    /// The source.
    pub reading: watch::Receiver<Reading>,
    /// The replicas, where there may be several.
    pub lease: watch::Receiver<Option<LeaseStatus>>,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The output.
    pub outcome: watch::Receiver<Outcome>,
    /// DNS, where it is answered.
    pub dns: watch::Receiver<Option<DnsReport>>,
    /// The cluster's own root.
    pub root: watch::Receiver<RootReport>,
    /// Why new pods do not get their sidecars yet; `None` when they do, and where no sidecars are added.
    pub injection: watch::Receiver<Option<String>>,
}

impl Parts {
    /// Waits until a part tells something new. Whoever makes a report then sees what all parts have told so far. So the
    /// next call waits for what comes later. Cancel-safe.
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

/// Everything that a report is made of.
#[derive(Debug, Clone)]
pub struct Reporter {
    /// The states of the parts.
    pub parts: Parts,
    /// The way to the store.
    pub store: Arc<Store>,
    /// The agent's identity towards its proxies.
    pub serving: Identity,
    /// This process.
    pub instance: InstanceId,
    /// The view.
    pub held: watch::Receiver<Arc<Held>>,
    /// The catalog.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// Exports that the store refused.
    pub refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// The lanes.
    pub lanes: watch::Receiver<Arc<Lanes>>,
    /// What is wrong with services, as the cluster's objects show it.
    pub troubles: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Cancelled once this process was asked to end.
    pub ending: CancellationToken,
}

/// Reads what a part has told last. The channel is locked only meanwhile, so no part waits until a whole report is made.
fn read<T, R>(told: &watch::Receiver<T>, read: impl FnOnce(&T) -> R) -> R {
    read(&told.borrow())
}

impl Reporter {
    /// The status now.
    #[must_use]
    pub fn report(&self) -> Report {
        Report { exports: self.exports(), ..self.without_exports() }
    }

    /// The same, but as if there were no exports.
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

    /// Why nothing new may be sent here; `None` when it may.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        if self.ending.is_cancelled() {
            return Some("the agent was asked to stop".to_owned());
        }
        if let Some(removed) = read(&self.parts.removal, Option::clone) {
            return Some(removed);
        }
        // One that renews itself may still serve what it has on disk, as while the servers are away.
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
        // Where they can not be read, that is said elsewhere, and exports and headless imports are served all the same.
        if read(&self.parts.outcome, Outcome::is_awaited) {
            return Some("the agent has not read the addresses of imports yet".to_owned());
        }
        let unknown = read(&self.parts.dns, |dns| dns.as_ref().is_some_and(|dns| !dns.known));
        if unknown {
            return Some("DNS does not know the names of imports yet".to_owned());
        }
        read(&self.parts.injection, Option::clone)
    }
}

#[cfg(test)]
mod tests;
