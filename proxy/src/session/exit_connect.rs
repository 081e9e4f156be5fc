//! The HTTP/1.1 CONNECT exchange with which a caller names the outside host to an exit, inside their mTLS connection or stream.
//!
//! Invariant: none of the client's bytes is sent before the response, so every failure can be retried at another exit.

#[cfg(any(test, fuzzing))]
pub(crate) mod check;

use crate::telemetry::connection_stats::ConnectFailure;
use crate::timeouts::HANDSHAKE_TIMEOUT;
use http::StatusCode;
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_core::text::{escape_control, one_line, truncate_with_ellipsis};
use sealane_route::egress::HostName;
use std::io;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// How a request begins.
pub(crate) const CONNECT_PREFIX: &str = "CONNECT ";
const MAX_HEAD_BYTES: u64 = 4096;
const MAX_REASON_BYTES: usize = 1024;

/// The outside host that a caller wants to reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExitTarget {
    pub(crate) host: HostName,
    /// The port that the client dialled.
    pub(crate) port: u16,
}

/// An exit's response. 503 asks the caller to eject the exit; any other failure concerns only this target.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ExitResponse {
    pub(crate) status: StatusCode,
    pub(crate) reason: String,
}

impl ExitTarget {
    /// Asks an exit to connect to this target.
    pub(crate) async fn request(
        &self,
        exit: &mut (impl AsyncBufRead + AsyncWrite + Unpin),
    ) -> io::Result<ExitResponse> {
        let ExitTarget { host, port } = self;
        write_head(exit, format!("{CONNECT_PREFIX}{host}:{port} HTTP/1.1\r\nHost: {host}:{port}")).await?;
        read_head(exit, |line| {
            let (status, reason) = line.strip_prefix("HTTP/1.1 ")?.split_once(' ')?;
            Some(ExitResponse { status: status.parse().ok()?, reason: escape_control(reason.to_owned()) })
        })
        .await
    }

    /// Reads a caller's request.
    pub(crate) async fn read(caller: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Self> {
        read_head(caller, |line| {
            let (host, port) = line.strip_prefix(CONNECT_PREFIX)?.split_once(' ')?.0.split_once(':')?;
            Some(ExitTarget { host: HostName::parse(host)?, port: port.parse().ok()? })
        })
        .await
    }
}

impl ExitResponse {
    /// A refusal as both sides report it.
    pub(crate) fn to_failure(&self) -> ConnectFailure {
        let reason = match self.status {
            StatusCode::FORBIDDEN => CallFailureReason::PeerRefused,
            _ => CallFailureReason::Broken,
        };
        ConnectFailure::new(reason, &self.reason)
    }

    pub(crate) async fn write(self, caller: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let reason = truncate_with_ellipsis(one_line(self.reason), MAX_REASON_BYTES);
        let line = format!("HTTP/1.1 {} {reason}", self.status.as_str());
        timeout(HANDSHAKE_TIMEOUT, write_head(caller, line)).await?
    }
}

async fn write_head(stream: &mut (impl AsyncWrite + Unpin), lines: String) -> io::Result<()> {
    stream.write_all((lines + "\r\n\r\n").as_bytes()).await?;
    stream.flush().await
}

/// Reads a head and parses its first line. It consumes nothing after the head, because the host may speak first.
async fn read_head<T>(
    stream: &mut (impl AsyncBufRead + Unpin),
    parse: fn(&str) -> Option<T>,
) -> io::Result<T> {
    let invalid =
        || io::Error::new(io::ErrorKind::InvalidData, "the CONNECT exchange is incomplete or invalid");
    let (mut head, mut limited) = (String::new(), stream.take(MAX_HEAD_BYTES));
    while !head.ends_with("\r\n\r\n") {
        if limited.read_line(&mut head).await? == 0 {
            return Err(invalid());
        }
    }
    head.lines().next().and_then(parse).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn valid_and_corrupted_heads_keep_the_invariants(
            line in "CONNECT [a-cA-C1.]{1,6}:[0-9]{1,5} HTTP/1\\.1|HTTP/1\\.1 [0-9]{3} [a é\\x1b\r]{0,8}",
            rest in "(\r\nHost: a|\r\nX: x{4040,4100}|\n)?\r\n\r\n[a\r\n]{0,6}",
            corruption in any::<Option<(prop::sample::Index, u8)>>(),
        ) {
            let mut bytes = [line, rest].concat().into_bytes();
            if let Some((index, byte)) = corruption {
                *index.get_mut(&mut bytes) = byte;
            }
            check::check(&bytes);
        }
    }

    #[tokio::test]
    async fn a_request_is_bounded_names_a_host_and_leaves_later_bytes() {
        let mut bytes = &b"CONNECT A.test:443 HTTP/1.1\r\nHost: b.test\r\n\r\nlater"[..];
        let expected = ExitTarget { host: HostName::parse("a.test").unwrap(), port: 443 };
        assert_eq!((ExitTarget::read(&mut bytes).await.unwrap(), bytes), (expected, &b"later"[..]));
        let long = format!("a.test:1 {}\r\n\r\n", "x".repeat(5000));
        for rest in
            ["192.0.2.1:1 HTTP/1.1\r\n\r\n", "a.test HTTP/1.1\r\n\r\n", "a.test:1 HTTP/1.1\r\n", &long]
        {
            assert!(ExitTarget::read(&mut format!("CONNECT {rest}").as_bytes()).await.is_err(), "{rest}");
        }
    }
}
