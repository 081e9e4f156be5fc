//! The connection pool: a caller's sessions with one candidate, which is an endpoint's proxy or a gateway.
//!
//! Invariant: a session carries the streams of one origin under one certificate. Removing a candidate drops its pool, and
//! its sessions close with their last streams.

use super::flow_control::Windows;
use super::frames::Frames;
use super::max_age::Life;
use super::memory_budget::Holder;
use super::selection::{Choice, Rules, Seen, choose, is_over, learn};
use super::slots::{self, SlotDecision, SlotSession, SlotState};
use super::transport::{Carrier, Told};
use super::tunnel::Tunnel;
use super::{IDLE, TUNNEL};
use crate::balance::address_health::AddressHealth;
use crate::io::drain::Drain;
use crate::io::poll_on_wake::on_call;
use crate::io::tcp_stream::ClientStream;
use crate::telemetry::metrics::{Direction, Metrics};
use crate::timeouts::{CANDIDATE_TIMEOUT, FALLBACK_TIMEOUT, MIN_STALL_TIMEOUT, STREAM_TIMEOUT};
use crate::tls;
use crate::tls::server::Carries;
use bytes::Bytes;
use h2::client::{Connection, SendRequest};
use h2::ext::Protocol;
use http::{HeaderMap, Method, Request, Uri, Version};
use rustls::sign::CertifiedKey;
use sealane_core::identity::SpiffeId;
use sealane_core::net::sni::Slot;
use sealane_core::time::Millis;
use sealane_runtime::monotonic_clock::now_ms;
use sealane_trust::clock;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The maximum number of pooled sessions per pool key. Streams beyond them get dedicated connections.
pub(crate) const MOST: usize = if cfg!(test) { 6 } else { 64 };
/// The maximum pool size over all keys. There are many keys only in a gateway that calls for pods.
const OF_ALL: usize = 512;
/// After a gateway rejects a slot SNI, use the plain SNI for this long.
const PLAIN_MS: u64 = 60_000;

/// How long a stream waits for a session that another stream is opening. Without the wait, concurrent streams would each
/// make a handshake and share nothing. They still do if the peer is further away than this.
const BESIDE: Duration = Duration::from_millis(20);

/// The idle timeout of a session while the proxy drains. Its application may call again at once.
const PARTING: Duration = Duration::from_millis(100);

/// On a fast link, a stream sends early data only if the session responded to another stream within this many response
/// times. Early data held by a frozen peer cannot be retried. Waiting for the response instead costs at most a twentieth of
/// the idle time.
const EARLY_DATA_WINDOW: u32 = 20;
/// The minimum early data window, well above the clock's resolution.
const MIN_EARLY_DATA_WINDOW: Duration = Duration::from_millis(10);

/// How long a slot is avoided after a slow handshake. Released gateways keep a frozen endpoint in its slot.
const SLOT_AVOIDANCE_MS: u64 = 30_000;
/// The penalty added to an avoided slot's connection count, so that every other slot is preferred.
const SLOT_AVOIDANCE_PENALTY: u32 = 1 << 24;

/// Identifies the caller of a session. Only streams with the same key share it.
#[derive(Clone)]
pub(crate) struct Whose {
    /// The source pod in a gateway; `None` in a sidecar.
    pub(crate) origin: Option<IpAddr>,
    /// The client certificate. A new certificate needs a new session.
    pub(crate) shown: Arc<CertifiedKey>,
}

impl PartialEq for Whose {
    fn eq(&self, other: &Self) -> bool {
        self.origin == other.origin && Arc::ptr_eq(&self.shown, &other.shown)
    }
}

impl fmt::Debug for Whose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Whose").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// The peer of a connection or session.
#[derive(Debug, Clone)]
pub(crate) struct Reached {
    /// The dialled address.
    pub(crate) address: SocketAddr,
    /// The requested server name.
    pub(crate) name: String,
    /// The slot in the server name.
    pub(crate) slot: Option<Slot>,
    /// The peer's verified identity.
    pub(crate) peer: Option<SpiffeId>,
}

