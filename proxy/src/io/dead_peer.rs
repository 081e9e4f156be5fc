//! Dead peer detection for connections that have unacknowledged or unsent data.
//!
//! The kernel retransmits for about 15 minutes. `TCP_USER_TIMEOUT` would shorten that, but it also kills a live peer whose
//! receive window is closed because its application is not reading. Only a live peer acknowledges retransmissions and window
//! probes, so we poll `TCP_INFO` every two seconds while data moves or is queued. An idle connection costs nothing.
//!
//! The same check detects a reset on a socket that is not being read, because its direction has ended or is blocked.
#![allow(unsafe_code)]

use crate::io::linger::reset_on_drop;
use crate::io::poll_on_wake::{OnCall, on_call};
use crate::timeouts::APP_CONNECT_TIMEOUT;
use pin_project_lite::pin_project;
use socket2::SockRef;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Sleep;

/// Interval between two `TCP_INFO` checks.
const LOOK: Duration = Duration::from_secs(2);
/// How long retransmissions may go unacknowledged. Rerouting in a network takes less.
const GIVE_UP: Duration = Duration::from_secs(6);
/// Lost retransmissions before a peer counts as dead. One or two can be random loss.
const LOST: u32 = 3;
/// Time allowed for the ACK of the last retransmission.
const ROUND_TRIP: Duration = Duration::from_secs(1);

/// The kernel's `TCP_CLOSE` socket state.
const TCP_CLOSE: u8 = 7;

/// The relevant fields of a socket's `TCP_INFO`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Seen {
    /// Whether the connection is closed: gracefully, by a reset, or by a timeout.
    is_closed: bool,
    /// Whether the peer has acknowledged only our SYN. A full listen queue drops all later packets, so the peer may just be
    /// busy.
    is_unconfirmed: bool,
    /// Bytes that were not sent yet.
    unsent: u32,
    /// Whether sent data is unacknowledged.
    in_flight: bool,
    /// Consecutive retransmissions without progress.
    resent: u32,
    /// Consecutive unanswered zero-window probes.
    asked: u32,
    /// How often the interval between zero-window probes has doubled.
    doubled: u32,
    /// The retransmission timeout. It doubles with each retransmission, and is at its minimum without any.
    pause: Duration,
    /// Time since data was last sent.
    sent: Duration,
    /// Time since data or an ACK was last received.
    heard: Duration,
}

/// The liveness of a socket's peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Peer {
    /// No data is outstanding.
    Settled,
    /// Data is unsent or unacknowledged.
    Owes,
    /// The peer has stopped responding.
    Gone,
}

fn judge(seen: Seen) -> Peer {
    if seen.is_closed {
        return Peer::Settled;
    }
    let (lost, pause) = if seen.in_flight {
        // A peer with a closed receive window acknowledges each retransmission, but accepts no data.
        let unanswered = seen.heard > seen.sent && seen.sent >= ROUND_TRIP;
        (if unanswered { seen.resent } else { 0 }, seen.pause)
    } else if seen.unsent > 0 {
        // The ACK of the last probe may still be in flight.
        (seen.asked.saturating_sub(1), seen.pause.saturating_mul(2u32.saturating_pow(seen.doubled)))
    } else {
        return Peer::Settled;
    };
    // The sum of all intervals before the current one; each is half of the next.
    let tried_for = pause - pause / 2u32.saturating_pow(lost);
    let limit = if seen.is_unconfirmed { APP_CONNECT_TIMEOUT } else { GIVE_UP };
    if lost >= LOST && tried_for >= limit { Peer::Gone } else { Peer::Owes }
}

