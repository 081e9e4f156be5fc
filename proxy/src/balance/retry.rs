//! Whose fault it is that a connection did not come about, or broke: a place that is to blame is left alone for a while, and one
//! that is not would only be missing.

use rustix::io::Errno;
use std::io;

/// Whether this side lacked what a connection takes wherever it goes: a descriptor, memory or a local port.
pub(crate) fn is_ours(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM))
        || error.kind() == io::ErrorKind::AddrNotAvailable
}

/// How a connection to a peer broke after our side of the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Broke {
    /// Our application's side of it.
    Application,
    /// The peer refused our certificate, whose time is over.
    Expired,
    /// The peer refused our certificate, which is valid.
    Refused,
    /// A kept session ended, and nobody at its other end had taken the connection.
    Session,
    /// Anything else of the peer's side.
    Peer,
}

/// What had been taken from our application by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    /// Nothing.
    Nothing,
    /// So little that it is still there to be said again.
    Kept,
    /// More, or it was answered.
    Lost,
}

/// What follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    /// The place is to blame, and another may serve.
    Elsewhere,
    /// The same place may serve by another session: it is not to blame.
    Again,
    /// The place is to blame, but it is too late for another.
    Blamed,
    /// It is over, and no place is to blame.
    Over,
}

/// Judges a connection that broke. Whoever refuses our certificate has passed nothing on, so what was said may be said again;
/// of any other break nobody knows that.
pub(crate) fn judge(broke: Broke, taken: Taken) -> Then {
    match (broke, taken) {
        (Broke::Application | Broke::Expired, _) => Then::Over,
        (Broke::Session, Taken::Nothing | Taken::Kept) => Then::Again,
        (Broke::Session, Taken::Lost) => Then::Over,
        (Broke::Refused | Broke::Peer, Taken::Nothing) | (Broke::Refused, Taken::Kept) => Then::Elsewhere,
        (Broke::Refused, Taken::Lost) => Then::Blamed,
        (Broke::Peer, Taken::Kept | Taken::Lost) => Then::Over,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_blamed_for_what_it_did_alone() {
        use Taken::{Kept, Lost, Nothing};
        use Then::{Again, Blamed, Elsewhere, Over};
        for (broke, expected) in [
            (Broke::Application, [Over, Over, Over]),
            (Broke::Expired, [Over, Over, Over]),
            (Broke::Refused, [Elsewhere, Elsewhere, Blamed]),
            (Broke::Session, [Again, Again, Over]),
            (Broke::Peer, [Elsewhere, Over, Over]),
        ] {
            assert_eq!([Nothing, Kept, Lost].map(|taken| judge(broke, taken)), expected, "{broke:?}");
        }
    }

    #[test]
    fn what_this_side_lacks_is_no_places_fault() {
        let ours = |errno: Errno| is_ours(&io::Error::from(errno));
        assert!(
            [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM, Errno::ADDRNOTAVAIL].map(ours)
                == [true; 5]
        );
        assert!([Errno::CONNREFUSED, Errno::TIMEDOUT, Errno::HOSTUNREACH].map(ours) == [false; 3]);
        assert!(!is_ours(&io::ErrorKind::TimedOut.into()));
    }
}
