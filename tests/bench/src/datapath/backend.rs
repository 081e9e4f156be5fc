//! The backend behind every chain: one thread that answers small requests, sends fixed-size downloads, discards uploads or
//! streams without end. The start of the request selects the mode.

pub(crate) mod sized;

use anyhow::{Context, Result, ensure};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// The GET request that the load generators send.
pub(crate) const REQUEST: &[u8] =
    b"GET /1k HTTP/1.1\r\nHost: echo.shop\r\nUser-Agent: bench\r\nAccept: */*\r\n\r\n";
/// The body of a POST request.
const POST_BODY: &[u8] = &[b'x'; 256];
/// Asks the backend to discard everything that follows.
pub(crate) const UPLOAD_REQUEST: &[u8] = b"S";
/// The request for an endless download.
pub(crate) const DOWNLOAD_REQUEST: &[u8] = b"D";
/// The request for a download of [`PIECE_BYTES`]. More requests may follow it.
pub(crate) const PIECE_REQUEST: &[u8] = b"F";
/// The size of a fixed-size download.
pub(crate) const PIECE_BYTES: usize = 4 * CHUNK;
/// The size of one read or write.
pub(crate) const CHUNK: usize = 256 * 1024;

/// The size of a response body, in bytes.
pub(crate) const RESPONSE_BODY_BYTES: usize = 1024;

/// The POST request that the load generators send.
pub(crate) fn post_request() -> Vec<u8> {
    let head = format!(
        "POST /1k HTTP/1.1\r\nHost: echo.shop\r\nUser-Agent: bench\r\nAccept: */*\r\nContent-Length: {}\r\n\r\n",
        POST_BODY.len()
    );
    [head.as_bytes(), POST_BODY].concat()
}

/// Whether these bytes are a complete TLS handshake record or HTTP request. Only a request's end is compared, because a proxy may have
/// added headers.
fn is_complete_request(request: &[u8]) -> bool {
    if let [0x16, _, _, high, low, record @ ..] = request {
        return record.len() == usize::from(u16::from_be_bytes([*high, *low]));
    }
    request.ends_with(if request.starts_with(b"POST ") { POST_BODY } else { b"\r\n\r\n" })
}

/// A buffer for a response, with room for headers that proxies add.
pub(crate) fn response_buffer() -> [u8; 2 * RESPONSE_BODY_BYTES] {
    [0; 2 * RESPONSE_BODY_BYTES]
}

/// Whether these bytes are a complete response.
///
/// # Errors
/// Fails if they are not the backend's response.
pub(crate) fn is_complete_response(answer: &[u8]) -> Result<bool> {
    let Some(head) = answer.windows(4).position(|four| four == b"\r\n\r\n") else { return Ok(false) };
    ensure!(answer.starts_with(b"HTTP/1.1 200 OK\r\n"), "not the answer of the backend");
    Ok(answer.len() >= head + 4 + RESPONSE_BODY_BYTES)
}

/// Builds the HTTP response: a small header and a 1 KiB body.
fn response() -> Vec<u8> {
    let head = "HTTP/1.1 200 OK\r\nServer: bench\r\nContent-Type: application/octet-stream\r\n\
                Content-Length: 1024\r\nConnection: keep-alive\r\n\r\n";
    let mut response = head.as_bytes().to_vec();
    response.resize(head.len() + RESPONSE_BODY_BYTES, b'x');
    response
}

/// The delay and the count of a backend's HTTP responses.
#[derive(Debug, Default)]
pub(crate) struct ResponseState {
    /// The delay before each response, in milliseconds.
    pub(crate) delay_ms: AtomicU64,
    /// The number of responses so far.
    pub(crate) count: AtomicU64,
}

/// The benchmark's backend server. Dropping it stops the server and closes all connections.
#[derive(Debug)]
pub(crate) struct BenchBackend {
    /// The upload bytes received so far.
    pub(crate) bytes_received: Arc<AtomicU64>,
    /// The delay and the count of the HTTP responses.
    pub(crate) responses: Arc<ResponseState>,
    _stop: oneshot::Sender<()>,
}

