//! The retry policy: decides whether a failed connection is retried and whether its endpoint is ejected. Ejecting an
//! endpoint that is not at fault would only reduce capacity.

use rustix::io::Errno;
use std::io;

/// Whether the error is local resource exhaustion: file descriptors, memory or local ports.
pub(crate) fn is_local_exhaustion(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM))
        || error.kind() == io::ErrorKind::AddrNotAvailable
}

/// Why a connection to a peer proxy failed after this proxy finished its side of the TLS handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureCause {
    /// The local application's side failed.
    Application,
    /// The peer rejected our certificate, which has expired.
    CertExpired,
    /// The peer rejected this proxy's certificate, although it is valid.
    CertRejected,
    /// A pooled session closed before the peer had accepted the stream.
    SessionClosed,
    /// Any other failure on the peer's side.
    Peer,
}

/// Whether the data already read from the application can be replayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplayState {
    /// No data has been read from the application, so a retry has nothing to replay.
    NothingRead,
    /// All data read from the application is still in the replay buffer, so a retry can resend it.
    Buffered,
    /// The application's data cannot be resent: it exceeded the replay buffer, or the peer has already responded.
    Unreplayable,
}

/// The next action after a connection failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryDecision {
    /// Eject the endpoint, and retry on another one.
    EjectAndRetry,
    /// Retry the same endpoint on another session, without ejecting it.
    RetrySameEndpoint,
    /// Eject the endpoint and fail the connection, because it is too late for a retry.
    EjectAndFail,
    /// Fail the connection, and eject no endpoint.
    Fail,
}

/// Decides on a retry. A peer that rejects this proxy's certificate has forwarded nothing, so buffered data can be replayed.
/// After any other peer failure, the data may already have reached the application.
pub(crate) fn decide_retry(cause: FailureCause, replay: ReplayState) -> RetryDecision {
    match (cause, replay) {
        (FailureCause::Application | FailureCause::CertExpired, _) => RetryDecision::Fail,
        (FailureCause::SessionClosed, ReplayState::NothingRead | ReplayState::Buffered) => {
            RetryDecision::RetrySameEndpoint
        }
        (FailureCause::SessionClosed, ReplayState::Unreplayable) => RetryDecision::Fail,
        (FailureCause::CertRejected | FailureCause::Peer, ReplayState::NothingRead)
        | (FailureCause::CertRejected, ReplayState::Buffered) => RetryDecision::EjectAndRetry,
        (FailureCause::CertRejected, ReplayState::Unreplayable) => RetryDecision::EjectAndFail,
        (FailureCause::Peer, ReplayState::Buffered | ReplayState::Unreplayable) => RetryDecision::Fail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_ejected_only_for_its_own_failures() {
        use ReplayState::{Buffered, NothingRead, Unreplayable};
        use RetryDecision::{EjectAndFail, EjectAndRetry, Fail, RetrySameEndpoint};
        for (cause, expected) in [
            (FailureCause::Application, [Fail, Fail, Fail]),
            (FailureCause::CertExpired, [Fail, Fail, Fail]),
            (FailureCause::CertRejected, [EjectAndRetry, EjectAndRetry, EjectAndFail]),
            (FailureCause::SessionClosed, [RetrySameEndpoint, RetrySameEndpoint, Fail]),
            (FailureCause::Peer, [EjectAndRetry, Fail, Fail]),
        ] {
            assert_eq!(
                [NothingRead, Buffered, Unreplayable].map(|replay| decide_retry(cause, replay)),
                expected,
                "{cause:?}"
            );
        }
    }

    #[test]
    fn local_exhaustion_is_not_an_endpoint_failure() {
        let ours = |errno: Errno| is_local_exhaustion(&io::Error::from(errno));
        assert!(
            [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM, Errno::ADDRNOTAVAIL].map(ours)
                == [true; 5]
        );
        assert!([Errno::CONNREFUSED, Errno::TIMEDOUT, Errno::HOSTUNREACH].map(ours) == [false; 3]);
        assert!(!is_local_exhaustion(&io::ErrorKind::TimedOut.into()));
    }
}
