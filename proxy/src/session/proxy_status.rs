//! Why a stream did not reach an application, and whether its connection may go elsewhere.
//!
//! The called proxy says it by the header Proxy-Status (RFC 9209), in words of that standard. Each of these words means that no
//! byte of the client was written to an application. An answer that is not understood counts as begun.

use crate::balance::retry::{Broke, Taken};
use http::{HeaderMap, HeaderValue, StatusCode};
use std::fmt;
use std::io;

const PROXY_STATUS: &str = "proxy-status";

/// Why the called proxy does not lead a stream on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Its application does not answer.
    Application,
    /// The caller may not come in.
    Denied,
    /// What is asked for is not served there.
    Unknown,
    /// It has as many connections as it may have.
    Full,
    /// The request is of a kind that this proxy does not know.
    Request,
}

impl Refusal {
    const ALL: [Refusal; 5] =
        [Refusal::Application, Refusal::Denied, Refusal::Unknown, Refusal::Full, Refusal::Request];

    /// The status code and the header's value.
    fn words(self) -> (StatusCode, &'static str) {
        match self {
            Refusal::Application => {
                (StatusCode::SERVICE_UNAVAILABLE, "sealane; error=destination_unavailable")
            }
            Refusal::Denied => (StatusCode::FORBIDDEN, "sealane; error=http_request_denied"),
            Refusal::Unknown => (StatusCode::INTERNAL_SERVER_ERROR, "sealane; error=destination_not_found"),
            Refusal::Full => (StatusCode::SERVICE_UNAVAILABLE, "sealane; error=connection_limit_reached"),
            Refusal::Request => (StatusCode::BAD_REQUEST, "sealane; error=http_request_error"),
        }
    }

    /// The answer that says it.
    pub(crate) fn answer(self) -> http::Response<()> {
        let (status, said) = self.words();
        let mut answer = http::Response::new(());
        *answer.status_mut() = status;
        answer.headers_mut().insert(PROXY_STATUS, HeaderValue::from_static(said));
        answer
    }

    /// What an answer says; `None` when it says nothing that is known here.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let said = headers.get(PROXY_STATUS)?.to_str().ok()?;
        Refusal::ALL.into_iter().find(|refusal| refusal.words().1 == said)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Application => "its application does not answer",
            Refusal::Denied => "this caller may not come in",
            Refusal::Unknown => "it does not serve this, or no longer",
            Refusal::Full => "it has as many connections as it may have",
            Refusal::Request => "it does not know this kind of request",
        })
    }
}

/// How a stream ended that no application had taken, as far as this side knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Ending {
    /// The called proxy said why.
    #[error("the proxy at the other end refuses the connection: {why}")]
    Refused {
        /// Why.
        why: Refusal,
        /// Whether the session had carried others.
        was_proven: bool,
    },
    /// The session ended, and the called proxy had not looked at the stream.
    #[error("the session ended before the proxy at the other end took the connection")]
    Unbegun {
        /// Whether the session had carried others.
        was_proven: bool,
    },
    /// Nobody knows how far it came.
    #[error("the proxy at the other end did not answer")]
    Unanswered {
        /// Whether the session had carried others.
        was_proven: bool,
    },
}

impl Ending {
    /// How a relay's error says it.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref::<Ending>().copied()
    }

    /// Who is to blame. A session that had carried others may have ended just now, or lead to one endpoint of several that has
    /// failed since: a new one is led to another, or refused within its handshake. One that never carried any is as a handshake
    /// that failed.
    pub(crate) fn broke(self, taken: Taken) -> Broke {
        match self {
            Ending::Refused { was_proven: true, .. } | Ending::Unbegun { was_proven: true } => Broke::Session,
            Ending::Refused { .. } | Ending::Unbegun { .. } => Broke::Refused,
            Ending::Unanswered { was_proven: true } if taken == Taken::Nothing => Broke::Session,
            Ending::Unanswered { .. } => Broke::Peer,
        }
    }
}

impl From<Ending> for io::Error {
    fn from(ending: Ending) -> Self {
        io::Error::other(ending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::retry::{Then, judge};

    #[test]
    fn what_is_said_is_understood_and_nothing_else() {
        for refusal in Refusal::ALL {
            let answer = refusal.answer();
            assert!(!answer.status().is_success());
            assert_eq!(Refusal::read(answer.headers()), Some(refusal));
        }
        let read = |said: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(PROXY_STATUS, HeaderValue::from_static(said));
            Refusal::read(&headers)
        };
        assert_eq!(read("sealane; error=connection_terminated"), None);
        assert_eq!(read("other; error=destination_unavailable"), None);
        assert_eq!(Refusal::read(&HeaderMap::new()), None);
    }

    #[test]
    fn only_what_no_application_heard_is_said_again() {
        use Taken::{Kept, Lost, Nothing};
        use Then::{Again, Blamed, Elsewhere, Over};
        let refused = |was_proven| Ending::Refused { why: Refusal::Application, was_proven };
        for (ending, expected) in [
            (refused(true), [Again, Again, Over]),
            (refused(false), [Elsewhere, Elsewhere, Blamed]),
            (Ending::Unbegun { was_proven: true }, [Again, Again, Over]),
            (Ending::Unbegun { was_proven: false }, [Elsewhere, Elsewhere, Blamed]),
            (Ending::Unanswered { was_proven: true }, [Again, Over, Over]),
            (Ending::Unanswered { was_proven: false }, [Elsewhere, Over, Over]),
        ] {
            let judged = [Nothing, Kept, Lost].map(|taken| judge(ending.broke(taken), taken));
            assert_eq!(judged, expected, "{ending:?}");
        }
        assert_eq!(Ending::of(&refused(true).into()), Some(refused(true)));
        assert_eq!(Ending::of(&io::ErrorKind::BrokenPipe.into()), None);
    }
}