impl BenchBackend {
    /// Binds the address and serves on a dedicated thread.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub(crate) fn start(address: SocketAddr) -> Result<Self> {
        let listener = std::net::TcpListener::bind(address)
            .with_context(|| format!("the backend can not listen at {address}"))?;
        listener.set_nonblocking(true).context("no non-blocking listener")?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("no runtime for the backend")?;
        let (stop, stopped) = oneshot::channel::<()>();
        let bytes_received = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&bytes_received);
        let responses = Arc::<ResponseState>::default();
        let state = Arc::clone(&responses);
        std::thread::spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    result = accept(listener, counter, state) => if let Err(error) = result {
                        eprintln!("the backend ended: {error:#}");
                    },
                    _ = stopped => {}
                }
            });
        });
        Ok(BenchBackend { bytes_received, responses, _stop: stop })
    }
}

async fn accept(
    listener: std::net::TcpListener,
    bytes_received: Arc<AtomicU64>,
    state: Arc<ResponseState>,
) -> Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let response: Arc<[u8]> = response().into();
    loop {
        let (stream, _) = listener.accept().await?;
        let (response, bytes_received) = (Arc::clone(&response), Arc::clone(&bytes_received));
        let state = Arc::clone(&state);
        // Ignore connection errors here: the load generator notices and counts them.
        tokio::spawn(async move { serve(stream, &response, &bytes_received, &state).await });
    }
}

async fn serve(
    mut stream: TcpStream,
    response: &[u8],
    bytes_received: &AtomicU64,
    state: &ResponseState,
) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let mut request = [0u8; 2048];
    let mut have = 0;
    loop {
        let n = stream.read(&mut request[have..]).await?;
        if n == 0 {
            return Ok(());
        }
        have += n;
        match request[0] {
            b'S' => return discard_input(stream, bytes_received).await,
            b'D' => return send_forever(stream).await,
            b'F' => {
                have = 0;
                stream.write_all(&vec![b'x'; PIECE_BYTES]).await?;
            }
            _ if sized::is_request(&request[..have]) => {
                sized::respond(&mut stream, &request[..have]).await.map_err(std::io::Error::other)?;
                have = 0;
            }
            _ if is_complete_request(&request[..have]) => {
                have = 0;
                let delay_ms = state.delay_ms.load(Ordering::Relaxed);
                if delay_ms > 0 {
                    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                }
                state.count.fetch_add(1, Ordering::Relaxed);
                stream.write_all(response).await?;
            }
            _ if have == request.len() => return Err(std::io::ErrorKind::InvalidData.into()),
            _ => {}
        }
    }
}

async fn discard_input(mut stream: TcpStream, bytes_received: &AtomicU64) -> std::io::Result<()> {
    let mut chunk = vec![0u8; CHUNK];
    loop {
        let n = stream.read(&mut chunk).await?;
        if n == 0 {
            return Ok(());
        }
        bytes_received.fetch_add(n as u64, Ordering::Relaxed);
    }
}

async fn send_forever(mut stream: TcpStream) -> std::io::Result<()> {
    let chunk = vec![b'x'; CHUNK];
    loop {
        stream.write_all(&chunk).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_complete_with_its_last_byte() {
        for request in
            [REQUEST, &post_request(), &sealane_lab::faults::flood::client_hello("a.test").unwrap()]
        {
            assert_eq!(
                (0..=request.len()).find(|n| is_complete_request(&request[..*n])),
                Some(request.len())
            );
        }
    }

    #[test]
    fn an_answer_is_whole_with_its_last_byte() {
        let answer = response();
        let whole: Vec<usize> =
            (0..=answer.len()).filter(|n| is_complete_response(&answer[..*n]).unwrap()).collect();
        assert_eq!(whole, [answer.len()]);
        assert!(is_complete_response(b"HTTP/1.1 503 Service Unavailable\r\n\r\n").is_err());
    }
}
