//! Puts the agent's deltas into effect. `config::saved` decides what a delta changes, and `discovery` runs the stream.
//!
//! The order of effects is: the write-ahead, the key sets, the subscriptions, the snapshot, and the source addresses.

use super::import_lookups::UnconfirmedImports;
use super::subscriptions;
use crate::config::builder::SnapshotBuilder;
use crate::config::encoded::SplitDelta;
use crate::config::items::ingress::IngressItems;
use crate::config::items::{ConfigDelta, RejectedItems, local_address};
use crate::config::persist::ConfigStore;
use crate::config::saved::{AppliedDelta, ApplyError, SaveMode, SavedConfig};
use crate::config::snapshot::SharedConfig;
use crate::config::writer::ConfigWriter;
use crate::telemetry::metrics::ProxyMetrics;
use sealane_core::name::ClusterName;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_proto::{InvalidMessage, hello};
use std::pin::pin;
use std::sync::Arc;

/// The error of a proxy with `--mesh` whose agent lacks the feature `local-calls`.
const AGENT_TOO_OLD: &str =
    "this pod is meshed, but the agent does not support local calls: upgrade the agent";
/// The error of a proxy with `--mesh` whose pod is not meshed.
const POD_NOT_MESHED: &str =
    "it accepts no connections, because it has --mesh, but its pod lacks the label sealane.dev/mesh=sidecar";

/// Keeps the saved configuration, its file and the snapshot in step.
#[derive(Debug)]
pub(super) struct ConfigApplier {
    pub(super) saved: SavedConfig,
    writer: ConfigWriter,
    builder: SnapshotBuilder,
    current: Arc<SharedConfig>,
    metrics: Arc<ProxyMetrics>,
    unconfirmed_imports: UnconfirmedImports,
    rejected: RejectedItems,
    /// Why the mesh configuration is invalid, if it is.
    mesh_error: Option<InvalidMessage>,
    /// Whether the last delta lacked the mesh configuration that this proxy requires.
    keeps_last_mesh: bool,
}

impl ConfigApplier {
    pub(super) fn new(
        builder: SnapshotBuilder,
        current: Arc<SharedConfig>,
        metrics: Arc<ProxyMetrics>,
        store: Option<ConfigStore>,
    ) -> Self {
        ConfigApplier {
            saved: SavedConfig::default(),
            writer: ConfigWriter::new(store),
            builder,
            current,
            metrics,
            unconfirmed_imports: UnconfirmedImports::default(),
            rejected: RejectedItems::default(),
            mesh_error: None,
            keeps_last_mesh: false,
        }
    }

    /// Applies the configuration on disk, if there is one.
    pub(super) fn restore(&mut self) {
        let Some((welcome, delta)) = self.writer.store.as_ref().and_then(ConfigStore::load) else { return };
        for address in delta.rest.upserts.iter().filter_map(local_address) {
            self.current.subscriptions.acquire(address);
        }
        match self.welcome(welcome).and_then(|()| self.apply(delta)) {
            Ok(()) => tracing::info!(version = self.saved.version(), revision = %self.saved.revision(),
                "using the saved configuration"),
            Err(error) => tracing::warn!(%error, "cannot use the saved configuration"),
        }
    }

    /// Applies the first message of a new stream.
    pub(super) fn connect(&mut self, welcome: wire::ProxyWelcome) -> Result<(), ApplyError> {
        self.welcome(welcome)?;
        tracing::info!(cluster = self.saved.welcome.cluster, "config stream from the agent established");
        if self.is_agent_too_old() {
            tracing::error!("{AGENT_TOO_OLD}");
        }
        self.builder.set_can_look_up(self.saved.agent_has(hello::FEATURE_LOCAL_CALLS));
        Ok(())
    }

    /// Records that the stream has ended.
    pub(super) fn disconnect(&mut self) {
        self.current.origins.agent_disconnected();
        self.builder.set_can_look_up(false);
        if self.current.load().can_look_up {
            self.builder.start_reconnect_grace_period();
            self.current.store(self.builder.snapshot());
        }
    }

    fn welcome(&mut self, welcome: wire::ProxyWelcome) -> Result<(), ApplyError> {
        let theirs = welcome.hello.clone().unwrap_or_default();
        hello::negotiate(&hello::hello(None), &theirs)?;
        self.builder.set_cluster(ClusterName::parse(&welcome.cluster)?);
        self.builder.set_on_kubernetes(welcome.on_kubernetes);
        self.builder.set_locality(field::optional(welcome.locality.clone(), "locality")?.unwrap_or_default());
        self.metrics.sinks.configure(&welcome);
        self.saved.welcome = welcome;
        Ok(())
    }

    /// Applies a delta from the agent. One that may exclude a caller is saved first.
    pub(super) async fn receive(&mut self, delta: impl Into<SplitDelta>) -> Result<(), ApplyError> {
        let applied = self.saved.apply(delta.into(), self.writer.targets())?;
        if applied.save_mode == SaveMode::WriteAhead {
            self.writer.write_ahead(&self.saved).await;
        }
        self.commit(applied)
    }

    /// Applies a delta without saving it first.
    fn apply(&mut self, delta: impl Into<SplitDelta>) -> Result<(), ApplyError> {
        let applied = self.saved.apply(delta.into(), self.writer.targets())?;
        self.commit(applied)
    }

