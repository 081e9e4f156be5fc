//! Probes with TCP connections which gateway ports this cluster's gateways listen on.
//!
//! Invariant: each probe is reset immediately, without sending a byte. That is how a gateway distinguishes it from a call,
//! even before it knows a new agent's address.

use super::probe_schedule::{Asking, Question};
use super::system_pods::Ready;
use futures::stream::{FuturesUnordered, StreamExt};
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::gateway_ports::{Doors, Listening};
use sealane_runtime::watch_ext;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// Short, because the gateway is in the same cluster.
const ANSWER: Duration = Duration::from_secs(1);
/// Enough to probe a thousand ports quickly without burdening a busy gateway.
const AT_ONCE: usize = 32;

/// The inputs and output of the gateway port prober.
#[derive(Debug)]
pub struct Doorbell {
    /// The gateways that are ready.
    pub ready: watch::Receiver<Ready>,
    /// The gateway ports to probe.
    pub doors: watch::Receiver<Arc<Doors>>,
    /// Only the leader probes.
    pub leadership: Leadership,
    /// Publishes the open ports of each gateway.
    pub listening: watch::Sender<Arc<Listening>>,
}

/// Probes the gateways until stopped.
pub async fn keep_ringing(mut bell: Doorbell, stop: CancellationToken) {
    let (mut asking, mut open) = (Asking::default(), FuturesUnordered::new());
    let mut follow = true;
    loop {
        if follow {
            let doors = bell.doors.borrow_and_update().values().copied().collect();
            asking.follow(Instant::now(), &bell.ready.borrow_and_update(), &doors);
        }
        let writes = bell.leadership.may_write();
        if writes {
            open.extend(asking.next(Instant::now(), AT_ONCE - open.len()).into_iter().map(ask));
        }
        if let Some(listening) = asking.news() {
            watch_ext::tell(&bell.listening, Arc::new(listening));
        }
        let due = asking.due().filter(|_| writes && open.len() < AT_ONCE);
        follow = tokio::select! {
            () = stop.cancelled() => return,
            Some((question, listens)) = open.next() => {
                asking.answer(Instant::now(), question, listens);
                false
            }
            changed = bell.ready.changed() => if changed.is_err() { return } else { true },
            changed = bell.doors.changed() => if changed.is_err() { return } else { true },
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => false,
            () = bell.leadership.writable(), if !writes => false,
        };
    }
}

async fn ask(question: Question) -> (Question, bool) {
    let connected = timeout(ANSWER, TcpStream::connect((question.gateway, question.door))).await;
    let Ok(Ok(stream)) = connected else { return (question, false) };
    // If this fails, the gateway at worst reports a denied caller.
    let _ = stream.set_zero_linger();
    (question, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_k8s::leader_election::Standing;
    use sealane_agent_model::gateway_ports::DoorKey;
    use std::net::IpAddr;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn whoever_holds_the_lease_finds_out_who_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let key = DoorKey { service: "shop/web".parse().unwrap(), endpoint: None, port: 80 };
        let doors = watch::Sender::new(Arc::new(Doors::from([(key, at.port())])));
        let ready: watch::Sender<Ready> = watch::Sender::new(Ready::from([(at.ip(), None)]));
        let standing = watch::Sender::new(Standing::Follower);
        let listening: watch::Sender<Arc<Listening>> = watch::Sender::default();
        let mut told = listening.subscribe();
        let bell = Doorbell {
            ready: ready.subscribe(),
            doors: doors.subscribe(),
            leadership: Leadership::new(standing.subscribe()),
            listening,
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(keep_ringing(bell, stop.clone()));
        standing.send_replace(Standing::Leader { term: 1, until: None, agent: None });
        let expected: (IpAddr, u16) = (at.ip(), at.port());
        let found = |told: &Arc<Listening>| told.get(&expected.0).is_some_and(|d| d.contains(&expected.1));
        let waited = timeout(Duration::from_secs(10), told.wait_for(found)).await;
        assert!(matches!(waited, Ok(Ok(_))), "nobody found the gateway");
        let (rung, _) = listener.accept().await.unwrap();
        let end = rung.peek(&mut [0]).await.map_err(|error| error.kind());
        assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset));
        stop.cancel();
        task.await.unwrap();
    }
}
