//! Checks whether an API server responds, with one raw HTTPS request so that no client library hides errors.

use anyhow::{Context, Result};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// The timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum response size, in bytes.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;

/// Sends a GET without a client certificate. Returns the status and body.
///
/// # Errors
/// Fails without a response, or if the server's certificate is not from this CA.
pub async fn get(server: SocketAddr, authority: &Path, path: &str) -> Result<(u16, String)> {
    tokio::time::timeout(REQUEST_TIMEOUT, exchange(server, authority, path))
        .await
        .with_context(|| format!("no answer from {server}{path} within {REQUEST_TIMEOUT:?}"))?
        .with_context(|| format!("no answer from {server}{path}"))
}

/// Fails unless the API server reports that it is ready.
///
/// # Errors
/// Fails with the response if the server is not ready.
pub async fn ready(server: SocketAddr, authority: &Path) -> Result<()> {
    let (status, body) = get(server, authority, "/readyz").await?;
    anyhow::ensure!(status == 200, "{server} answered {status}: {body}");
    Ok(())
}

async fn exchange(server: SocketAddr, authority: &Path, path: &str) -> Result<(u16, String)> {
    let connector = TlsConnector::from(Arc::new(trusting(authority)?));
    let stream = TcpStream::connect(server).await?;
    let mut stream = connector.connect(ServerName::from(server.ip()), stream).await?;
    // Use HTTP/1.0, so that the response can simply be read until the connection closes.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {server}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    let _unclean_end = stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut answer).await;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let (head, body) = answer.split_once("\r\n\r\n").context("the answer broke off")?;
    let status = head.split_whitespace().nth(1).and_then(|s| s.parse().ok()).context("no status")?;
    Ok((status, body.to_owned()))
}

fn trusting(authority: &Path) -> Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let text = std::fs::read(authority).with_context(|| format!("can not read {}", authority.display()))?;
    for certificate in sealane_trust::pem::certificates(&text)? {
        roots.add(certificate)?;
    }
    let builder = ClientConfig::builder_with_provider(sealane_trust::tls::provider());
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth())
}