/// Reads `TCP_INFO`. If that fails, the default state leaves the socket to the kernel's own timeouts.
fn look(socket: BorrowedFd<'_>) -> Seen {
    let Some(info) = info(socket) else { return Seen::default() };
    let ms = |n: u32| Duration::from_millis(n.into());
    Seen {
        in_flight: info.tcpi_unacked > 0,
        is_closed: info.tcpi_state == TCP_CLOSE,
        // The SYN counts as one byte.
        is_unconfirmed: info.tcpi_bytes_acked == 1 && info.tcpi_bytes_received == 0,
        unsent: info.tcpi_notsent_bytes,
        resent: info.tcpi_retransmits.into(),
        asked: info.tcpi_probes.into(),
        doubled: info.tcpi_backoff.into(),
        pause: Duration::from_micros(info.tcpi_rto.into()),
        sent: ms(info.tcpi_last_data_sent),
        heard: ms(info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv)),
    }
}

/// The state of a socket's send queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendQueue {
    /// The peer has acknowledged everything.
    Empty,
    /// Data is unacknowledged. The value is the number of bytes not yet sent.
    Pending(u32),
    /// The connection is dead: queued data can no longer be delivered.
    Dead,
}

/// Asks the kernel for a socket's send queue.
pub(crate) fn send_queue(socket: BorrowedFd<'_>) -> SendQueue {
    let seen = look(socket);
    match judge(seen) {
        Peer::Settled if !seen.is_closed => SendQueue::Empty,
        Peer::Owes => SendQueue::Pending(seen.unsent),
        Peer::Settled | Peer::Gone => SendQueue::Dead,
    }
}

/// Why a socket is dead.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The peer has stopped responding.
    Gone,
    /// The kernel closed the socket with this error, which no later read or write reports. Data already received can still
    /// be read.
    Closed(io::Error),
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Gone => gone(),
            Fault::Closed(error) => error,
        }
    }
}

/// Returns the liveness of a socket's peer, or the fault of a dead socket.
fn check(socket: BorrowedFd<'_>) -> Result<Peer, Fault> {
    let seen = look(socket);
    // Take the error only from a closed socket: an open one also reports ICMP errors that TCP survives.
    if seen.is_closed
        && let Ok(Some(error)) = SockRef::from(&socket).take_error()
    {
        return Err(Fault::Closed(error));
    }
    let peer = judge(seen);
    if peer == Peer::Gone {
        // Otherwise the kernel would keep retransmitting.
        reset_on_drop(&socket);
        return Err(Fault::Gone);
    }
    Ok(peer)
}

fn info(socket: BorrowedFd<'_>) -> Option<libc::tcp_info> {
    let mut info = std::mem::MaybeUninit::<libc::tcp_info>::zeroed();
    let mut size = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: the descriptor is open for as long as it is borrowed; the kernel writes at most `size` bytes, which is the whole of
    // `info`, and keeps no pointer.
    let done = unsafe {
        let into = info.as_mut_ptr().cast();
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, into, &mut size)
    };
    // SAFETY: `tcp_info` consists of integers, so zeros are valid, and so is whatever the kernel wrote over them.
    (done == 0).then(|| unsafe { info.assume_init() })
}

pin_project! {
    /// Detects dead peers and resets on the two sockets of a connection.
    pub(crate) struct Watch {
        #[pin]
        next: OnCall<Sleep>,
        looking: bool,
        // Whether a socket was not being read at some time since the last check.
        is_unread: bool,
        moved: (u64, u64),
    }
}

impl Watch {
    /// Creates an inactive detector. Checks start with the first transferred byte.
    pub(crate) fn new() -> Self {
        Watch { next: on_call(tokio::time::sleep(LOOK)), looking: false, is_unread: false, moved: (0, 0) }
    }

    /// Keeps the checks running while a socket is not being read, since nothing else would detect its reset. Call it before
    /// each `poll_fault` during that time.
    pub(crate) fn keep_looking(self: Pin<&mut Self>) {
        *self.project().is_unread = true;
    }

