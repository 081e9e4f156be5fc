//! Passes a client's pings to the servers at which it has open streams, so that its keepalive detects a frozen server.
//!
//! A gRPC server closes a connection after a few pings with no response data between them (`too_many_pings`). Each server sends
//! only a part of the client's responses, so it cannot get every ping. [`should_ping`] decides.

use super::connection::Http2Connection;
use super::lock;
use futures::task::AtomicWaker;
use h2::{Ping, PingPong};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// A server that has sent response data within this time is alive. That spares it the pings for window sizing (BDP).
const RECENT_RESPONSE_PERIOD: Duration = Duration::from_millis(500);
/// How many pings in a row a gRPC server accepts at any rate.
const TOLERATED_PINGS: u32 = 3;
/// The interval at which a gRPC server with default settings accepts any number of pings, with a margin.
const TOLERATED_INTERVAL: Duration = Duration::from_secs(310);
/// A server whose pong takes this long, plus four round trips, counts as unresponsive if the client then gives up.
const PONG_TIMEOUT: Duration = Duration::from_millis(500);

/// The client's pings in a row, with no response data from any server between them.
#[derive(Debug, Clone, Copy)]
struct PingRuns {
    /// The current run, with the new ping.
    current: u32,
    longest: u32,
}

/// What one server has seen.
#[derive(Debug, Clone, Copy, Default)]
struct ServerHistory {
    last_response: Option<Instant>,
    last_ping: Option<Instant>,
    /// The pings since the last response data.
    run: u32,
}

/// Whether a server gets the client's ping. It never gets a longer run than a single server would have got from that client,
/// unless the client's runs show that its rate is allowed. `runs` is `None` once a server has complained.
fn should_ping(runs: Option<PingRuns>, server: &ServerHistory, now: Instant) -> bool {
    if server.last_response.is_some_and(|at| now < at + RECENT_RESPONSE_PERIOD) {
        return false;
    }
    let is_as_direct =
        |runs: PingRuns| server.run < runs.current || runs.current > 1 && runs.longest > TOLERATED_PINGS;
    server.run == 0
        || runs.is_some_and(is_as_direct)
        || server.last_ping.is_some_and(|at| now >= at + TOLERATED_INTERVAL)
}

/// The pings of one client connection.
#[derive(Default)]
pub(crate) struct ClientPings {
    run: AtomicU32,
    longest_run: AtomicU32,
    is_too_frequent: AtomicBool,
    /// Woken when a connection that owed a pong answers, closes, or has no streams left.
    waker: AtomicWaker,
}

impl Wake for ClientPings {
    fn wake(self: Arc<Self>) {
        self.waker.wake();
    }
}

impl ClientPings {
    pub(crate) fn forward(&self, connections: impl Iterator<Item = Arc<Http2Connection>>) -> PendingPongs {
        let current = self.run.fetch_add(1, Relaxed).saturating_add(1);
        let longest = self.longest_run.fetch_max(current, Relaxed).max(current);
        let runs = (!self.is_too_frequent()).then_some(PingRuns { current, longest });
        let pinged = connections.filter(|to| to.active_pinger().is_some_and(|pinger| pinger.ping(runs)));
        PendingPongs(pinged.map(|connection| Arc::downgrade(&connection)).collect())
    }

    pub(crate) fn end_run(&self) {
        self.run.store(0, Relaxed);
    }

    pub(crate) fn is_too_frequent(&self) -> bool {
        self.is_too_frequent.load(Relaxed)
    }

    /// Records a server's GOAWAY with `too_many_pings`. The other servers then get fewer pings.
    pub(super) fn record_too_frequent(&self) {
        if !self.is_too_frequent.swap(true, Relaxed) {
            tracing::warn!(
                "a gRPC server closed a connection with too_many_pings; raise the client's keepalive time, or permit it at the server"
            );
        }
    }
}

