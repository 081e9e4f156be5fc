//! The reconciler of one pod: its listeners, its workers and its capture rules.
//!
//! Joining: the listeners open, the worker becomes ready, and only then are the rules written. Leaving: the rules stop
//! capturing new connections, the workers drain, and only then are the rules removed.

use crate::address_discovery;
use crate::context::NodeContext;
use crate::handover::{PodListeners, SharedListeners};
use crate::original_source::OriginalSource;
use crate::pod_dir::{PodDir, sandbox_mount, worker_uid};
use crate::pod_dns::{DNS_FILES_MISSING, PodDns};
use crate::sandbox::{Sandbox, mounts};
use crate::syn_relay::SYN_CHECK_OFF;
use crate::worker::{Worker, WorkerPhase, WorkerSpec};
use anyhow::{Context, Result, bail};
use sealane_capture::UdpRules;
use sealane_capture::node::{GenerationReader, WorkerRules};
use sealane_core::net::cidr::Cidr;
use sealane_core::net::ports::WORKER_PORTS;
use sealane_core::net::udp::UdpAllowlist;
use sealane_proto::agent::v1::{EnrolledPod, WorkerSettings, WorkerState};
use sealane_proto::convert::field;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::{acceptor, aligned_timer};
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// How often a served pod's sandbox and rules are checked.
const RESYNC_INTERVAL: Duration = Duration::from_secs(3);
/// The interval while a pod joins, leaves or is handed over.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A pod that is starting or ending has no sandbox for a moment, so the first failures to find it are not reported.
const UNREPORTED_FAILURES: u32 = 5;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a pod is served after the agent has dropped it. Its callers stop encrypting in this time.
const LEAVE_DELAY: Duration = Duration::from_secs(5);
/// How long the worker still accepts after the rules stop capturing, for connections that are in their handshake.
const ACCEPT_LINGER_PERIOD: Duration = Duration::from_millis(1500);
/// A worker that is not ready after this time is reported, with its last log line.
const WORKER_START_TIMEOUT: Duration = Duration::from_secs(10);
/// The most workers of one pod. Beyond them the oldest one's drain is cut short, so that no pod can fill the node's memory.
const MAX_WORKERS: usize = 4;
/// A worker that ran this long is restarted without backoff.
const BACKOFF_RESET_AGE: Duration = Duration::from_secs(30);

/// What the agent last said about a pod.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PodAssignment {
    pub(crate) pod: EnrolledPod,
    /// Since when the agent no longer lists the pod.
    pub(crate) unlisted_since: Option<Instant>,
}

/// Serves a pod in each of its sandboxes, until it has left the mesh or another supervisor has taken it over.
pub(crate) async fn serve_pod(node: Arc<NodeContext>, mut assignment: watch::Receiver<PodAssignment>) {
    let uid = assignment.borrow().pod.uid.clone();
    let mut backoff = Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let PodAssignment { pod, unlisted_since } = assignment.borrow_and_update().clone();
        if unlisted_since.is_some() || *node.is_terminating.borrow() {
            return node.set_state(&uid, None);
        }
        if pod.addresses.is_empty() {
            let mut terminating = node.is_terminating.subscribe();
            let discovery = async {
                address_discovery::report_addresses(&node, &uid).await;
                std::future::pending().await
            };
            tokio::select! {
                () = discovery => {}
                Ok(()) = assignment.changed() => {}
                Ok(()) = terminating.changed() => {}
            }
            continue;
        }
        let error = match Enrolment::open(&node, &pod).await {
            Ok(Some(enrolment)) => {
                enrolment.run(&mut assignment).await;
                backoff.reset();
                continue;
            }
            Ok(None) => "no process of the pod runs in a network namespace with the pod's address".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        if backoff.failures() >= UNREPORTED_FAILURES {
            node.set_state(&uid, Some(WorkerState { error, ..WorkerState::default() }));
        }
        tokio::select! {
            () = sleep(backoff.next_delay()) => {}
            Ok(()) = assignment.changed() => {}
        }
    }
}

/// A pod in one sandbox.
struct Enrolment {
    node: Arc<NodeContext>,
    sandbox: Sandbox,
    /// The addresses by which the sandbox was found.
    sandbox_addresses: Vec<Vec<u8>>,
    directory: PodDir,
    dns: Option<PodDns>,
    listeners: Option<PodListeners>,
    original_source: OriginalSource,
    workers: Vec<Worker>,
    worker_changed: Arc<Notify>,
    /// The rules that this supervisor wrote last, or that its last run left.
    rules: Option<WorkerRules>,
    ruleset: GenerationReader,
    /// The ruleset's generation after the write of `rules`; `None` if it is unknown, or another supervisor has written since.
    generation: Option<u32>,
    is_handed_over: bool,
    restart_backoff: Backoff,
    restart_at: Instant,
    /// Why the last worker ended; empty once another is ready, and has run for a while if several ended in a row.
    exit_reason: String,
}

