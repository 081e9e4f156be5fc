//! The relay and the rules against the kernel. Each test runs itself again in a new network namespace, and acts as the worker.

use super::*;
use crate::test_pod::in_pod;
use sealane_capture::node::{GenerationReader, WorkerRules};
use sealane_capture::syn_check::{SynQuery, SynVerdict};
use sealane_core::net::ports::{CAPTURE_TEST_PORT, OUTBOUND_CAPTURE_PORT};
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

const IPV4: &str = "192.0.2.7:5432";
const IPV6: &str = "[2001:db8::7]:5432";
const REFUSED: Result<(), ErrorKind> = Err(ErrorKind::ConnectionRefused);

async fn in_captured_pod(test: impl Future<Output = ()>) {
    in_pod(async {
        let _listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, OUTBOUND_CAPTURE_PORT)).await.unwrap();
        write_capture_rules(None);
        test.await;
    })
    .await;
}

fn write_capture_rules(queue: Option<u16>) {
    WorkerRules { worker_uid: 5678, ..WorkerRules::default() }.write_with_syn_check(queue).unwrap();
}

struct MockWorker {
    relay: SynRelay,
    channel: DescriptorChannel,
}

impl MockWorker {
    async fn start() -> Self {
        let (relay, theirs) = SynRelay::new().unwrap();
        let mut worker = MockWorker { relay, channel: DescriptorChannel::new(theirs).unwrap() };
        assert!(worker.activate().await.unwrap());
        worker
    }

    async fn activate(&mut self) -> Result<bool> {
        self.relay.activate(&NetworkNamespace::of_process(std::process::id()).unwrap()).await
    }

    /// Connects as the application, and gives these verdicts to its SYNs. A further queued SYN fails the test.
    async fn connect(&self, to: &str, verdicts: &[SynVerdict]) -> Result<(), ErrorKind> {
        let (to, mut verdicts): (SocketAddr, _) = (to.parse().unwrap(), verdicts.iter());
        let mut connecting = std::pin::pin!(TcpStream::connect(to));
        loop {
            tokio::select! {
                connected = &mut connecting => {
                    assert_eq!(verdicts.next(), None, "connect ended before its verdict: {connected:?}");
                    return connected.map(drop).map_err(|error| error.kind());
                }
                received = self.channel.receive() => {
                    let SynQuery { id, destination, .. } = SynQuery::decode(&received.unwrap().0).unwrap();
                    assert_eq!(destination, to);
                    let verdict = *verdicts.next().expect("no further SYN is queued");
                    self.channel.send(&SynAnswer { id, verdict }.encode(), &[]).await.unwrap();
                }
            }
        }
    }
}

#[tokio::test]
async fn connect_follows_the_verdict_and_only_an_accept_is_cached() {
    in_captured_pod(async {
        let worker = MockWorker::start().await;
        for to in [IPV4, IPV6] {
            assert_eq!(worker.connect(to, &[SynVerdict::Refuse]).await, REFUSED);
            assert_eq!(worker.connect(to, &[SynVerdict::Defer, SynVerdict::Accept]).await, Ok(()));
            assert_eq!(worker.connect(to, &[]).await, Ok(()));
            assert_eq!(worker.connect(&to.replace("5432", "80"), &[SynVerdict::Refuse]).await, REFUSED);
        }
    })
    .await;
}

#[tokio::test]
async fn connect_reaches_the_listener_if_the_worker_hangs_or_ends() {
    in_captured_pod(async {
        let worker = MockWorker::start().await;
        TcpStream::connect(IPV4).await.unwrap();
        worker.channel.receive().await.expect("the first SYN was queued");
        drop(worker.channel);
        while Some(SynQueue::bind().unwrap().number()) != worker.relay.queue_number {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        TcpStream::connect(IPV4).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn the_capture_test_is_not_queued() {
    in_captured_pod(async {
        let (worker, socket) = (MockWorker::start().await, TcpSocket::new_v4().unwrap());
        socket.bind(([0; 4], CAPTURE_TEST_PORT).into()).unwrap();
        socket.connect(IPV4.parse().unwrap()).await.unwrap();
        assert_eq!(worker.connect(IPV6, &[SynVerdict::Refuse]).await, REFUSED);
    })
    .await;
}

#[tokio::test]
async fn the_worker_that_wrote_the_rules_last_decides() {
    in_captured_pod(async {
        let (mut old, new) = (MockWorker::start().await, MockWorker::start().await);
        assert!(!old.activate().await.unwrap());
        assert_eq!(new.connect(IPV4, &[SynVerdict::Refuse]).await, REFUSED);
        write_capture_rules(new.relay.queue_number);
        assert_eq!(new.connect(IPV6, &[SynVerdict::Refuse]).await, REFUSED, "the check outlasts a rewrite");
        old.relay.invalidate_rules();
        assert!(old.activate().await.unwrap());
        assert_eq!(old.connect(IPV4, &[SynVerdict::Refuse]).await, REFUSED);
    })
    .await;
}

#[tokio::test]
async fn rejected_rules_are_reported_once_and_keep_the_generation() {
    in_captured_pod(async {
        let ruleset = GenerationReader::open().unwrap();
        let before = ruleset.generation().unwrap();
        let mut worker = MockWorker::start().await;
        assert_eq!(ruleset.generation().unwrap(), before + 1);
        sealane_capture::node::remove().unwrap();
        worker.relay.invalidate_rules();
        assert_eq!(worker.relay.warning(), None);
        assert!(worker.activate().await.is_err());
        assert_eq!(worker.relay.warning(), Some(SYN_CHECK_OFF));
        assert!(!worker.activate().await.unwrap());
        assert_eq!(ruleset.generation().unwrap(), before + 2);
    })
    .await;
}

#[tokio::test]
async fn many_rules_are_one_transaction() {
    in_captured_pod(async {
        let ruleset = GenerationReader::open().unwrap();
        let before = ruleset.generation().unwrap();
        let excluded_ports = (1..=128).filter_map(std::num::NonZeroU16::new).collect();
        WorkerRules { excluded_ports, ..WorkerRules::default() }.write_with_syn_check(Some(1)).unwrap();
        assert_eq!(ruleset.generation().unwrap(), before + 1);
    })
    .await;
}
