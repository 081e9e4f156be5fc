//! Decides whether a failed connection is retried and whether its endpoint is ejected. Ejecting an endpoint that is not at
//! fault would only reduce capacity.

use rustix::io::Errno;
use std::io;

/// Whether the error is local resource exhaustion: file descriptors, memory or local ports.
pub(crate) fn is_ours(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM))
        || error.kind() == io::ErrorKind::AddrNotAvailable
}

/// Why a connection to a peer failed after our side of the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Broke {
    /// The local application's side failed.
    Application,
    /// The peer rejected our certificate, which has expired.
    Expired,
    /// The peer rejected this proxy's certificate, although it is valid.
    Refused,
    /// A pooled session closed before the peer had accepted the stream.
    Session,
    /// Any other failure on the peer's side.
    Peer,
}

/// Whether the data already read from the application can be replayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    /// No data has been read.
    Nothing,
    /// All data read is still in the replay buffer.
    Kept,
    /// The data exceeded the replay buffer, or the peer has responded.
    Lost,
}

/// What to do after a connection failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    /// Eject the endpoint, and retry on another one.
    Elsewhere,
    /// Retry the same endpoint on another session, without ejecting it.
    Again,
    /// Eject the endpoint. It is too late to retry.
    Blamed,
    /// Fail the connection, and eject no endpoint.
    Over,
}

/// Decides on a retry. A peer that rejects our certificate has forwarded nothing, so the data can be replayed. After any
/// other peer failure that is unknown.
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
