//! The config stream from the agent. Deltas come down; applied versions and probe results go up.
//!
//! Lost, it is opened again after a pause of full jitter; meanwhile the last configuration stays in use. An agent that
//! is away takes nothing from anyone, but for its word on whom addresses belong to: see [`crate::config::workload_index`].

use crate::config::builder::Builder;
use crate::config::items::{Change, Key, Refused};
use crate::config::persist::Store;
use crate::config::snapshot::Current;
use crate::control::lane_probe::Round;
use crate::control::queries::Answers;
use crate::inbound::capture::AppPorts;
use crate::io::drain::Drain;
use crate::telemetry::connection_stats::Teller;
use crate::telemetry::metrics::Metrics;
use sealane_core::name::{ClusterName, NameError};
use sealane_core::time::Revision;
use sealane_proto::Invalid;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::config_client::ConfigClient;
use sealane_proto::agent::v1::proxy_reply::Kind as Reply;
use sealane_proto::agent::v1::proxy_request::Kind as Request;
use sealane_proto::convert::{Wire, field};
use sealane_proto::hello;
use sealane_runtime::backoff::{Backoff, Jitter};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

/// Capacity of the request queue. A healthy agent reads requests at once.
const REQUESTS: usize = 64;
/// Capacity of the separate queue for query responses, so that a long log does not look like a stuck agent.
const ANSWERS: usize = 2;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// A stream that lasted this long resets the reconnect backoff.
const GOOD_STREAM: Duration = Duration::from_secs(10);
/// Minimum interval between reports of the applied version. The latest report supersedes all earlier ones.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval between reports of denied calls, since any client can trigger denials repeatedly.
const JUDGED_INTERVAL: Duration = Duration::from_secs(1);
/// How often connection stats are reported to the agent.
const EXPERIENCE_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum interval between saves of the configuration to disk.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The size limit of a delta. It must fit a full delta with many imports.
const MAX_MESSAGE: usize = 64 * 1024 * 1024;

