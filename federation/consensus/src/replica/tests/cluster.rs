//! Replicas in one process: a key-value machine, a network in memory, directories on disk.

use crate::node::NodeConfig;
use crate::open::{BootstrapMode, OpenReplicaError, ReplicaConfig, open};
use crate::replica::Replica;
use crate::state_machine::{AppliedCommand, FatalReplicaError, KeyValueRecord, StateMachine};
use crate::store::log::wal::WalConfig;
use crate::transport::{RaftTransport, ReceiveError, ReplicaLink};
use bytes::Bytes;
use sealane_core::identity::{FederationId, ServerId};
use sealane_proto::peer::v1::RaftMessage;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const FEDERATION: FederationId = FederationId([6; 16]);

pub(crate) fn deadline(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

/// Deletes a stopped server's directory, with retries: sled's threads or a snapshot writer may still create files briefly.
pub(crate) fn remove(dir: &Path) {
    let until = deadline(10);
    while let Err(error) = std::fs::remove_dir_all(dir) {
        assert!(Instant::now() < until, "{}: {error}", dir.display());
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A key-value state machine; `set key value` returns the previous value.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct KvMachine(Arc<BTreeMap<String, String>>);

impl KvMachine {
    pub(crate) fn get(&self, key: &str) -> Option<String> {
        self.0.get(key).cloned()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

pub(crate) fn set(key: &str, value: &str) -> Bytes {
    format!("set {key} {value}").into()
}

impl StateMachine for KvMachine {
    type Reply = Option<String>;

    fn apply(
        &mut self,
        _: u64,
        _: u64,
        command: &[u8],
    ) -> Result<AppliedCommand<Option<String>>, FatalReplicaError> {
        let command = std::str::from_utf8(command).map_err(FatalReplicaError::new)?;
        let mut words = command.splitn(3, ' ');
        match (words.next(), words.next(), words.next()) {
            (Some("set"), Some(key), Some(value)) => {
                let reply = Arc::make_mut(&mut self.0).insert(key.to_owned(), value.to_owned());
                let dirty = vec![(key.as_bytes().to_vec(), Some(value.into()))];
                Ok(AppliedCommand { reply, dirty })
            }
            _ => Err(FatalReplicaError::new(format!("unknown command {command:?}"))),
        }
    }

    fn is_revocation(command: &[u8]) -> bool {
        command.starts_with(b"set revoked")
    }

    fn records(&self) -> Box<dyn Iterator<Item = KeyValueRecord> + Send + '_> {
        Box::new(self.0.iter().map(|(k, v)| (k.clone().into_bytes(), v.clone().into_bytes())))
    }

    fn restore<I: Iterator<Item = Result<KeyValueRecord, FatalReplicaError>>>(
        records: I,
    ) -> Result<Self, FatalReplicaError> {
        let text = |bytes| String::from_utf8(bytes).map_err(FatalReplicaError::new);
        let pairs = records.map(|r| r.and_then(|(k, v)| Ok((text(k)?, text(v)?))));
        Ok(KvMachine(Arc::new(pairs.collect::<Result<_, _>>()?)))
    }

    fn min_version(&self) -> u32 {
        1
    }

    /// The value of the key `records`, so that a test can pretend a large state.
    fn record_count(&self) -> u64 {
        self.get("records").map_or(0, |count| count.parse().unwrap())
    }
}

#[derive(Default)]
struct MemoryNetworkState {
    links: BTreeMap<ServerId, ReplicaLink>,
    cut: BTreeSet<ServerId>,
    /// Whether sent snapshots are held in flight.
    snapshots_held: bool,
}

/// An in-memory network that delivers immediately, and drops messages to and from partitioned servers.
#[derive(Clone, Default)]
pub(crate) struct MemoryNetwork(Arc<Mutex<MemoryNetworkState>>);

impl MemoryNetwork {
    pub(crate) fn cut(&self, server: ServerId) {
        self.0.lock().unwrap().cut.insert(server);
    }

    pub(crate) fn heal(&self, server: ServerId) {
        self.0.lock().unwrap().cut.remove(&server);
    }

    /// Pauses or resumes the delivery of snapshots on the test network, including snapshots sent later.
    pub(crate) fn hold_snapshots(&self, detained: bool) {
        self.0.lock().unwrap().snapshots_held = detained;
    }

    fn holds_snapshots(&self) -> bool {
        self.0.lock().unwrap().snapshots_held
    }

    fn between(&self, from: ServerId, to: ServerId) -> Option<ReplicaLink> {
        let wires = self.0.lock().unwrap();
        let cut = wires.cut.contains(&from) || wires.cut.contains(&to);
        wires.links.get(&to).filter(|_| !cut).cloned()
    }

    fn attach(&self, link: ReplicaLink) -> Arc<dyn RaftTransport> {
        self.0.lock().unwrap().links.insert(link.id(), link.clone());
        Arc::new(MemoryTransport { net: self.clone(), link })
    }
}

struct MemoryTransport {
    net: MemoryNetwork,
    link: ReplicaLink,
}

impl RaftTransport for MemoryTransport {
    fn send(&self, to: ServerId, message: RaftMessage) {
        let peer = self.net.between(self.link.id(), to);
        match peer.map(|peer| peer.deliver(self.link.id(), &FEDERATION.0, vec![message])) {
            Some(Ok(())) => {}
            None | Some(Err(ReceiveError::Stopped)) => self.link.unreachable(to),
            Some(Err(error)) => panic!("{error}"),
        }
    }

    fn send_snapshot(&self, to: ServerId, message: RaftMessage, mut file: File) {
        let (net, link) = (self.net.clone(), self.link.clone());
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).unwrap();
            while net.holds_snapshots() {
                std::thread::sleep(Duration::from_millis(5));
            }
            let delivered = net.between(link.id(), to).is_some_and(|peer| {
                let size = bytes.len() as u64;
                let Ok(mut receiving) = peer.receive(link.id(), &FEDERATION.0, message, size) else {
                    return false;
                };
                bytes.chunks(100).all(|piece| receiving.push(piece).is_ok()) && receiving.finish().is_ok()
            });
            link.snapshot_sent(to, delivered);
        });
    }
}

pub(crate) struct ReplicaGroup {
    pub(crate) root: tempfile::TempDir,
    pub(crate) net: MemoryNetwork,
    pub(crate) replicas: BTreeMap<ServerId, Replica<KvMachine>>,
    election_ticks: usize,
}

impl ReplicaGroup {
    pub(crate) async fn found(servers: u64) -> Self {
        // 500 ms, as in the product. With less, a busy machine or a slow disk causes elections that no test expects.
        Self::with_election_ticks(servers, 25).await
    }

    pub(crate) async fn with_election_ticks(servers: u64, election_ticks: usize) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut cluster =
            ReplicaGroup { root, net: MemoryNetwork::default(), replicas: BTreeMap::new(), election_ticks };
        let voters: BTreeSet<_> = (1..=servers).map(ServerId).collect();
        for id in voters.clone() {
            cluster.start(id, &BootstrapMode::Found { voters: voters.clone() }).await.unwrap();
        }
        cluster
    }

    pub(crate) fn dir(&self, id: ServerId) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub(crate) fn config(&self, id: ServerId) -> ReplicaConfig {
        let node = NodeConfig {
            election_ticks: self.election_ticks,
            snapshot_entries: 60,
            tail_entries: 10,
            ..NodeConfig::default()
        };
        let wal = WalConfig { segment_bytes: 16 << 10, cache_bytes: 4 << 10 };
        ReplicaConfig {
            tick: Duration::from_millis(20),
            node,
            wal,
            ..ReplicaConfig::new(self.dir(id), id, FEDERATION)
        }
    }

    pub(crate) async fn start(
        &mut self,
        id: ServerId,
        bootstrap: &BootstrapMode,
    ) -> Result<(), OpenReplicaError> {
        let (config, net, bootstrap) = (self.config(id), self.net.clone(), bootstrap.clone());
        net.heal(id);
        let opened = tokio::task::spawn_blocking(move || open(&config, &bootstrap, |link| net.attach(link)));
        self.replicas.insert(id, opened.await.unwrap()?);
        Ok(())
    }

    pub(crate) async fn restart(&mut self, id: ServerId) {
        self.start(id, &BootstrapMode::Restart).await.unwrap();
    }

    pub(crate) async fn stop(&mut self, id: ServerId) {
        self.replicas.remove(&id).unwrap().shutdown().await;
    }

    /// Cuts a server off and stops it, so that it cannot transfer leadership.
    pub(crate) async fn crash(&mut self, id: ServerId) {
        self.net.cut(id);
        self.stop(id).await;
    }

    async fn find(&self, wanted: impl Fn(&Replica<KvMachine>) -> bool) -> Replica<KvMachine> {
        let until = deadline(20);
        loop {
            if let Some(found) = self.replicas.values().find(|r| wanted(r)) {
                return found.clone();
            }
            assert!(Instant::now() < until, "no such replica");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) async fn leader(&self) -> Replica<KvMachine> {
        self.find(|r| r.status().borrow().is_leader()).await
    }

    pub(crate) async fn leader_except(&self, not: ServerId) -> Replica<KvMachine> {
        self.find(|r| r.id() != not && r.status().borrow().is_leader()).await
    }

    pub(crate) async fn follower(&self) -> Replica<KvMachine> {
        let leader = self.leader().await.id();
        self.find(|r| r.id() != leader && r.status().borrow().leader == Some(leader)).await
    }

    /// Waits until all replicas have the same state at the same index.
    pub(crate) async fn converged(&self) {
        let until = deadline(20);
        loop {
            let states: Vec<_> = self.replicas.values().map(Replica::state).collect();
            if states.windows(2).all(|pair| pair[0] == pair[1]) {
                return;
            }
            let at: Vec<_> = self.replicas.values().map(|r| r.status().borrow().clone()).collect();
            assert!(Instant::now() < until, "{at:#?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