/// The client side of a session.
#[derive(Debug)]
pub(crate) struct Session {
    requests: SendRequest<Bytes>,
    /// The session's peer.
    pub(crate) reached: Reached,
    peer: Arc<str>,
    /// When the peer's certificate expires. After that a new handshake is needed.
    holds_until: Millis,
    told: Arc<Told>,
    began: Instant,
    streams: AtomicU32,
    /// The number of streams that are bulk transfers.
    bulk: AtomicU32,
    /// The peer's limit of concurrent streams, as of its last response.
    most: AtomicU32,
    answers: AtomicU32,
    is_proven: AtomicBool,
    is_lost: AtomicBool,
    /// When the last stream ended, or the session began.
    rests_since: AtomicU64,
    /// The number of streams that wait for their response.
    unanswered: AtomicU32,
    /// The time when the session last responded to a stream.
    answered_at: AtomicU64,
    /// The time since which the session has had streams that await a response.
    waiting_since: AtomicU64,
}

/// One pooled session in the config dump.
#[derive(Debug, serde::Serialize)]
pub(crate) struct Shown {
    streams: u32,
    age_ms: u64,
    slot: Option<String>,
    answers_us: u32,
    /// Whether a bulk transfer keeps new streams out for now.
    has_bulk: bool,
}

/// Starts HTTP/2 on a TLS connection. The session's age counts from `began`, the dial time, because a gateway on the path
/// may have begun to drain since.
///
/// # Errors
/// Fails if the HTTP/2 handshake fails.
pub(crate) async fn begin(
    stream: ClientStream,
    reached: Reached,
    began: Instant,
) -> Result<(Arc<Session>, Connection<Carrier<ClientStream>, Bytes>), h2::Error> {
    let told = Arc::<Told>::default();
    let holds_until = tls::client::holds_until(&stream);
    let carrier = Carrier::new(stream, Frames::default(), Arc::clone(&told));
    let (requests, connection) = super::client().handshake(carrier).await?;
    let peer = reached.peer.as_ref().map(ToString::to_string).unwrap_or_default();
    let session = Session {
        requests,
        reached,
        peer: peer.into(),
        holds_until,
        told,
        began,
        streams: AtomicU32::new(0),
        bulk: AtomicU32::new(0),
        most: AtomicU32::new(1),
        answers: AtomicU32::new(0),
        is_proven: AtomicBool::new(false),
        is_lost: AtomicBool::new(false),
        rests_since: AtomicU64::new(now_ms()),
        unanswered: AtomicU32::new(0),
        answered_at: AtomicU64::new(0),
        waiting_since: AtomicU64::new(0),
    };
    Ok((Arc::new(session), connection))
}

impl Session {
    /// Reserves one more stream. The first stream holds `opening`, so that others do not open a session meanwhile.
    pub(crate) fn seat(self: &Arc<Self>, opening: Option<Opening>) -> Seat {
        self.streams.fetch_add(1, Ordering::Relaxed);
        if self.unanswered.load(Ordering::Relaxed) == 0 {
            self.waiting_since.store(now_ms(), Ordering::Relaxed);
        }
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        Seat { session: Arc::clone(self), opening, is_bulk: false, is_answered: false }
    }

    fn answer_time(&self) -> Duration {
        Duration::from_micros(self.answers.load(Ordering::Relaxed).into())
    }

    /// How long the session may leave new streams without a response before it counts as stalled.
    pub(crate) fn stall_timeout(&self) -> Duration {
        (4 * self.answer_time()).clamp(MIN_STALL_TIMEOUT, FALLBACK_TIMEOUT)
    }

    fn is_stalled(&self) -> bool {
        let progress =
            || self.waiting_since.load(Ordering::Relaxed).max(self.answered_at.load(Ordering::Relaxed));
        self.unanswered.load(Ordering::Relaxed) > 0 && elapsed_since(progress()) >= self.stall_timeout()
    }

    /// Whether a new stream may send the application's first bytes before the stream's response arrives.
    pub(crate) fn allows_early_data(&self) -> bool {
        let window = (EARLY_DATA_WINDOW * self.answer_time()).max(MIN_EARLY_DATA_WINDOW);
        !self.told.pace.is_quick() || elapsed_since(self.answered_at.load(Ordering::Relaxed)) <= window
    }

    /// The peer's SPIFFE ID.
    pub(crate) fn peer(&self) -> Arc<str> {
        Arc::clone(&self.peer)
    }

    fn seen(&self) -> Seen {
        Seen {
            streams: self.streams.load(Ordering::Relaxed),
            most: self.most.load(Ordering::Relaxed),
            age: self.began.elapsed(),
            answers: self.answers.load(Ordering::Relaxed),
            is_proven: self.is_proven.load(Ordering::Relaxed),
            // On a slow link a bulk transfer is paced until it migrates, and a new session would cost a stream more round
            // trips.
            has_bulk: self.bulk.load(Ordering::Relaxed) > 0 && self.told.pace.is_quick(),
            is_stalled: self.is_stalled(),
        }
    }