    fn commit(&mut self, applied: AppliedDelta) -> Result<(), ApplyError> {
        let AppliedDelta { mut change, key_sets, save_mode } = applied;
        if let Some(key_sets) = key_sets {
            self.current.key_sets.store(key_sets);
        }
        self.keep_subscribed_items(&mut change)?;
        if self.saved.evict(&change) || save_mode != SaveMode::Skip {
            self.writer.schedule();
        }
        self.record_errors(&change);
        let (version, full, origins) = (change.version, change.full, change.origins.take());
        let snapshot = self.builder.apply(change);
        tracing::debug!(version, revision = %snapshot.revision, outbound = snapshot.outbound.len(),
            inbound = snapshot.inbound.len(), peers = snapshot.peers.len(), "applied a configuration");
        self.current.store(snapshot);
        self.current.subscriptions.finish_deletes();
        // Update the mapping of source addresses to workloads only after the config snapshot, so that no caller is trusted
        // at a gateway port whose target is outdated.
        if full || origins.is_some() {
            self.current.origins.apply(origins.unwrap_or_default(), full);
        }
        self.metrics.config_version.set(i64::try_from(version).unwrap_or(i64::MAX));
        Ok(())
    }

    /// Corrects a delta, so that it deletes nothing at an address that was subscribed after the agent made it.
    fn keep_subscribed_items(&mut self, change: &mut ConfigDelta) -> Result<(), InvalidMessage> {
        let subscribed = &self.current.subscriptions;
        subscriptions::record_answers(subscribed, change);
        if change.full && change.mesh.is_some() && !change.keeps_last_mesh {
            subscriptions::keep_subscribed_answers(subscribed, self.saved.items(), change)?;
        }
        if change.mesh.as_ref().is_some_and(|mesh| mesh.import_ranges.is_some()) {
            let (snapshot, unanswered) = (self.current.load(), subscribed.unanswered());
            self.unconfirmed_imports.reconcile(&snapshot, self.saved.imports(), &unanswered, change)?;
        }
        Ok(())
    }

    fn record_errors(&mut self, change: &ConfigDelta) {
        if !std::mem::replace(&mut self.keeps_last_mesh, change.keeps_last_mesh) && change.keeps_last_mesh {
            tracing::warn!(
                "the agent sent no mesh configuration; the last one stays in use, and lookups fail"
            );
        }
        let mesh_error = change.mesh.as_ref().and_then(|mesh| mesh.error.clone());
        if let Some(error) = mesh_error.as_ref().filter(|_| mesh_error != self.mesh_error) {
            tracing::error!(%error, "refusing inbound local calls, because the mesh configuration is invalid");
        }
        self.mesh_error = mesh_error;
        self.rejected.update(change);
        if !change.rejected.is_empty() {
            let error = self.rejected.error();
            tracing::error!(error, "ignoring items from the agent that this proxy does not understand");
        }
    }

    /// Does the next work that needs no agent: applies endpoints from a gateway, applies imports from a worker's supervisor, or
    /// starts a due save. It is cancel-safe.
    pub(super) async fn run_once(&mut self) {
        tokio::select! {
            result = self.current.endpoint_watches.next_result() => self.builder.apply_discovered(result, &self.current),
            imports = self.current.subscriptions.next_fallback_imports() => self.apply_fallback(imports),
            () = self.writer.wait_due() => self.writer.start_batch(&self.saved),
        }
    }

    /// Repeats [`Self::run_once`] until `end` is ready.
    pub(super) async fn run_until<T>(&mut self, end: impl Future<Output = T>) -> T {
        let mut end = pin!(end);
        loop {
            tokio::select! {
                output = &mut end => return output,
                () = self.run_once() => {}
            }
        }
    }

    fn apply_fallback(&mut self, imports: Vec<wire::ProxyItem>) {
        let change = match self.saved.add_imports(imports) {
            Ok(change) => change,
            Err(error) => return tracing::warn!(%error, "ignoring invalid imports from the supervisor"),
        };
        if !change.upserts.is_empty() {
            self.writer.schedule();
        }
        self.unconfirmed_imports.add_fallback(&change);
        self.current.store(self.builder.apply(change));
    }

    /// Saves the changes since the last batch.
    pub(super) async fn save(&mut self) {
        self.writer.flush(&self.saved).await;
    }

    /// What is wrong with the configuration in use, for the proxy's status; empty if nothing is.
    pub(super) fn error(&self) -> String {
        let lacks_mesh = self.saved.requires_mesh && !self.saved.has_mesh() && self.saved.version() > 0;
        let waits_for =
            self.is_agent_too_old().then_some(AGENT_TOO_OLD).or(lacks_mesh.then_some(POD_NOT_MESHED));
        let errors = [
            self.saved.rollback_error().map(str::to_owned),
            Some(self.rejected.error()),
            self.mesh_error.as_ref().map(ToString::to_string),
            self.saved.ingress().and_then(IngressItems::error).map(ToString::to_string),
            waits_for.map(str::to_owned),
            Some(self.current.bind_status.borrow().error.clone()),
        ];
        errors.into_iter().flatten().filter(|error| !error.is_empty()).collect::<Vec<_>>().join("; ")
    }

    fn is_agent_too_old(&self) -> bool {
        self.saved.requires_mesh && !self.saved.agent_has(hello::FEATURE_LOCAL_CALLS)
    }

    /// The pods whose policies a gateway needs, although none of its exports lists them.
    pub(super) fn unlisted_pods(&self) -> Vec<String> {
        self.builder.unlisted_pods()
    }
}

#[cfg(test)]
mod tests;
