//! The sessions that a caller keeps with one place: one endpoint's proxy, or one gateway and what it leads to.
//!
//! Law: a session carries the streams of one origin under one certificate. A place that is no more takes its shelf along: its
//! sessions end with their last streams.

use super::carrier::{Carrier, Told};
use super::choice::{Choice, Rules, Seen, choose, is_over, learn};
use super::frames::Frames;
use super::held::Holder;
use super::life::Life;
use super::tunnel::Tunnel;
use super::windows::Windows;
use super::{IDLE, TUNNEL};
use crate::balance::now_ms;
use crate::drain::Drain;
use crate::on_call::on_call;
use crate::telemetry::{Direction, Metrics};
use crate::tls::server::Carries;
use crate::tls::{self, ClientStream};
use bytes::Bytes;
use h2::client::{Connection, SendRequest};
use h2::ext::Protocol;
use http::{HeaderMap, Method, Request, Uri, Version};
use rustls::sign::CertifiedKey;
use sealane_core::identity::SpiffeId;
use sealane_core::sni::Slot;
use sealane_core::time::Millis;
use sealane_trust::clock;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The most sessions that one caller keeps on a shelf. Streams beyond them have connections of their own.
pub(crate) const MOST: usize = if cfg!(test) { 4 } else { 64 };
/// The same of all callers, which are many only where a gateway calls for pods.
const OF_ALL: usize = 512;
/// How long a place is asked by its plain name that did not know slots, in milliseconds.
const PLAIN_MS: u64 = 60_000;

/// How long a stream waits for a session that another one opens. Streams that come at once would else make a handshake each, and
/// share nothing for as long as they last. A place that is further away takes longer, and then they do.
const BESIDE: Duration = Duration::from_millis(20);

/// How long a session is kept that has no stream while the proxy drains: its application may call again at once.
const PARTING: Duration = Duration::from_millis(100);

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
    };
    Ok((Arc::new(session), connection))
}

impl Session {
    /// A place for one more stream; for the first one with the word that others need not open a session meanwhile.
    pub(crate) fn seat(self: &Arc<Self>, opening: Option<Opening>) -> Seat {
        self.streams.fetch_add(1, Ordering::Relaxed);
        Seat { session: Arc::clone(self), opening, is_bulk: false }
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
        }
    }

    fn has_rested(&self, idle: Duration) -> bool {
        let rests = now_ms().saturating_sub(self.rests_since.load(Ordering::Relaxed));
        self.streams.load(Ordering::Relaxed) == 0 && Duration::from_millis(rests) >= idle
    }
}

/// One stream's place in a session, until it is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    session: Arc<Session>,
    /// Until the first stream was taken.
    opening: Option<Opening>,
    is_bulk: bool,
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

    /// The far end took the stream after so long, with this answer.
    pub(crate) fn answered(&mut self, took: Duration, answer: &HeaderMap) {
        let (session, took) = (&self.session, u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        let believed = session.answers.load(Ordering::Relaxed);
        session.answers.store(learn(believed, took), Ordering::Relaxed);
        let most = u32::try_from(session.requests.current_max_send_streams()).unwrap_or(u32::MAX);
        session.most.store(most, Ordering::Relaxed);
        session.is_proven.store(true, Ordering::Relaxed);
        if let Some(opening) = self.opening.take() {
            opening.0.life.hear(answer);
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
}

/// Opening a session. While this lives, others need not.
#[derive(Debug)]
pub(crate) struct Opening(Arc<Shelf>);

impl Drop for Opening {
    fn drop(&mut self) {
        self.0.is_opening.store(false, Ordering::Relaxed);
        self.0.opened.notify_waiters();
    }
}

impl Shelf {
    fn kept(&self) -> MutexGuard<'_, Vec<Kept>> {
        // Nothing is half-changed under this lock.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A place in a session that is there, or will be in a moment.
    ///
    /// # Errors
    /// When the stream has to open one.
    pub(crate) async fn take(self: &Arc<Self>, whose: &Whose, rules: Rules) -> Result<Seat, Opening> {
        if let Some(taken) = self.look(whose, rules) {
            return taken;
        }
        let waiting = async {
            loop {
                let opened = self.opened.notified();
                match self.look(whose, rules) {
                    Some(taken) => return taken,
                    None => opened.await,
                }
            }
        };
        // Apart: most streams never need the room for it.
        Box::pin(timeout(BESIDE, waiting)).await.unwrap_or_else(|_| Err(Opening(Arc::clone(self))))
    }

    /// The same at once; `None` while another stream opens what may be the session for this one.
    fn look(self: &Arc<Self>, whose: &Whose, rules: Rules) -> Option<Result<Seat, Opening>> {
        let now = clock::now();
        let mut kept = self.kept();
        kept.retain(|kept| {
            !kept.session.is_lost.load(Ordering::Relaxed)
                && !is_over(kept.session.began.elapsed(), rules.life)
                && now <= kept.session.holds_until
        });
        let own: Vec<&Kept> = kept.iter().filter(|kept| kept.whose == *whose).collect();
        let seen: Vec<Seen> = own.iter().map(|kept| kept.session.seen()).collect();
        let is_opening = self.is_opening.load(Ordering::Relaxed);
        let would_share = !rules.life.is_zero() && !self.is_single.load(Ordering::Relaxed);
        match choose(&seen, rules, is_opening) {
            Choice::Take(at) => Some(Ok(own[at].session.seat(None))),
            Choice::Open if is_opening && would_share => None,
            Choice::Open => {
                self.is_opening.store(true, Ordering::Relaxed);
                Some(Err(Opening(Arc::clone(self))))
            }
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

    /// The slots that a caller's sessions have.
    pub(crate) fn slots(&self, whose: &Whose) -> Vec<Slot> {
        let kept = self.kept();
        let own = kept.iter().filter(|kept| kept.whose == *whose);
        own.filter_map(|kept| kept.session.reached.slot).collect()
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
        let (whose, rules) = (Whose { origin: None, shown }, Rules { life: crate::session::LIFE, wanted: 1 });
        let shelf = Arc::<Shelf>::default();
        tokio::time::pause();
        let first = shelf.take(&whose, rules).now_or_never().expect("nobody opens one");
        let mut second = pin!(shelf.take(&whose, rules));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        let _second = second.now_or_never().expect("it takes the place of the first");
        assert!(shelf.take(&whose, rules).await.is_err(), "it does not wait for ever");

        let _third = shelf.take(&whose, rules).await;
        shelf.carries(Carries::Single);
        assert!(shelf.take(&whose, rules).now_or_never().is_some(), "there will be no session");
    }
}