impl Enrolment {
    async fn open(node: &Arc<NodeContext>, pod: &EnrolledPod) -> Result<Option<Self>> {
        let last_mount = sandbox_mount(&node.args.dir, &pod.uid);
        let Some(sandbox) = node.sandboxes.find(&pod.uid, &addresses(pod)?, last_mount.as_deref()).await?
        else {
            return Ok(None);
        };
        sandbox.network.mark_in_use().context("cannot lock the pod's network namespace")?;
        let directory = PodDir::open(&node.args.dir, &pod.uid)?;
        let mut enrolment = Enrolment {
            node: Arc::clone(node),
            dns: PodDns::load(&directory.path)?,
            directory,
            ruleset: sandbox.network.run(GenerationReader::open).await?,
            generation: None,
            sandbox,
            sandbox_addresses: pod.addresses.clone(),
            listeners: None,
            original_source: OriginalSource::default(),
            workers: Vec::new(),
            worker_changed: Arc::default(),
            rules: None,
            is_handed_over: false,
            restart_backoff: Backoff::new(INITIAL_RETRY_DELAY, MAX_RETRY_DELAY),
            restart_at: Instant::now(),
            exit_reason: String::new(),
        };
        if let Some(mount) = mounts::path_of(&enrolment.sandbox.network) {
            enrolment.directory.save_sandbox_mount(&mount)?;
        }
        // After a restart of the supervisor, the rules must be repaired and bypassed also before a worker is ready.
        if let Some(settings) = pod.settings.as_ref().filter(|_| enrolment.directory.is_marked_captured()) {
            enrolment.rules = Some(enrolment.wanted_rules(pod, settings)?);
        }
        Ok(Some(enrolment))
    }

    /// Reconciles until the sandbox is gone, or the last worker has drained.
    async fn run(mut self, assignment: &mut watch::Receiver<PodAssignment>) {
        let (mut terminating, mut last_error) = (self.node.is_terminating.subscribe(), String::new());
        let name = format!("{}/{}", assignment.borrow().pod.namespace, assignment.borrow().pod.name);
        loop {
            let PodAssignment { pod, unlisted_since } = assignment.borrow_and_update().clone();
            if !self.has_sandbox(&pod, &name).await {
                break;
            }
            let has_left = unlisted_since.is_some_and(|since| since.elapsed() >= LEAVE_DELAY);
            let is_terminating = *terminating.borrow_and_update();
            self.reap_workers();
            if is_terminating && !self.is_handed_over {
                let is_peer_serving = self.node.handover.is_peer_serving(self.sandbox.network.inode).await;
                // A pod that was never captured loses nothing without this supervisor.
                self.is_handed_over = !self.directory.is_marked_captured() || is_peer_serving;
            }
            let is_serving = !has_left && !self.is_handed_over;
            let result = if is_serving { self.serve(&pod).await } else { self.drain(has_left).await };
            let error = result.err().map(|error| format!("{error:#}")).unwrap_or_default();
            if !error.is_empty() && error != last_error {
                tracing::warn!(pod = name, error, "cannot serve a pod");
            }
            let state = self.publish(&pod, is_serving, is_terminating, error);
            if !is_serving && self.workers.is_empty() {
                if unlisted_since.is_some() {
                    self.remove_rules(&name).await;
                }
                break;
            }
            let is_pending = is_serving && (is_terminating || unlisted_since.is_some() || !state.is_ready);
            let is_failing = !state.error.is_empty() && self.restart_at <= Instant::now();
            last_error = state.error;
            let period = if is_pending && !is_failing { POLL_INTERVAL } else { RESYNC_INTERVAL };
            tokio::select! {
                () = sleep_until(aligned_timer::next_tick(period)) => {}
                () = sleep_until(self.restart_at), if self.restart_at > Instant::now() => {}
                () = self.worker_changed.notified() => {}
                Ok(()) = assignment.changed() => {}
                Ok(()) = terminating.changed() => {}
            }
        }
        self.workers.clear();
        self.node.handover.share(self.sandbox.network.inode, None);
        self.node.set_state(&assignment.borrow().pod.uid, None);
        if let Err(error) = self.directory.remove() {
            tracing::warn!(pod = name, error = format!("{error:#}"), "cannot remove a pod's state");
        }
    }

