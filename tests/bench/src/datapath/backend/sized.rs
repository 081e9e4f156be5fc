//! Both sides of an HTTP/1.1 exchange with bodies of any size. The path `/bytes/N` asks for a response body of N bytes.

use super::CHUNK;
use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PATH_PREFIX: &str = "/bytes/";
/// The limit of a head, with the headers that proxies add.
const MAX_HEAD_BYTES: usize = 4096;

/// Whether these bytes are the start of such a request.
pub(super) fn is_request(start: &[u8]) -> bool {
    let target = start.strip_prefix(b"GET ").or_else(|| start.strip_prefix(b"POST "));
    target.is_some_and(|target| target.starts_with(PATH_PREFIX.as_bytes()))
}

/// Reads the rest of the request that begins with `start`, and responds.
pub(super) async fn respond(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), start: &[u8]) -> Result<()> {
    let (head, _) = read_message(stream, start).await?;
    let size = head.split(' ').nth(1).and_then(|path| path.strip_prefix(PATH_PREFIX)?.parse().ok());
    let size = size.context("the path has no size")?;
    write_message(stream, "HTTP/1.1 200 OK\r\nServer: bench", size).await
}

/// Sends a request, and reads the response. A request with a body is a POST.
///
/// # Errors
/// Fails unless the response has the status 200 and the requested size.
pub(crate) async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request_bytes: usize,
    response_bytes: usize,
) -> Result<()> {
    let method = if request_bytes == 0 { "GET" } else { "POST" };
    let head = format!("{method} {PATH_PREFIX}{response_bytes} HTTP/1.1\r\nHost: echo.shop");
    write_message(stream, &head, request_bytes).await?;
    let (head, body_bytes) = read_message(stream, &[]).await?;
    ensure!(head.starts_with("HTTP/1.1 200 "), "the response is {}", head.lines().next().unwrap_or_default());
    ensure!(body_bytes == response_bytes, "the response has {body_bytes} bytes instead of {response_bytes}");
    Ok(())
}

/// Writes the head together with the start of the body, so that they share a packet.
async fn write_message(stream: &mut (impl AsyncWrite + Unpin), head: &str, body_bytes: usize) -> Result<()> {
    let head = format!("{head}\r\nContent-Length: {body_bytes}\r\n\r\n");
    let chunk = vec![b'x'; body_bytes.min(CHUNK)];
    stream.write_all(&[head.as_bytes(), &chunk].concat()).await?;
    for offset in (CHUNK..body_bytes).step_by(CHUNK) {
        stream.write_all(&chunk[..CHUNK.min(body_bytes - offset)]).await?;
    }
    Ok(())
}

/// Reads the rest of a message, and discards its body. Returns the head and the size of the body.
async fn read_message(stream: &mut (impl AsyncRead + Unpin), start: &[u8]) -> Result<(String, usize)> {
    let mut buffer = Vec::with_capacity(MAX_HEAD_BYTES);
    buffer.extend_from_slice(start);
    let head_bytes = loop {
        if let Some(position) = buffer.windows(4).position(|four| four == b"\r\n\r\n") {
            break position + 4;
        }
        ensure!(buffer.len() < MAX_HEAD_BYTES, "the head is too long");
        ensure!(stream.read_buf(&mut buffer).await? > 0, "the connection ended before the head did");
    };
    let head = std::str::from_utf8(&buffer[..head_bytes])?.to_owned();
    let body_bytes = content_length(&head)?;
    let missing = (head_bytes + body_bytes).checked_sub(buffer.len());
    let mut missing = missing.context("bytes follow the body")?;
    let mut chunk = vec![0; missing.min(CHUNK)];
    while missing > 0 {
        let read = stream.read(&mut chunk[..missing.min(CHUNK)]).await?;
        ensure!(read > 0, "the connection ended before the body did");
        missing -= read;
    }
    Ok((head, body_bytes))
}

fn content_length(head: &str) -> Result<usize> {
    let header = |wanted: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
    };
    ensure!(header("transfer-encoding").is_none(), "a chunked body is not supported");
    header("content-length").unwrap_or("0").parse().context("Content-Length is not a number")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_connection_carries_bodies_of_any_size_in_both_directions() {
        let (mut client, mut server) = tokio::io::duplex(1_000);
        for (request, response) in [(0, 0), (0, 1), (CHUNK, 0), (0, 2 * CHUNK + 1), (30_000, 30_000)] {
            tokio::try_join!(exchange(&mut client, request, response), respond(&mut server, &[])).unwrap();
        }
    }

    #[tokio::test]
    async fn an_error_status_or_a_wrong_body_fails_the_exchange() {
        for response in [
            "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 2\r\n\r\nxx",
            "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nx",
            "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nx",
        ] {
            let mut stream = tokio::io::join(response.as_bytes(), tokio::io::sink());
            assert!(exchange(&mut stream, 0, 2).await.is_err(), "{response}");
        }
    }
}
