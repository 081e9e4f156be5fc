//! The sessions that a caller keeps with one place: one endpoint's proxy, or one gateway and what it leads to.
//!
//! Law: a session carries the streams of one origin under one certificate. A place that is no more takes its shelf along: its
//! sessions end with their last streams.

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

/// The most sessions that one caller keeps on a shelf. Streams beyond them have connections of their own.
pub(crate) const MOST: usize = if cfg!(test) { 6 } else { 64 };
/// The same of all callers, which are many only where a gateway calls for pods.
const OF_ALL: usize = 512;
/// How long a place is asked by its plain name that did not know slots, in milliseconds.
const PLAIN_MS: u64 = 60_000;

/// How long a stream waits for a session that another one opens. Streams that come at once would else make a handshake each, and
/// share nothing for as long as they last. A place that is further away takes longer, and then they do.
const BESIDE: Duration = Duration::from_millis(20);

/// How long a session is kept that has no stream while the proxy drains: its application may call again at once.
const PARTING: Duration = Duration::from_millis(100);

/// On a fast link, a stream sends early data only if the session answered another stream within this many answer times. Early data
/// that a frozen peer holds cannot be retried. Waiting for the answer instead costs at most a twentieth of the idle time.
const EARLY_DATA_WINDOW: u32 = 20;
/// The lower bound of that window, well above the resolution of the clock.
const MIN_EARLY_DATA_WINDOW: Duration = Duration::from_millis(10);

/// How long a slot is avoided after a slow handshake, in milliseconds. Released gateways keep a frozen endpoint in its slot.
const SLOT_AVOIDANCE_MS: u64 = 30_000;
/// The connections that an avoided slot counts as having in addition, so that every other slot comes first.
const SLOT_AVOIDANCE_PENALTY: u32 = 1 << 24;

/// For whom a session is: nobody else's streams go by it.
#[derive(Clone)]
pub(crate) struct Whose {
    /// The pod behind a gateway; nobody but the application beside it is behind a sidecar.
    pub(crate) origin: Option<IpAddr>,
    /// What is presented. Another certificate makes another session.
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

/// What is known of a session's far end.
#[derive(Debug, Clone)]
pub(crate) struct Reached {
    /// Where it was dialled.
    pub(crate) address: SocketAddr,
    /// The server name that was asked for.
    pub(crate) name: String,
    /// The slot in it.
    pub(crate) slot: Option<Slot>,
    /// Who answered.
    pub(crate) peer: Option<SpiffeId>,
}

/// A session of ours.
#[derive(Debug)]
pub(crate) struct Session {
    requests: SendRequest<Bytes>,
    /// Its far end.
    pub(crate) reached: Reached,
    peer: Arc<str>,
    /// Until when the certificate holds that the far end presented. After that it must prove itself anew.
    holds_until: Millis,
    told: Arc<Told>,
    began: Instant,
    streams: AtomicU32,
    /// Those of them that are bulk transfers.
    bulk: AtomicU32,
    /// How many its far end takes at a time, as of its last answer.
    most: AtomicU32,
    answers: AtomicU32,
    is_proven: AtomicBool,
    is_lost: AtomicBool,
    /// When its last stream ended, or it began.
    rests_since: AtomicU64,
    /// Its streams that wait for their answer.
    unanswered: AtomicU32,
    /// When it last answered a stream.
    answered_at: AtomicU64,
    /// Since when it has had unanswered streams.
    waiting_since: AtomicU64,
}

/// One session as people see it.
#[derive(Debug, serde::Serialize)]
pub(crate) struct Shown {
    streams: u32,
    age_ms: u64,
    slot: Option<String>,
    answers_us: u32,
    /// It takes no new streams for now.
    has_bulk: bool,
}

/// Speaks HTTP/2 on a connection whose handshake is done, and which was dialled at that time: a gateway that it leads through may
/// have been told to stop since.
///
/// # Errors
/// When that breaks at once.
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
    /// A place for one more stream; for the first one with the word that others need not open a session meanwhile.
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

    /// How long it may leave new streams unanswered before it counts as stalled.
    pub(crate) fn stall_timeout(&self) -> Duration {
        (4 * self.answer_time()).clamp(MIN_STALL_TIMEOUT, FALLBACK_TIMEOUT)
    }

    fn is_stalled(&self) -> bool {
        let progress =
            || self.waiting_since.load(Ordering::Relaxed).max(self.answered_at.load(Ordering::Relaxed));
        self.unanswered.load(Ordering::Relaxed) > 0 && elapsed_since(progress()) >= self.stall_timeout()
    }

    /// Whether a new stream may send the application's first bytes before it is answered.
    pub(crate) fn allows_early_data(&self) -> bool {
        let window = (EARLY_DATA_WINDOW * self.answer_time()).max(MIN_EARLY_DATA_WINDOW);
        !self.told.pace.is_quick() || elapsed_since(self.answered_at.load(Ordering::Relaxed)) <= window
    }

    /// Who is at its other end.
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
            // On a slow link it keeps a pace until it has left, and another session would cost a new stream more round trips.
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

/// One stream's place in a session, until it is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    session: Arc<Session>,
    /// Until the first stream was taken.
    opening: Option<Opening>,
    is_bulk: bool,
    is_answered: bool,
}

impl Seat {
    /// The session.
    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Opens the stream. Its bytes may follow at once: the far end need not have answered.
    ///
    /// # Errors
    /// When the session has ended, or takes no more.
    pub(crate) fn open(self, holder: Holder) -> Result<Tunnel, h2::Error> {
        let asked = self.session.requests.clone().send_request(tunnel(), false);
        let asked = asked.inspect_err(|_| self.session.is_lost.store(true, Ordering::Relaxed))?;
        let told = Arc::clone(&self.session.told);
        Ok(Tunnel::asked(asked, self, told, holder))
    }