    fn has_rested(&self, idle: Duration) -> bool {
        let rests = now_ms().saturating_sub(self.rests_since.load(Ordering::Relaxed));
        self.streams.load(Ordering::Relaxed) == 0 && Duration::from_millis(rests) >= idle
    }
}

fn elapsed_since(ms: u64) -> Duration {
    Duration::from_millis(now_ms().saturating_sub(ms))
}

/// Counts one stream in a session until dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    session: Arc<Session>,
    /// Held by the first stream until it is accepted.
    opening: Option<Opening>,
    is_bulk: bool,
    is_answered: bool,
}

impl Seat {
    /// The session that the permit belongs to.
    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Opens the stream. Data may follow at once, before the peer's response.
    ///
    /// # Errors
    /// Fails if the session has closed or accepts no more streams.
    pub(crate) fn open(self, holder: Holder) -> Result<Tunnel, h2::Error> {
        let asked = self.session.requests.clone().send_request(tunnel(), false);
        let asked = asked.inspect_err(|_| self.session.is_lost.store(true, Ordering::Relaxed))?;
        let told = Arc::clone(&self.session.told);
        Ok(Tunnel::asked(asked, self, told, holder))
    }

    /// The timeout for the stream's response. The first stream of a session is not refused while its application is busy.
    pub(crate) fn answer_timeout(&self) -> Duration {
        if self.session.is_proven.load(Ordering::Relaxed) { STREAM_TIMEOUT } else { CANDIDATE_TIMEOUT }
    }