    /// Whether the pod still has this sandbox. If that is unknown, the workers keep running.
    async fn has_sandbox(&mut self, pod: &EnrolledPod, name: &str) -> bool {
        let is_current =
            async { self.node.sandboxes.is_current(&mut self.sandbox, &pod.uid, &addresses(pod)?).await };
        is_current.await.unwrap_or_else(|error| {
            tracing::warn!(pod = name, error = format!("{error:#}"), "cannot check a pod's sandbox");
            true
        })
    }

    fn reap_workers(&mut self) {
        self.workers.retain(|worker| {
            let WorkerPhase::Exited(exit) = worker.phase() else { return true };
            if !worker.is_retired {
                if worker.started.elapsed() >= BACKOFF_RESET_AGE {
                    self.restart_backoff.reset();
                }
                self.restart_at = Instant::now() + self.restart_backoff.next_delay();
                self.exit_reason = exit.to_string();
            }
            false
        });
    }

    async fn serve(&mut self, pod: &EnrolledPod) -> Result<()> {
        let repaired = self.repair_rules(pod).await;
        let served = self.run_worker(pod).await.and(repaired);
        self.activate_syn_check(pod).await;
        served
    }

    /// Lets the newest ready worker decide about the pod's SYNs. The pod is served without that if the kernel cannot do it.
    async fn activate_syn_check(&mut self, pod: &EnrolledPod) {
        let ready = newest_ready(&mut self.workers);
        let Some(worker) = ready.filter(|_| self.rules.is_some()) else { return };
        match worker.syn_relay.activate(&self.sandbox.network).await {
            Ok(has_written) => {
                self.generation = self.generation.map(|it| it.wrapping_add(has_written.into()))
            }
            Err(error) => tracing::warn!(
                pod = format!("{}/{}", pod.namespace, pod.name),
                error = format!("{error:#}"),
                "{SYN_CHECK_OFF}"
            ),
        }
    }

    async fn run_worker(&mut self, pod: &EnrolledPod) -> Result<()> {
        let settings =
            pod.settings.as_ref().context("the annotation sealane.dev/identity-header-ports is invalid")?;
        let listeners = match self.listeners.clone() {
            Some(listeners) => listeners,
            None => self.open_listeners().await?,
        };
        self.listeners = Some(Arc::clone(&listeners));
        self.directory.write_grant(&pod.grant)?;
        self.original_source.configure(&self.sandbox.network, pod).await;
        let proxy_flags = &self.proxy_flags(pod, settings).await?[..];
        let is_current = |worker: &Worker| worker.is_active() && worker.proxy_flags == proxy_flags;
        if !self.workers.iter().any(is_current) && self.restart_at <= Instant::now() {
            let state_dir = self
                .directory
                .state_dir(|path| self.workers.iter().any(|worker| worker.state_dir == path))?;
            let grant_file = self.directory.grant_file();
            let original_source = self.original_source.open_channel()?;
            let spec = WorkerSpec { pod, proxy_flags, grant_file, state_dir, listeners, original_source };
            let worker =
                Worker::start(&self.node, &self.sandbox.network, spec, Arc::clone(&self.worker_changed));
            self.workers.push(worker.await?);
            self.workers.drain(..self.workers.len().saturating_sub(MAX_WORKERS));
        }
        let current = self.workers.iter().find(|worker| is_current(worker));
        let is_ready = current.is_some_and(|worker| worker.phase() == WorkerPhase::Ready);
        let late = current.filter(|worker| !is_ready && worker.started.elapsed() >= WORKER_START_TIMEOUT);
        if let Some(line) = late.map(Worker::last_log_line) {
            self.exit_reason = format!("the worker is not ready; its last log line: {line}");
        }
        // A worker that ends again and again is ready in between.
        let is_crash_looping = self.restart_backoff.failures() > 1
            && current.is_some_and(|worker| worker.started.elapsed() < BACKOFF_RESET_AGE);
        // The socket must exist before the rules let the application start, but its failure must not prevent them.
        let workload_api = self.reconcile_workload_api(pod, settings).await;
        if is_ready && !is_crash_looping {
            self.exit_reason.clear();
        }
        if is_ready {
            self.workers.iter_mut().filter(|worker| !is_current(worker)).for_each(Worker::retire);
        }
        if is_ready || self.rules.as_ref().is_some_and(|rules| !rules.is_bypassed) {
            self.write_rules(self.wanted_rules(pod, settings)?).await?;
        }
        if !self.exit_reason.is_empty() {
            bail!("{}", self.exit_reason);
        }
        workload_api.context("cannot serve the Workload API")
    }