    /// Returns the index and fault of a dead socket. Poll it after every operation that may transfer bytes; `moved` is the
    /// total so far in each direction.
    pub(crate) fn poll_fault(
        self: Pin<&mut Self>,
        moved: (u64, u64),
        sockets: [Option<BorrowedFd<'_>>; 2],
        cx: &mut Context<'_>,
    ) -> Poll<(usize, Fault)> {
        let mut this = self.project();
        if !*this.looking {
            if moved == *this.moved && !*this.is_unread {
                return Poll::Pending;
            }
            *this.looking = true;
            this.next.as_mut().again(LOOK);
        }
        loop {
            ready!(this.next.as_mut().poll(cx));
            let mut rests = !std::mem::take(this.is_unread) && moved == *this.moved;
            for (at, socket) in sockets.into_iter().enumerate() {
                match socket.map_or(Ok(Peer::Settled), check) {
                    Ok(peer) => rests &= peer == Peer::Settled,
                    Err(fault) => return Poll::Ready((at, fault)),
                }
            }
            *this.moved = moved;
            if rests {
                *this.looking = false;
                return Poll::Pending;
            }
            this.next.as_mut().again(LOOK);
        }
    }
}

/// The error for a dead peer.
pub(crate) fn gone() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the peer stopped acknowledging data")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    #[test]
    fn a_peer_that_has_acknowledged_only_the_syn_may_have_a_full_listen_queue() {
        let after = |seconds, is_unconfirmed| {
            let (pause, heard) = (Duration::from_secs(seconds), Duration::from_secs(seconds));
            let sent = ROUND_TRIP;
            judge(Seen { is_unconfirmed, in_flight: true, resent: 6, pause, sent, heard, ..Seen::default() })
        };
        assert_eq!(
            [after(13, false), after(13, true), after(52, true)],
            [Peer::Gone, Peer::Owes, Peer::Gone]
        );
    }

    #[test]
    fn only_a_peer_that_answers_no_try_is_gone() {
        let (s, ms) = (Duration::from_secs, Duration::from_millis);
        // Retransmitted after 0.2, 0.6, 1.4, 3 and 6.2 seconds, the last time 1.5 s ago.
        let dead = Seen {
            in_flight: true,
            resent: 5,
            pause: ms(6_400),
            sent: ms(1_500),
            heard: s(8),
            ..Seen::default()
        };
        // The receive window has been closed for a while, and was probed at growing intervals.
        let full =
            Seen { unsent: 1, pause: ms(200), doubled: 7, sent: s(60), heard: s(9), ..Seen::default() };
        for (name, seen, expected) in [
            ("dead", dead, Peer::Gone),
            ("dead, after an hour at rest", Seen { heard: s(3_600), ..dead }, Peer::Gone),
            ("dead and far away", Seen { resent: 3, pause: s(8), ..dead }, Peer::Gone),
            ("has no room, and says so", Seen { heard: ms(1_450), ..dead }, Peer::Owes),
            (
                "the same for long",
                Seen { resent: 9, pause: s(100), sent: s(50), heard: s(49), ..dead },
                Peer::Owes,
            ),
            ("may be about to answer", Seen { sent: ms(300), ..dead }, Peer::Owes),
            ("missed a few", Seen { resent: 4, pause: ms(3_200), ..dead }, Peer::Owes),
            ("far away, and missed one", Seen { resent: 1, pause: s(20), ..dead }, Peer::Owes),
            ("full, and answers", full, Peer::Owes),
            ("full, and asked just now", Seen { asked: 1, ..full }, Peer::Owes),
            ("full, and dead", Seen { asked: 4, ..full }, Peer::Gone),
            ("has all", Seen { in_flight: false, ..dead }, Peer::Settled),
            ("unknown", Seen::default(), Peer::Settled),
        ] {
            assert_eq!(judge(seen), expected, "{name}");
        }
    }

    #[tokio::test]
    async fn the_kernel_tells_of_a_peer_that_reads_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        assert_eq!(judge(look(client.as_fd())), Peer::Settled);
        let message = vec![7u8; 64 * 1024];
        let full = async { while client.write_all(&message).await.is_ok() {} };
        assert!(
            tokio::time::timeout(Duration::from_secs(1), full).await.is_err(),
            "it takes no end of bytes"
        );
        assert_eq!(judge(look(client.as_fd())), Peer::Owes, "{:?}", look(client.as_fd()));
        drop(server);
    }
}