/// The reason why the config stream ended.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error("{}", sealane_runtime::error_text::causes(.0))]
    Rpc(#[from] tonic::Status),
    #[error("the agent ended the stream")]
    Ended,
    #[error("the agent sent an invalid message: {0}")]
    Invalid(#[from] Invalid),
    #[error("the agent sent an invalid name: {0}")]
    Name(#[from] NameError),
    #[error(transparent)]
    Incompatible(#[from] hello::Incompatible),
    #[error("the agent's stream did not begin with a Welcome message")]
    NoWelcome,
    #[error("the agent is not reading this proxy's reports")]
    Stuck,
    #[error("the agent is at revision {found}, but this proxy already uses the newer {held}")]
    Behind { found: Revision, held: Revision },
}

/// Receives the configuration from the agent, applies it and saves it.
#[derive(Debug)]
pub(crate) struct Discovery {
    channel: Channel,
    hello: wire::ProxyHello,
    current: Arc<Current>,
    metrics: Arc<Metrics>,
    store: Option<Store>,
    builder: Builder,
    teller: Option<Teller>,
    items: BTreeMap<Key, wire::ProxyItem>,
    refused: Refused,
    welcome: wire::ProxyWelcome,
    applied: (u64, Revision),
    unsaved_since: Option<Instant>,
    answered: CancellationToken,
    app_ports: AppPorts,
    /// Handles the diagnostic queries that the agent forwards.
    answers: Option<Answers>,
    drain: Drain,
}

impl Discovery {
    /// Creates a client that uses this channel to the agent.
    pub(crate) fn new(
        channel: Channel,
        hello: wire::ProxyHello,
        builder: Builder,
        current: Arc<Current>,
        metrics: Arc<Metrics>,
        store: Option<Store>,
    ) -> Self {
        Discovery {
            channel,
            hello,
            current,
            metrics,
            store,
            builder,
            teller: None,
            items: BTreeMap::new(),
            refused: Refused::default(),
            welcome: wire::ProxyWelcome::default(),
            applied: (0, Revision::default()),
            unsaved_since: None,
            answered: CancellationToken::new(),
            app_ports: AppPorts::Open,
            answers: None,
            drain: Drain::default(),
        }
    }

    /// Sets the drain whose start is reported to the agent.
    pub(crate) fn report_drain(&mut self, drain: Drain) {
        self.drain = drain;
    }

    /// Sets the handler for diagnostic queries.
    pub(crate) fn answer_by(&mut self, answers: Answers) {
        self.answers = Some(answers);
    }

    /// Sets whether connections to the application's own ports are captured.
    pub(crate) fn has(&mut self, app_ports: AppPorts) {
        self.app_ports = app_ports;
    }

    /// Enables reports of connection stats, if the agent supports them.
    pub(crate) fn tells(&mut self, teller: Teller) {
        self.teller = Some(teller);
    }

    /// A token that is cancelled once the agent's `Welcome` message arrives.
    pub(crate) fn answered(&self) -> CancellationToken {
        self.answered.clone()
    }

    /// Applies the saved configuration, if there is one.
    pub(crate) fn restore(&mut self) {
        let Some((welcome, delta)) = self.store.as_ref().and_then(Store::load) else { return };
        match self.welcome(welcome).and_then(|()| self.apply(delta)) {
            Ok(_) => {
                tracing::info!(version = self.applied.0, revision = %self.applied.1, "using the saved configuration")
            }
            Err(error) => tracing::warn!(%error, "cannot use the saved configuration"),
        }
    }

    /// Runs the stream forever, reconnecting as needed, and forwards probe results.
    pub(crate) async fn run(mut self, mut probes: mpsc::Receiver<Round>) {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).with_jitter(Jitter::Full);
        loop {
            let began = Instant::now();
            let Err(error) = self.stream(&mut probes).await;
            self.current.origins.lost();
            self.metrics.agent_connected.set(0);
            if began.elapsed() > GOOD_STREAM {
                backoff.reset();
            }
            let failures = backoff.failures();
            tracing::warn!(%error, failures, "no config stream from the agent; the last configuration stays in use");
            self.save().await;
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    async fn stream(
        &mut self,
        probes: &mut mpsc::Receiver<Round>,
    ) -> Result<std::convert::Infallible, StreamError> {
        let (requests, outgoing) = mpsc::channel(REQUESTS);
        send(&requests, Request::Hello(self.hello.clone()))?;
        let (said, answers) = mpsc::channel(ANSWERS);
        let answers = ReceiverStream::new(answers)
            .map(|answer| wire::ProxyRequest { kind: Some(Request::Answer(answer)) });
        let outgoing = ReceiverStream::new(outgoing).merge(answers);
        let mut client = ConfigClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE);
        let mut replies = client.watch(outgoing).await?.into_inner();
        match replies.message().await?.and_then(|r| r.kind) {
            Some(Reply::Welcome(welcome)) => self.welcome(welcome)?,
            _ => return Err(StreamError::NoWelcome),
        }
        tracing::info!(cluster = self.welcome.cluster, "config stream from the agent established");
        self.metrics.agent_connected.set(1);
        self.answered.cancel();
        // Drop stale probe results. Each address is probed again within a second.
        while probes.try_recv().is_ok() {}
        let mut report = Report { applied: None, error: String::new(), next: Instant::now() };
        let mut doors = self.current.doors.subscribe();
        let mut judged = self.metrics.judged.news();
        let mut proved = self.metrics.proof.news();
        let mut judged_next = Instant::now();
        // Send no report before the first delta: the agent could not match it to a version.
        let mut has_delta = false;
        let mut drain_reported = false;
        let listens = self.welcome.hello.as_ref().is_some_and(|theirs| hello::has(theirs, hello::SUMMARIES));
        if let Some(teller) = &mut self.teller {
            teller.begin();
        }
        let mut experience = interval(EXPERIENCE_INTERVAL);
        experience.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if let Some(applied) = report.due(Instant::now()) {
                send(&requests, Request::Applied(applied))?;
            }
            let save_at = self.unsaved_since.map(|at| at + SAVE_INTERVAL);
            tokio::select! {
                reply = replies.message() => match reply?.ok_or(StreamError::Ended)?.kind {
                    Some(Reply::Delta(delta)) => {
                        report.applied = Some(self.apply(delta)?);
                        has_delta = true;
                    }
                    Some(Reply::Ask(ask)) => {
                        if let Some(answers) = &self.answers {
                            answers.take(ask, said.clone());
                        }
                    }
                    Some(Reply::Welcome(_)) | None => return Err(StreamError::NoWelcome),
                },
                () = tokio::time::sleep_until(report.next), if report.applied.is_some() => {}
                Ok(()) = doors.changed(), if has_delta => report.applied = Some(self.report()),
                Ok(()) = proved.changed(), if has_delta => report.applied = Some(self.report()),
                () = self.drain.wait_leaving(), if has_delta && !drain_reported => {
                    drain_reported = true;
                    report.applied = Some(self.report());
                }
                Ok(()) = after(judged_next, judged.changed()), if has_delta => {
                    judged_next = Instant::now() + JUDGED_INTERVAL;
                    report.applied = Some(self.report());
                }
                _ = experience.tick(), if listens => {
                    if let Some(said) = self.teller.as_mut().and_then(Teller::say) {
                        send(&requests, Request::Experience(said.to_wire()))?;
                    }
                }
                Some(results) = probes.recv() => {
                    send(&requests, Request::Probes(wire::ProbeReport { results }))?;
                }
                () = tokio::time::sleep_until(save_at.unwrap_or_else(Instant::now)), if save_at.is_some() => self.save().await,
            }
        }
    }

    fn welcome(&mut self, welcome: wire::ProxyWelcome) -> Result<(), StreamError> {
        let theirs = welcome.hello.clone().unwrap_or_default();
        hello::negotiate(&hello::hello(None), &theirs)?;
        self.builder.welcome(ClusterName::parse(&welcome.cluster)?);
        self.builder.settle(welcome.on_kubernetes);
        self.builder.stand(field::optional(welcome.locality.clone(), "locality")?.unwrap_or_default());
        self.welcome = welcome;
        Ok(())
    }

    fn apply(&mut self, delta: wire::ProxyDelta) -> Result<wire::ProxyApplied, StreamError> {
        let mut change = Change::parse(delta)?;
        // Reject an older revision: an agent may have restarted from an older disk while the store is unreachable.
        if change.full && change.revision < self.applied.1 {
            return Err(StreamError::Behind { found: change.revision, held: self.applied.1 });
        }
        self.refused.follow(&change);
        if !change.refused.is_empty() {
            let error = self.refused.error();
            tracing::error!(error, "ignoring items from the agent that this proxy does not understand");
        }
        self.remember(&change);
        let applied = (change.version, change.revision);
        let (full, origins) = (change.full, change.origins.take());
        let snapshot = self.builder.apply(change);
        tracing::debug!(version = applied.0, revision = %applied.1, outbound = snapshot.outbound.len(),
            inbound = snapshot.inbound.len(), peers = snapshot.peers.len(), "applied a configuration");
        self.current.store(snapshot);
        // Update origins after the snapshot, so that no caller is trusted at a gateway port whose target is outdated.
        if full || origins.is_some() {
            self.current.origins.apply(origins.unwrap_or_default(), full);
        }
        self.applied = applied;
        self.metrics.config_version.set(i64::try_from(applied.0).unwrap_or(i64::MAX));
        Ok(self.report())
    }

    /// Builds the report: the applied version, errors and denied calls.
    fn report(&self) -> wire::ProxyApplied {
        let (version, revision) = self.applied;
        let wrong = [self.refused.error(), self.current.doors.borrow().trouble.clone()];
        let error = wrong.into_iter().filter(|error| !error.is_empty()).collect::<Vec<_>>().join("; ");
        wire::ProxyApplied {
            revision: Some(revision.to_wire()),
            version,
            error,
            capture: self.app_ports.gap(self.current.load().mtls).to_owned(),
            judged: self.metrics.judged.report(),
            bypass: self.metrics.proof.gap().to_owned(),
            draining: self.drain.leaving(),
        }
    }

    fn remember(&mut self, change: &Change) {
        if change.full {
            self.items.clear();
        }
        for key in change.deletes.iter().chain(change.refused.iter().filter_map(|(key, _)| key.as_ref())) {
            self.items.remove(key);
        }
        self.items.extend(change.upserts.iter().map(|(key, _, message)| (key.clone(), message.clone())));
        // A new revision alone is not worth a write: after a restart the proxy just requests it again.
        let current = self.current.load();
        if change.full
            || (change.mtls, change.gateway_drain) != (current.mtls, current.gateway_drain)
            || !change.upserts.is_empty()
            || !change.deletes.is_empty()
            || !change.refused.is_empty()
        {
            self.unsaved_since.get_or_insert_with(Instant::now);
        }
    }

    async fn save(&mut self) {
        let (Some(store), Some(_)) = (self.store.clone(), self.unsaved_since.take()) else { return };
        let (mtls, gateway_drain_s) = {
            let current = self.current.load();
            (current.mtls.number(), current.gateway_drain)
        };
        let full = crate::config::persist::full(self.applied.0, self.applied.1, &self.items);
        let delta = wire::ProxyDelta { mtls, gateway_drain_s, ..full };
        let welcome = self.welcome.clone();
        if tokio::task::spawn_blocking(move || store.save(&welcome, &delta)).await.is_err() {
            tracing::error!("the thread that saves the configuration failed");
        }
    }
}

/// The pending report for the agent, and its rate limit.
#[derive(Debug)]
struct Report {
    applied: Option<wire::ProxyApplied>,
    /// The error text of the last report.
    error: String,
    /// The earliest time of the next report.
    next: Instant,
}

impl Report {
    /// Takes the report if it is due. A changed error is due at once.
    fn due(&mut self, now: Instant) -> Option<wire::ProxyApplied> {
        let applied = self.applied.take_if(|applied| now >= self.next || applied.error != self.error)?;
        self.error.clone_from(&applied.error);
        self.next = now + REPORT_INTERVAL;
        Some(applied)
    }
}

/// Sleeps until `then`, then awaits the future.
async fn after<T>(then: Instant, what: impl Future<Output = T>) -> T {
    tokio::time::sleep_until(then).await;
    what.await
}

fn send(requests: &mpsc::Sender<wire::ProxyRequest>, kind: Request) -> Result<(), StreamError> {
    requests.try_send(wire::ProxyRequest { kind: Some(kind) }).map_err(|_| StreamError::Stuck)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::policy::Mtls;

    fn delta(index: u64, full: bool) -> wire::ProxyDelta {
        let revision = Some(Revision { generation: 1, index }.to_wire());
        wire::ProxyDelta { version: index, revision, full, ..wire::ProxyDelta::default() }
    }

    #[test]
    fn what_goes_wrong_is_told_at_once_and_of_the_rest_the_latest() {
        let applied = |version, error: &str| {
            Some(wire::ProxyApplied { version, error: error.to_owned(), ..wire::ProxyApplied::default() })
        };
        let now = Instant::now();
        let mut report = Report { applied: applied(1, ""), error: String::new(), next: now };
        assert_eq!(report.due(now), applied(1, ""));
        for version in 2..5 {
            report.applied = applied(version, "");
            assert_eq!(report.due(now), None);
        }
        assert_eq!(report.due(now + REPORT_INTERVAL), applied(4, ""));
        assert_eq!(report.due(now + 2 * REPORT_INTERVAL), None);
        report.applied = applied(5, "unknown");
        assert_eq!(report.due(now + REPORT_INTERVAL), applied(5, "unknown"));
        report.applied = applied(6, "unknown");
        assert_eq!(report.due(now + REPORT_INTERVAL), None, "it is known");
    }

    fn discovery(current: &Arc<Current>) -> Discovery {
        let builder = Builder::new(crate::tls::tests::identity("east.test", "ns/shop/sa/web"));
        let channel = tonic::transport::Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let (hello, metrics) = (wire::ProxyHello::default(), Arc::new(Metrics::new()));
        Discovery::new(channel, hello, builder, Arc::clone(current), metrics, None)
    }

    #[tokio::test]
    async fn the_agent_says_whether_the_cluster_is_one_of_kubernetes() {
        let current = Current::new();
        let mut discovery = discovery(&current);
        for on_kubernetes in [true, false] {
            let hello = Some(sealane_proto::hello::hello(None));
            let cluster = "east".to_owned();
            let welcome = wire::ProxyWelcome { hello, cluster, on_kubernetes, ..Default::default() };
            discovery.welcome(welcome).unwrap();
            discovery.apply(delta(1, true)).unwrap();
            assert_eq!(current.load().on_kubernetes, on_kubernetes);
        }
    }

    #[tokio::test]
    async fn a_proxy_that_restarts_without_its_agent_still_asks_for_mtls() {
        let directory = tempfile::tempdir().unwrap();
        let [before, restarted] = [Current::new(), Current::new()];
        let mut first = discovery(&before);
        first.store = Some(Store::new(directory.path()));
        let hello = Some(sealane_proto::hello::hello(None));
        let welcome = wire::ProxyWelcome { hello, cluster: "east".to_owned(), ..Default::default() };
        first.welcome(welcome).unwrap();
        first.apply(wire::ProxyDelta { mtls: wire::Mtls::Strict.into(), ..delta(7, true) }).unwrap();
        first.save().await;
        let mut second = discovery(&restarted);
        second.store = Some(Store::new(directory.path()));
        second.restore();
        assert_eq!(restarted.load().mtls, Mtls::Strict);
    }

    #[tokio::test]
    async fn what_an_agent_took_back_to_an_older_disk_is_refused() {
        let current = Current::new();
        let mut discovery = discovery(&current);
        discovery.apply(delta(7, true)).unwrap();
        discovery.apply(delta(9, false)).unwrap();
        let refused = discovery.apply(delta(8, true)).unwrap_err();
        assert!(matches!(refused, StreamError::Behind { .. }), "{refused}");
        assert_eq!(current.load().revision.index, 9, "the last configuration stays in use");
        discovery.apply(delta(9, true)).unwrap();
    }
}