    /// The flags of the pod's worker. DNS files that appear late change them, and so replace the worker. That is done only for
    /// a pod with an EgressPolicy.
    async fn proxy_flags(&mut self, pod: &EnrolledPod, settings: &WorkerSettings) -> Result<Vec<String>> {
        if self.dns.is_none() && (self.workers.is_empty() || pod.egress.is_some()) {
            let pids = self.node.sandboxes.processes(&self.sandbox, &pod.uid).await?;
            self.dns = PodDns::copy(pod.uid.clone(), pids, self.directory.path.clone()).await?;
        }
        Ok(settings
            .proxy_flags
            .iter()
            .chain(self.dns.iter().flat_map(|dns| &dns.worker_flags))
            .cloned()
            .collect())
    }

    /// Gives the socket of the Workload API to the newest worker that is ready.
    async fn reconcile_workload_api(&mut self, pod: &EnrolledPod, settings: &WorkerSettings) -> Result<()> {
        let ready = newest_ready(&mut self.workers);
        let Some(worker) = ready else { return Ok(()) };
        let is_peer_serving = self.node.handover.is_peer_serving(self.sandbox.network.inode);
        worker.workload_api.reconcile(&pod.uid, &settings.workload_api_volume, is_peer_serving).await
    }

    async fn open_listeners(&self) -> Result<PodListeners> {
        if let Some(peer) = self.node.handover.ask_peers(self.sandbox.network.inode).await {
            self.node.has_predecessor.fetch_or(peer.is_serving, Ordering::Relaxed);
            return Ok(peer.listeners);
        }
        let listen = |port: u16| -> Result<OwnedFd> {
            let listener = acceptor::bind((Ipv6Addr::UNSPECIFIED, port).into());
            Ok(listener
                .with_context(|| format!("cannot listen on port {port} in the pod"))?
                .into_std()?
                .into())
        };
        self.sandbox.network.run(move || WORKER_PORTS.into_iter().map(listen).collect()).await.map(Arc::new)
    }

    fn wanted_rules(&self, pod: &EnrolledPod, settings: &WorkerSettings) -> Result<WorkerRules> {
        Ok(WorkerRules {
            worker_uid: worker_uid(&pod.uid),
            api_server: self.node.args.api_server.as_deref().and_then(|host| host.parse().ok()),
            excluded_ranges: ranges(&settings.excluded_ranges)?,
            excluded_ports: ports(&settings.excluded_ports),
            captures_inbound: pod.capture_inbound,
            inbound_ports: ports(&pod.inbound_ports),
            excluded_inbound_ports: ports(&settings.excluded_inbound_ports),
            probe_ports: ports(self.node.missing_modules.conditional_ports(pod)),
            is_bypassed: false,
            udp: self.udp_rules(pod)?,
        })
    }

    fn udp_rules(&self, pod: &EnrolledPod) -> Result<UdpRules> {
        let Some(egress) = &pod.egress else { return Ok(UdpRules::default()) };
        // A worker from before the copy of the DNS files does not listen for queries.
        let mut active = self.workers.iter().filter(|worker| worker.is_active());
        let dns = self
            .dns
            .as_ref()
            .filter(|dns| active.all(|worker| worker.proxy_flags.ends_with(&dns.worker_flags)));
        let destinations = egress.allowed_udp.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
        let allowlist = UdpAllowlist { destinations, rejects_private: egress.reject_private_udp };
        let cluster_ranges = ranges(&egress.cluster_ranges)?;
        Ok(UdpRules {
            dns: dns.map(|dns| dns.redirects.clone()).unwrap_or_default(),
            reject_except: egress.reject_udp.then(|| allowlist.with_exempt(&cluster_ranges)),
            is_reported: true,
        })
    }

    async fn write_rules(&mut self, rules: WorkerRules) -> Result<()> {
        if self.rules.as_ref() != Some(&rules) || self.original_source.lacks_rule() {
            self.force_rules(rules).await?;
        }
        Ok(())
    }

