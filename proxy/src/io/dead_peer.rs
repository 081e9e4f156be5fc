//! Whether the other end of a connection is gone while something is on its way to it.
//!
//! The kernel tries for some 15 minutes. A bound for that (`TCP_USER_TIMEOUT`) ends a peer as well that lives and has no room,
//! because its application reads nothing for a while. The two differ in whether the peer answers the tries, so we look for the
//! answers: every two seconds, for as long as something moves or waits. A connection at rest costs nothing.
//!
//! The same look finds a socket that was reset while nobody reads it: its direction has ended, or is blocked.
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

/// The time between two looks.
const LOOK: Duration = Duration::from_secs(2);
/// How long tries may go unanswered. A network that finds a new way takes less.
const GIVE_UP: Duration = Duration::from_secs(6);
/// So many tries must have been lost: one or two may be by chance.
const LOST: u32 = 3;
/// An answer to the last try may take this long.
const ROUND_TRIP: Duration = Duration::from_secs(1);

/// `TCP_CLOSE` among the kernel's states of a socket.
const TCP_CLOSE: u8 = 7;

/// What the kernel knows of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Seen {
    /// Whether the connection is over: in order, by a reset, or by a timeout.
    is_closed: bool,
    /// Whether the peer has acknowledged only our SYN. A full listen queue drops all that follows, so it may just be busy.
    is_unconfirmed: bool,
    /// Bytes that were not sent yet.
    unsent: u32,
    /// Whether something is on its way to it.
    in_flight: bool,
    /// How often in a row what is on its way was sent again and brought nothing on.
    resent: u32,
    /// How often in a row it was asked for room and did not answer.
    asked: u32,
    /// How often the pause between two such questions was doubled.
    doubled: u32,
    /// The pause before something is sent again, each time twice as long; when nothing is, the shortest one.
    pause: Duration,
    /// When something was sent last, how long ago.
    sent: Duration,
    /// When it was heard of last, how long ago.
    heard: Duration,
}

/// How a peer stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Peer {
    /// It has everything.
    Settled,
    /// It has yet to take something.
    Owes,
    /// Nobody is there any more.
    Gone,
}

fn judge(seen: Seen) -> Peer {
    if seen.is_closed {
        return Peer::Settled;
    }
    let (lost, pause) = if seen.in_flight {
        // A peer without room answers each try, and takes nothing.
        let unanswered = seen.heard > seen.sent && seen.sent >= ROUND_TRIP;
        (if unanswered { seen.resent } else { 0 }, seen.pause)
    } else if seen.unsent > 0 {
        // The last question may be about to be answered.
        (seen.asked.saturating_sub(1), seen.pause.saturating_mul(2u32.saturating_pow(seen.doubled)))
    } else {
        return Peer::Settled;
    };
    // All pauses but the one that lasts, when each was half of the next.
    let tried_for = pause - pause / 2u32.saturating_pow(lost);
    let limit = if seen.is_unconfirmed { APP_CONNECT_TIMEOUT } else { GIVE_UP };
    if lost >= LOST && tried_for >= limit { Peer::Gone } else { Peer::Owes }
}

/// Asks the kernel; a socket of which it tells nothing is left to it.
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

/// What a socket has yet to deliver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendQueue {
    /// The peer has acknowledged everything.
    Empty,
    /// Something is unacknowledged, and so many bytes of it are not even sent.
    Pending(u32),
    /// Nothing can be delivered any more.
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

/// What is wrong with a socket.
#[derive(Debug)]
pub(crate) enum Fault {
    /// Its peer no longer answers.
    Gone,
    /// The kernel closed it with this error, which no later read or write reports. What it had received can still be read.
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

/// How the peer of a socket stands, unless the socket is dead.
fn check(socket: BorrowedFd<'_>) -> Result<Peer, Fault> {
    let seen = look(socket);
    // Only of a closed socket: an open one also reports ICMP errors that TCP survives.
    if seen.is_closed
        && let Ok(Some(error)) = SockRef::from(&socket).take_error()
    {
        return Err(Fault::Closed(error));
    }
    let peer = judge(seen);
    if peer == Peer::Gone {
        // Else the kernel would go on trying.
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
    // SAFETY: it is made of integers, for which zeros are a value, and so is whatever the kernel wrote over them.
    (done == 0).then(|| unsafe { info.assume_init() })
}

pin_project! {
    /// Looks after the two sockets of a connection.
    pub(crate) struct Watch {
        #[pin]
        next: OnCall<Sleep>,
        looking: bool,
        // Whether a socket was unread at some time since the last look.
        is_unread: bool,
        moved: (u64, u64),
    }
}

impl Watch {
    /// Begins with the first byte that moves.
    pub(crate) fn new() -> Self {
        Watch { next: on_call(tokio::time::sleep(LOOK)), looking: false, is_unread: false, moved: (0, 0) }
    }

    /// Keeps the watch from resting, because a socket is not being read: nothing else would find its reset. To be called before
    /// each [`Watch::poll_fault`] for as long as that lasts.
    pub(crate) fn keep_looking(self: Pin<&mut Self>) {
        *self.project().is_unread = true;
    }

    /// Ready when one of the sockets is dead, with its index. To be polled after everything that may
    /// move bytes, with how many were moved each way so far.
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

/// What is said of a peer that is gone.
pub(crate) fn gone() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "it no longer answers, and something was on its way to it")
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
        // Sent again after 0.2, 0.6, 1.4, 3 and 6.2 seconds, the last time 1.5 s ago.
        let dead = Seen {
            in_flight: true,
            resent: 5,
            pause: ms(6_400),
            sent: ms(1_500),
            heard: s(8),
            ..Seen::default()
        };
        // Has had no room for a while, and was asked for it at growing intervals.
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
