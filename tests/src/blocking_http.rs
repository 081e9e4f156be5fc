//! A blocking HTTP/1.1 client, for threads that have entered another network namespace.

use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The timeout of a connection attempt, and of each read.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Opens a connection whose reads time out.
pub fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(stream)
}

/// Sends a request with extra header lines, and returns the status and the body of the response.
pub fn get(
    stream: &mut BufReader<impl Read + Write>,
    host: &str,
    path: &str,
    headers: &str,
) -> Result<(u16, String)> {
    stream.get_mut().write_all(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n").as_bytes())?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head)? > 0, "the connection was closed");
    }
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.with_context(|| head.clone())?.parse()?];
    stream.read_exact(&mut body)?;
    Ok((head.split(' ').nth(1).context("no status")?.parse()?, String::from_utf8(body)?))
}
