//! Ends a client's connection with the proxy's own error.

use crate::error::ProxyError;
use crate::frame::{self, GOAWAY, SETTINGS};
use crate::read::{ClientProtocol, discard, read_protocol};
use h2::Reason;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

/// How long a refused connection stays open at most.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a closing connection waits for a client that neither reads nor sends.
pub(crate) const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the proxy discards a client's data after its last response.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(30);

/// Refuses a connection from which nothing was read, within one second. An HTTP/1 client gets the error as a response. An
/// HTTP/2 client gets a GOAWAY that names it, and says that no stream was processed.
///
/// Returns whether the client was answered. Then close the connection; otherwise reset it.
pub async fn refuse(client: &mut (impl AsyncRead + AsyncWrite + Unpin), error: ProxyError) -> bool {
    let deadline = Instant::now() + REFUSAL_TIMEOUT;
    let reply = match timeout_at(deadline, read_protocol(client)).await {
        Ok(Ok((ClientProtocol::Http1, bytes))) => error.to_http1(!bytes.starts_with(b"HEAD ")).into_bytes(),
        Ok(Ok((ClientProtocol::Http2, _))) => settings_and_goaway(&error.proxy_status()),
        _ => return false,
    };
    // The connection closes in any case, so errors and the timeout change nothing.
    let _ = timeout_at(deadline, reply_and_linger(client, &reply)).await;
    true
}

/// Sends the last bytes, and discards what the client still sends. A close with unread data would reset the connection, and
/// the client might lose the reply.
/// The time for this is limited, so a client that keeps uploading gets a reset. It avoids that with `Expect: 100-continue`.
pub(crate) async fn reply_and_linger(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    reply: &[u8],
) -> io::Result<()> {
    timeout(LINGER_IDLE_TIMEOUT, client.write_all(reply)).await??;
    timeout(LINGER_IDLE_TIMEOUT, client.shutdown()).await??;
    while timeout(LINGER_IDLE_TIMEOUT, discard(client)).await?? > 0 {}
    Ok(())
}

/// An empty SETTINGS frame, which must come first, and a GOAWAY frame whose last stream is 0.
fn settings_and_goaway(debug_data: &str) -> Vec<u8> {
    let goaway =
        [&[0; 4], &u32::from(Reason::ENHANCE_YOUR_CALM).to_be_bytes(), debug_data.as_bytes()].concat();
    [frame::encode(SETTINGS, 0, 0, &[]), frame::encode(GOAWAY, 0, 0, &goaway)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn closing_connection_waits_for_a_slow_upload_but_not_for_a_silent_client() {
        let (mut client, mut server) = tokio::io::duplex(64);
        let closing = tokio::spawn(async move { reply_and_linger(&mut server, b"refused").await });
        for _ in 0..4 {
            tokio::time::sleep(LINGER_IDLE_TIMEOUT / 2).await;
            client.write_all(b"body").await.unwrap();
        }
        assert_eq!(closing.await.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