    /// Records that the peer accepted the stream, with the response time and headers.
    pub(crate) fn answered(&mut self, took: Duration, answer: &HeaderMap) {
        let (session, took) = (&self.session, u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        let believed = session.answers.load(Ordering::Relaxed);
        session.answers.store(learn(believed, took), Ordering::Relaxed);
        let most = u32::try_from(session.requests.current_max_send_streams()).unwrap_or(u32::MAX);
        session.most.store(most, Ordering::Relaxed);
        session.answered_at.store(now_ms(), Ordering::Relaxed);
        session.is_proven.store(true, Ordering::Relaxed);
        if !std::mem::replace(&mut self.is_answered, true) {
            session.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        if let Some(opening) = self.opening.take() {
            opening.shelf.life.hear(answer);
        }
    }

    /// Marks the stream as a bulk transfer. On a fast link the session takes no new streams while it carries one.
    pub(crate) fn becomes_bulk(&mut self) {
        if !std::mem::replace(&mut self.is_bulk, true) {
            self.session.bulk.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Clears the bulk mark while the stream has no data in flight to delay others.
    pub(crate) fn rests(&mut self) {
        if std::mem::replace(&mut self.is_bulk, false) {
            self.session.bulk.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Stops the session from taking new streams. Returns whether it ever carried one.
    pub(crate) fn lose(&self) -> bool {
        self.session.is_lost.store(true, Ordering::Relaxed);
        self.session.is_proven.load(Ordering::Relaxed)
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if !self.is_answered {
            if self.session.is_stalled() {
                self.lose();
            }
            self.session.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        self.session.rests_since.store(now_ms(), Ordering::Relaxed);
        self.session.streams.fetch_sub(1, Ordering::Relaxed);
        if self.is_bulk {
            self.session.bulk.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The request for a tunnel to the application named by the session's SNI: an extended CONNECT (RFC 8441).
fn tunnel() -> Request<()> {
    let mut request = Request::new(());
    *request.method_mut() = Method::CONNECT;
    *request.uri_mut() = Uri::from_static("https://sealane/");
    *request.version_mut() = Version::HTTP_2;
    request.extensions_mut().insert(Protocol::from_static(TUNNEL));
    request
}

#[derive(Debug)]
struct Kept {
    whose: Whose,
    session: Arc<Session>,
}

/// The pool of sessions with one candidate.
#[derive(Debug, Default)]
pub(crate) struct Shelf {
    kept: Mutex<Vec<Kept>>,
    is_opening: AtomicBool,
    /// Notified when an attempt to open a session ends.
    opened: Notify,
    /// The peer last negotiated a dedicated connection, so streams do not wait for a session.
    is_single: AtomicBool,
    /// Until when the plain SNI is used instead of slots.
    plain_until: AtomicU64,
    /// How long sessions through a gateway accept new streams.
    pub(crate) life: Life,
    /// The use of each slot, by origin and slot number. Lock it after `entries`.
    slots: Mutex<SlotTable>,
    /// The health of the addresses, if the candidate is a DNS name.
    pub(crate) addresses: Arc<AddressHealth>,
}

type SlotTable = BTreeMap<(Option<IpAddr>, u16), Arc<SlotUsage>>;

#[derive(Debug, Default)]
struct SlotUsage {
    connections: AtomicU32,
    openings: AtomicU32,
    /// The time until which the slot is avoided; 0 if it is not avoided.
    avoided_until: AtomicU64,
}

/// Counts one connection against its slot until it is dropped.
#[derive(Debug)]
pub(crate) struct SlotLease {
    /// The leased slot.
    pub(crate) slot: Slot,
    usage: Arc<SlotUsage>,
}

impl SlotLease {
    /// Marks the slot as slow after a slow handshake: new connections prefer all other slots for a while.
    pub(crate) fn avoid(&self) {
        self.usage.avoided_until.store(now_ms() + SLOT_AVOIDANCE_MS, Ordering::Relaxed);
    }

    /// Stops avoiding the slot, after a handshake in it succeeded.
    pub(crate) fn restore(&self) {
        self.usage.avoided_until.store(0, Ordering::Relaxed);
    }
}

impl Drop for SlotLease {
    fn drop(&mut self) {
        self.usage.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The result of a pool checkout for a new connection.
#[derive(Debug)]
pub(crate) struct Checkout {
    /// A permit in a pooled session, or the guard for opening a new one.
    pub(crate) seat: Result<Seat, Opening>,
    /// The lease on the connection's slot, if sessions have slots.
    pub(crate) lease: Option<SlotLease>,
}

/// Whether a connection may use the pool's sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reuse {
    /// Use a ready session, or wait for one that is being opened.
    OrWait,
    /// Use only a ready session.
    IfReady,
    /// Open a new connection.
    Never,
}

/// Marks that a session is being opened, so that other streams need not open one.
#[derive(Debug)]
pub(crate) struct Opening {
    shelf: Arc<Shelf>,
    slot: Option<Arc<SlotUsage>>,
}

impl Drop for Opening {
    fn drop(&mut self) {
        if let Some(slot) = &self.slot {
            slot.openings.fetch_sub(1, Ordering::Relaxed);
        }
        self.shelf.is_opening.store(false, Ordering::Relaxed);
        self.shelf.opened.notify_waiters();
    }
}

impl Shelf {
    fn kept(&self) -> MutexGuard<'_, Vec<Kept>> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot_table(&self) -> MutexGuard<'_, SlotTable> {
        // Ignore lock poisoning: no update under this lock can be left half done.
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gets a permit in a session that is ready or about to be, or else the guard for opening one.
    pub(crate) async fn take(self: &Arc<Self>, whose: &Whose, rules: Rules) -> Checkout {
        if let Some(taken) = self.look(whose, rules, Reuse::OrWait) {
            return taken;
        }
        let waiting = async {
            loop {
                let opened = self.opened.notified();
                match self.look(whose, rules, Reuse::OrWait) {
                    Some(taken) => return taken,
                    None => opened.await,
                }
            }
        };
        // Boxed: most streams never wait.
        let taken = Box::pin(timeout(BESIDE, waiting)).await.ok();
        taken.or_else(|| self.look(whose, rules, Reuse::IfReady)).unwrap_or_else(|| self.open(None))
    }

    /// Bypasses the pooled sessions to open a new connection: in this slot, or else in the least loaded one.
    pub(crate) fn take_new(self: &Arc<Self>, whose: &Whose, rules: Rules, slot: Option<Slot>) -> Checkout {
        match slot.filter(|_| rules.endpoints.is_some()) {
            Some(slot) => self.open(Some(lease(&mut self.slot_table(), whose, slot))),
            None => self.look(whose, rules, Reuse::Never).unwrap_or_else(|| self.open(None)),
        }
    }

    fn open(self: &Arc<Self>, lease: Option<SlotLease>) -> Checkout {
        self.is_opening.store(true, Ordering::Relaxed);
        let slot = lease.as_ref().map(|lease| Arc::clone(&lease.usage));
        if let Some(slot) = &slot {
            slot.openings.fetch_add(1, Ordering::Relaxed);
        }
        Checkout { seat: Err(Opening { shelf: Arc::clone(self), slot }), lease }
    }

    /// Checks out without waiting; `None` while another stream opens a session that this one could use.
    fn look(self: &Arc<Self>, whose: &Whose, rules: Rules, reuse: Reuse) -> Option<Checkout> {
        let now = clock::now();
        let mut kept = self.kept();
        kept.retain(|kept| {
            !kept.session.is_lost.load(Ordering::Relaxed)
                && !is_over(kept.session.began.elapsed(), rules.life)
                && now <= kept.session.holds_until
        });
        let own = kept.iter().filter(|kept| reuse != Reuse::Never && kept.whose == *whose);
        let own: Vec<&Arc<Session>> = own.map(|kept| &kept.session).collect();
        let may_wait =
            reuse == Reuse::OrWait && !rules.life.is_zero() && !self.is_single.load(Ordering::Relaxed);
        let Some(endpoints) = rules.endpoints else {
            let seen: Vec<Seen> = own.iter().map(|session| session.seen()).collect();
            let is_opening = self.is_opening.load(Ordering::Relaxed);
            return match choose(&seen, rules.life, is_opening) {
                Choice::Take(at) => Some(Checkout { seat: Ok(own[at].seat(None)), lease: None }),
                Choice::Open if is_opening && may_wait => None,
                Choice::Open => Some(self.open(None)),
            };
        };
        let of = u16::try_from(endpoints).unwrap_or(Slot::MOST).min(Slot::MOST);
        let mut table = self.slot_table();
        let states = slot_states(&table, whose, of, &own, rules.life);
        let mut lease = |at: usize| Some(lease(&mut table, whose, Slot::new(u16::try_from(at).ok()?, of)?));
        match slots::choose(&states, usize::from(rand::random::<u16>()))? {
            SlotDecision::Reuse(at, session) => {
                Some(Checkout { seat: Ok(own[session.index].seat(None)), lease: lease(at) })
            }
            SlotDecision::Wait(_) if may_wait => None,
            SlotDecision::Open(at) | SlotDecision::Wait(at) => Some(self.open(lease(at))),
        }
    }

    /// Records whether the last handshake negotiated a session.
    pub(crate) fn carries(&self, carries: Carries) {
        self.is_single.store(carries == Carries::Single, Ordering::Relaxed);
    }

    /// Adds a session to the pool, if there is room.
    pub(crate) fn keep(&self, whose: Whose, session: &Arc<Session>) {
        let mut kept = self.kept();
        if has_room(&kept, &whose) {
            kept.push(Kept { whose, session: Arc::clone(session) });
        }
    }

    /// Whether the pool has room for another session with this key.
    pub(crate) fn has_room(&self, whose: &Whose) -> bool {
        has_room(&self.kept(), whose)
    }

    fn forget(&self, session: &Arc<Session>) {
        self.kept().retain(|kept| !Arc::ptr_eq(&kept.session, session));
    }

    /// Whether to use the plain SNI instead of a slot.
    pub(crate) fn is_plain(&self) -> bool {
        now_ms() < self.plain_until.load(Ordering::Relaxed)
    }

    /// Records that the gateway does not support slots.
    pub(crate) fn knows_no_slots(&self) {
        self.plain_until.store(now_ms() + PLAIN_MS, Ordering::Relaxed);
    }

    /// The pooled sessions, for the config dump.
    pub(crate) fn shown(&self) -> Vec<Shown> {
        let shown = |kept: &Kept| {
            let Seen { streams, age, answers, has_bulk, .. } = kept.session.seen();
            let slot = kept.session.reached.slot.map(|slot| slot.to_string());
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            Shown { streams, age_ms, slot, answers_us: answers, has_bulk }
        };
        self.kept().iter().map(shown).collect()
    }
}

fn lease(table: &mut SlotTable, whose: &Whose, slot: Slot) -> SlotLease {
    let key = (whose.origin, slot.number());
    if !table.contains_key(&key) && table.len() >= usize::from(Slot::MOST) {
        table.retain(|_, usage| Arc::strong_count(usage) > 1);
    }
    let usage = Arc::clone(table.entry(key).or_default());
    usage.connections.fetch_add(1, Ordering::Relaxed);
    SlotLease { slot, usage }
}

/// The state of each of a caller's `of` slots.
fn slot_states(
    table: &SlotTable,
    whose: &Whose,
    of: u16,
    sessions: &[&Arc<Session>],
    life: Duration,
) -> Vec<SlotState> {
    let (mut states, now) = (vec![SlotState::default(); of.into()], now_ms());
    for ((_, number), usage) in table.range((whose.origin, 0)..(whose.origin, of)) {
        let state = &mut states[usize::from(*number)];
        state.connections = usage.connections.load(Ordering::Relaxed);
        if now < usage.avoided_until.load(Ordering::Relaxed) {
            state.connections += SLOT_AVOIDANCE_PENALTY;
        }
        state.is_opening = usage.openings.load(Ordering::Relaxed) > 0;
    }
    for (index, session) in sessions.iter().enumerate() {
        let state = session.reached.slot.and_then(|slot| states.get_mut(usize::from(slot.number())));
        let seen = session.seen();
        if let Some(state) = state.filter(|_| seen.is_usable(life)) {
            let session =
                SlotSession { is_expiring: seen.is_expiring(life), latency_us: seen.answers, index };
            state.session = Some(state.session.map_or(session, |other| other.min(session)));
        }
    }
    states
}

fn has_room(kept: &[Kept], whose: &Whose) -> bool {
    kept.len() < OF_ALL && kept.iter().filter(|kept| kept.whose == *whose).count() < MOST
}

/// Drives a session until it ends. The pool evicts it after the idle timeout, or sooner during a drain. The drain waits for
/// the session's unsent data.
pub(crate) async fn drive(
    mut connection: Connection<Carrier<ClientStream>, Bytes>,
    session: Weak<Session>,
    shelf: Weak<Shelf>,
    metrics: Arc<Metrics>,
    drain: Drain,
    windows: Windows,
) {
    let active = metrics.sessions.session(Direction::Outbound);
    let mut rest = pin!(on_call(rests(&session, &shelf, &drain)));
    let mut is_kept = true;
    let told = session.upgrade().map(|session| Arc::clone(&session.told)).unwrap_or_default();
    let mut pace = pin!(on_call(told.pace.keep_with_keepalive(connection.ping_pong())));
    let mut due = pin!(on_call(windows.due()));
    let ended = loop {
        tokio::select! {
            ended = &mut connection => break ended,
            () = &mut rest, if is_kept => is_kept = false,
            () = &mut pace => break Ok(()),
            (windows, size) = &mut due => {
                let told = connection.set_initial_window_size(size);
                due.set(on_call(windows.tried(size, told).due()));
            }
        }
    };
    if let Some(session) = session.upgrade() {
        session.is_lost.store(true, Ordering::Relaxed);
        if let Some(shelf) = shelf.upgrade() {
            shelf.forget(&session);
        }
    }
    drop(active);
    if let Err(error) = ended {
        tracing::debug!(
            error = tls::why(&std::io::Error::other(error)),
            "an outbound session with another proxy failed"
        );
    }
}

/// Waits until a session is idle, and removes it from the pool.
async fn rests(session: &Weak<Session>, shelf: &Weak<Shelf>, drain: &Drain) {
    loop {
        let idle = tokio::select! {
            () = sleep(IDLE) => IDLE,
            () = async { drain.began().await; sleep(PARTING).await } => PARTING,
        };
        let (Some(session), Some(shelf)) = (session.upgrade(), shelf.upgrade()) else { return };
        if session.has_rested(idle) {
            return shelf.forget(&session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::tests::{Chain, nobody};
    use futures::FutureExt;

    #[tokio::test]
    async fn a_stream_waits_a_moment_for_the_session_that_another_one_opens() {
        let shown = Chain::to(nobody().await).await.client.context.identity.certified();
        let (whose, rules) =
            (Whose { origin: None, shown }, Rules { life: crate::session::LIFE, endpoints: None });
        let shelf = Arc::<Shelf>::default();
        tokio::time::pause();
        let first = shelf.take(&whose, rules).now_or_never().expect("nobody opens one");
        let mut second = pin!(shelf.take(&whose, rules));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        let _second = second.now_or_never().expect("it takes the place of the first");
        assert!(shelf.take(&whose, rules).await.seat.is_err(), "it does not wait for ever");

        let _third = shelf.take(&whose, rules).await;
        shelf.carries(Carries::Single);
        assert!(shelf.take(&whose, rules).now_or_never().is_some(), "there will be no session");
    }
}