    async fn force_rules(&mut self, rules: WorkerRules) -> Result<()> {
        self.workers.iter_mut().for_each(|worker| worker.syn_relay.invalidate_rules());
        self.directory.mark_captured()?;
        self.original_source.write_rule(&self.sandbox.network).await;
        let queue = match newest_ready(&mut self.workers) {
            // `activate_syn_check` reports a failure.
            Some(worker) => worker.syn_relay.start(&self.sandbox.network).await.ok(),
            None => None,
        };
        let generation = self.ruleset.generation()?;
        let written = self
            .sandbox
            .network
            .run(move || rules.write_with_syn_check(queue).map(|warning| (rules, warning)));
        let (rules, warning) = written.await.context("cannot write the capture rules")?;
        if let Some(warning) = warning {
            tracing::warn!(%warning, "wrote the capture rules without the reports of UDP");
        }
        self.rules = Some(rules);
        self.generation = Some(generation.wrapping_add(1));
        Ok(())
    }

    /// Writes the rules again if somebody else has changed the pod's ruleset.
    async fn repair_rules(&mut self, pod: &EnrolledPod) -> Result<()> {
        let generation = Some(self.ruleset.generation()?);
        let Some(rules) = self.rules.as_ref().filter(|_| generation != self.generation).cloned() else {
            return Ok(());
        };
        // Two supervisors must not undo each other's writes.
        if self.node.handover.is_peer_serving(self.sandbox.network.inode).await {
            self.generation = None;
            return Ok(());
        }
        if self.generation.is_some() {
            let pod = format!("{}/{}", pod.namespace, pod.name);
            tracing::warn!(
                pod,
                "the pod changed its nftables rules, so it may have run uncaptured: restoring the capture rules"
            );
        }
        self.force_rules(rules).await
    }

    /// Stops accepting connections. If the pod has left the mesh, new ones are no longer captured.
    async fn drain(&mut self, has_left: bool) -> Result<()> {
        if let Some(rules) = self.rules.clone().filter(|rules| has_left && !rules.is_bypassed) {
            self.write_rules(WorkerRules { is_bypassed: true, ..rules }).await?;
            sleep(ACCEPT_LINGER_PERIOD).await;
        }
        self.workers.iter_mut().for_each(Worker::retire);
        self.listeners = None;
        Ok(())
    }

    async fn remove_rules(&self, name: &str) {
        match self.sandbox.network.remove_rules_if_unused().await {
            Ok(()) => tracing::info!(pod = name, "the pod has left the mesh"),
            Err(error) => {
                tracing::warn!(pod = name, error = format!("{error:#}"), "cannot remove the capture rules")
            }
        }
    }

    /// Tells the agent and the other supervisors about the pod.
    fn publish(
        &self,
        pod: &EnrolledPod,
        is_serving: bool,
        is_terminating: bool,
        error: String,
    ) -> WorkerState {
        let rules = self.rules.as_ref().filter(|rules| !rules.is_bypassed);
        let has_worker =
            self.workers.iter().any(|worker| worker.is_active() && worker.phase() == WorkerPhase::Ready);
        let captures_inbound = rules
            .is_some_and(|rules| rules.captures_inbound && rules.inbound_ports == ports(&pod.inbound_ports));
        let modules = self.node.missing_modules.warning(pod);
        let warnings = [
            (!modules.is_empty()).then_some(modules.as_str()),
            self.workers.last().and_then(|worker| worker.syn_relay.warning()),
            self.original_source.warning(),
            (pod.egress.is_some() && self.dns.is_none()).then_some(DNS_FILES_MISSING),
        ];
        let warning = warnings.into_iter().flatten().collect::<Vec<_>>().join("; ");
        let state = WorkerState {
            is_ready: has_worker && rules.is_some(),
            captures_inbound,
            error,
            warning,
            sandbox_addresses: self.sandbox_addresses.clone(),
        };
        let share = |listeners| SharedListeners { listeners, is_serving: state.is_ready && !is_terminating };
        self.node.handover.share(self.sandbox.network.inode, self.listeners.clone().map(share));
        self.node.set_state(&pod.uid, is_serving.then(|| state.clone()));
        state
    }
}

fn addresses(pod: &EnrolledPod) -> Result<Vec<IpAddr>> {
    pod.addresses.iter().map(|bytes| Ok(field::address(bytes, "addresses")?)).collect()
}

fn newest_ready(workers: &mut [Worker]) -> Option<&mut Worker> {
    workers.iter_mut().rfind(|worker| worker.is_active() && worker.phase() == WorkerPhase::Ready)
}

fn ranges(list: &[String]) -> Result<Vec<Cidr>> {
    list.iter().map(|range| range.parse::<Cidr>().map_err(anyhow::Error::msg)).collect()
}

fn ports(list: &[u32]) -> Vec<NonZeroU16> {
    list.iter().filter_map(|port| NonZeroU16::new((*port).try_into().ok()?)).collect()
}