/// The pings on one isolated upstream connection.
pub(crate) struct Pinger {
    client: Arc<ClientPings>,
    round_trip: Duration,
    state: Mutex<PingerState>,
}

struct PingerState {
    ping_pong: PingPong,
    history: ServerHistory,
    owes_pong: bool,
}

impl Pinger {
    pub(super) fn new(client: Arc<ClientPings>, ping_pong: PingPong, round_trip: Duration) -> Self {
        let state = PingerState { ping_pong, history: ServerHistory::default(), owes_pong: false };
        Pinger { client, round_trip, state: Mutex::new(state) }
    }

    /// The state after any pong that has arrived. A closed connection owes none: its streams fail by themselves.
    fn current_state(&self) -> MutexGuard<'_, PingerState> {
        let mut state = lock(&self.state);
        if state.owes_pong {
            let waker = Waker::from(Arc::clone(&self.client));
            state.owes_pong = state.ping_pong.poll_pong(&mut Context::from_waker(&waker)).is_pending();
        }
        state
    }

    /// Sends a ping if the server should get one. Returns whether it owes a pong.
    fn ping(&self, runs: Option<PingRuns>) -> bool {
        let (mut state, now) = (self.current_state(), Instant::now());
        if !state.owes_pong && should_ping(runs, &state.history, now) {
            state.owes_pong = state.ping_pong.send_ping(Ping::opaque()).is_ok();
            state.history.last_ping = Some(now);
            state.history.run = state.history.run.saturating_add(1);
        }
        state.owes_pong
    }

    /// Records that the server has sent a response's head, data or trailers.
    pub(super) fn record_response(&self) {
        let history = &mut lock(&self.state).history;
        (history.last_response, history.run) = (Some(Instant::now()), 0);
        self.client.end_run();
    }

    /// Records that the connection's last stream has ended, so that the client no longer depends on its pong.
    pub(super) fn record_idle(&self) {
        if lock(&self.state).owes_pong {
            self.client.waker.wake();
        }
    }

    /// Whether the server has sent nothing since a ping, and its pong is late.
    pub(crate) fn is_unresponsive(&self) -> bool {
        let PingerState { history, owes_pong, .. } = *self.current_state();
        owes_pong
            && history.run > 0
            && history.last_ping.is_some_and(|at| at.elapsed() >= PONG_TIMEOUT + 4 * self.round_trip)
    }
}

/// The connections whose pongs a client's ping waits for.
#[derive(Default)]
pub(crate) struct PendingPongs(Vec<Weak<Http2Connection>>);

impl PendingPongs {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Ready when each connection has answered, has closed, or has no streams left.
    pub(crate) fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        let is_pending = |pinger: &Pinger| {
            pinger.client.waker.register(cx.waker());
            pinger.current_state().owes_pong
        };
        self.0.retain(|to| to.upgrade().is_some_and(|to| to.active_pinger().is_some_and(is_pending)));
        if self.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Each event takes ten seconds. It is a ping, or a response of one of three servers.
        #[test]
        fn pings_that_one_server_tolerates_are_tolerated_by_each_of_three(
            events in prop::collection::vec(prop::option::of(0..3usize), 0..30),
        ) {
            let (mut servers, mut now) = ([ServerHistory::default(); 3], Instant::now());
            let mut runs = PingRuns { current: 0, longest: 0 };
            for event in events {
                now += Duration::from_secs(10);
                if let Some(server) = event {
                    (servers[server].last_response, servers[server].run, runs.current) = (Some(now), 0, 0);
                } else if runs.current < TOLERATED_PINGS {
                    runs.current += 1;
                    runs.longest = runs.longest.max(runs.current);
                    for server in servers.iter_mut().filter(|server| should_ping(Some(runs), server, now)) {
                        (server.last_ping, server.run) = (Some(now), server.run + 1);
                    }
                }
                prop_assert!(servers.iter().all(|server| (runs.current..=runs.longest).contains(&server.run)));
            }
        }
    }
}