    /// How long to wait for the stream's answer. The first stream of a session is not refused while its application is busy.
    pub(crate) fn answer_timeout(&self) -> Duration {
        if self.session.is_proven.load(Ordering::Relaxed) { STREAM_TIMEOUT } else { CANDIDATE_TIMEOUT }
    }

    /// The far end took the stream after so long, with this answer.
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

    /// Its stream is a bulk transfer: on a quick link, the session takes no new ones as long as it carries this one.
    pub(crate) fn becomes_bulk(&mut self) {
        if !std::mem::replace(&mut self.is_bulk, true) {
            self.session.bulk.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Nothing of its stream is on its way for now: others have nothing to wait for.
    pub(crate) fn rests(&mut self) {
        if std::mem::replace(&mut self.is_bulk, false) {
            self.session.bulk.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The session takes no other streams. Says whether it ever carried one.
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

/// Asks for a connection to the application that the session's server name means: an extended CONNECT (RFC 8441).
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

/// The sessions with one place.
#[derive(Debug, Default)]
pub(crate) struct Shelf {
    kept: Mutex<Vec<Kept>>,
    is_opening: AtomicBool,
    /// Told when that has ended.
    opened: Notify,
    /// The place chose a connection by itself the last time, so nobody waits for a session.
    is_single: AtomicBool,
    /// Until when the place is asked by its plain name.
    plain_until: AtomicU64,
    /// How long its sessions take new streams where a gateway is between.
    pub(crate) life: Life,
    /// The use of each slot, by origin and slot number. Lock it after `kept`.
    slots: Mutex<SlotTable>,
    /// The health of the addresses, if the place is a DNS name.
    pub(crate) addresses: Arc<AddressHealth>,
}

type SlotTable = BTreeMap<(Option<IpAddr>, u16), Arc<SlotUsage>>;

#[derive(Debug, Default)]
struct SlotUsage {
    connections: AtomicU32,
    openings: AtomicU32,
    /// 0 if it is not avoided.
    avoided_until: AtomicU64,
}

/// Counts one connection against its slot until it is dropped.
#[derive(Debug)]
pub(crate) struct SlotLease {
    /// The slot.
    pub(crate) slot: Slot,
    usage: Arc<SlotUsage>,
}

impl SlotLease {
    /// A handshake in this slot is slow: new connections prefer all other slots for a while.
    pub(crate) fn avoid(&self) {
        self.usage.avoided_until.store(now_ms() + SLOT_AVOIDANCE_MS, Ordering::Relaxed);
    }

    /// A handshake in this slot succeeded.
    pub(crate) fn restore(&self) {
        self.usage.avoided_until.store(0, Ordering::Relaxed);
    }
}

impl Drop for SlotLease {
    fn drop(&mut self) {
        self.usage.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What a new connection gets from the pool.
#[derive(Debug)]
pub(crate) struct Checkout {
    /// A place in a session, or the task of opening one.
    pub(crate) seat: Result<Seat, Opening>,
    /// Its slot, if sessions have slots.
    pub(crate) lease: Option<SlotLease>,
}

/// Whether a connection may use the pool's sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reuse {
    /// Also one that is being opened.
    OrWait,
    /// Only one that is ready.
    IfReady,
    /// It needs a new connection.
    Never,
}

/// Opening a session. While this lives, others need not.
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
        // Nothing is half-changed under this lock.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot_table(&self) -> MutexGuard<'_, SlotTable> {
        // No update under this lock can be left half done.
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A place in a session that is there or will be in a moment, or else the task of opening one.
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
        // Apart: most streams never need the room for it.
        let taken = Box::pin(timeout(BESIDE, waiting)).await.ok();
        taken.or_else(|| self.look(whose, rules, Reuse::IfReady)).unwrap_or_else(|| self.open(None))
    }

    /// The task of opening a new connection, whatever sessions there are: in this slot, or else in the least loaded one.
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

    /// Decides at once; `None` while another stream opens what may be the session for this one.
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

    /// Notes what a handshake with the place has led to.
    pub(crate) fn carries(&self, carries: Carries) {
        self.is_single.store(carries == Carries::Single, Ordering::Relaxed);
    }

    /// Keeps a session for others, where there is room.
    pub(crate) fn keep(&self, whose: Whose, session: &Arc<Session>) {
        let mut kept = self.kept();
        if has_room(&kept, &whose) {
            kept.push(Kept { whose, session: Arc::clone(session) });
        }
    }

    /// Whether one more session of a caller would be kept.
    pub(crate) fn has_room(&self, whose: &Whose) -> bool {
        has_room(&self.kept(), whose)
    }

    fn forget(&self, session: &Arc<Session>) {
        self.kept().retain(|kept| !Arc::ptr_eq(&kept.session, session));
    }

    /// Whether the place is to be asked by its plain name.
    pub(crate) fn is_plain(&self) -> bool {
        now_ms() < self.plain_until.load(Ordering::Relaxed)
    }

    /// The place does not know slots.
    pub(crate) fn knows_no_slots(&self) {
        self.plain_until.store(now_ms() + PLAIN_MS, Ordering::Relaxed);
    }

    /// What it keeps.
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

/// Moves the bytes of a session until it ends. The shelf lets it go when it was of no use for a while, and soon when the proxy
/// drains: that waits for what the session has yet to send.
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
            "a session with another proxy broke"
        );
    }
}

/// Waits until nobody needs a session any more, and takes it off the shelf.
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
