//! Ends a client's connection with the proxy's own error.

use crate::error::ProxyError;
use crate::frame::{self, GOAWAY, SETTINGS};
use crate::read::{ClientProtocol, discard_to_end, read_protocol};
use h2::Reason;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};

/// How long a refused connection stays open at most.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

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
pub(crate) async fn reply_and_linger(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    reply: &[u8],
) -> io::Result<()> {
    client.write_all(reply).await?;
    client.shutdown().await?;
    discard_to_end(client).await
}

/// An empty SETTINGS frame, which must come first, and a GOAWAY frame whose last stream is 0.
fn settings_and_goaway(debug_data: &str) -> Vec<u8> {
    let goaway =
        [&[0; 4], &u32::from(Reason::ENHANCE_YOUR_CALM).to_be_bytes(), debug_data.as_bytes()].concat();
    [frame::encode(SETTINGS, 0, 0, &[]), frame::encode(GOAWAY, 0, 0, &goaway)].concat()
}
