//! A persistent HTTPS connection in either HTTP version. It tells an orderly close from a failed request, as browsers do.

use crate::WAIT_TIMEOUT;
use anyhow::{Context, Result, ensure};
use h2::Reason;
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use sealane_demo::harness::http::PlainHttpResponse;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// The protocol that a client offers with ALPN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1 with keep-alive.
    Http1,
    /// HTTP/2.
    Http2,
}

enum RequestSender {
    Http1 { sender: http1::SendRequest<Empty<Bytes>>, is_reused: bool },
    Http2(h2::client::SendRequest<Bytes>),
}

/// One connection. Dropping it closes it.
pub struct HttpsConnection {
    sender: RequestSender,
    _driver: JoinSet<()>,
}

impl HttpsConnection {
    /// Does the TLS and HTTP handshakes. Fails unless the server selects this version.
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        mut config: ClientConfig,
        server_name: &str,
        version: HttpVersion,
    ) -> Result<Self> {
        let protocol = if version == HttpVersion::Http2 { "h2" } else { "http/1.1" };
        config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
        let name = ServerName::try_from(server_name.to_owned())?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        let stream = timeout(WAIT_TIMEOUT, handshake).await?.context("the TLS handshake failed")?;
        ensure!(
            stream.get_ref().1.alpn_protocol() == Some(protocol.as_bytes()),
            "ALPN did not select {protocol}"
        );
        // The requests report the errors of the connection.
        let mut driver = JoinSet::new();
        let sender = if version == HttpVersion::Http2 {
            let (sender, connection) = h2::client::handshake(stream).await?;
            driver.spawn(async move { drop(connection.await) });
            RequestSender::Http2(sender)
        } else {
            let (sender, connection) = http1::handshake::<_, Empty<Bytes>>(TokioIo::new(stream)).await?;
            driver.spawn(async move { drop(connection.await) });
            RequestSender::Http1 { sender, is_reused: false }
        };
        Ok(HttpsConnection { sender, _driver: driver })
    }

    /// Sends `GET /`. Returns `None` if an ordinary client would now send the request on a new connection:
    ///
    /// - in HTTP/2 only after a GOAWAY without an error (RFC 9113, section 6.8);
    /// - in HTTP/1 if a reused connection closes before the response begins (RFC 9112, section 9.3.1).
    pub async fn get(&mut self, host: &str) -> Result<Option<PlainHttpResponse>> {
        let response = match &mut self.sender {
            RequestSender::Http1 { sender, is_reused } => {
                timeout(WAIT_TIMEOUT, get_http1(sender, is_reused, host)).await
            }
            RequestSender::Http2(sender) => timeout(WAIT_TIMEOUT, get_http2(sender.clone(), host)).await,
        };
        response.context("the request timed out")?
    }
}

async fn get_http1(
    sender: &mut http1::SendRequest<Empty<Bytes>>,
    is_reused: &mut bool,
    host: &str,
) -> Result<Option<PlainHttpResponse>> {
    let request = Request::get("/").header("host", host).body(Empty::<Bytes>::new())?;
    let exchange = async move {
        sender.ready().await?;
        sender.send_request(request).await
    };
    let response = match exchange.await {
        Err(error) if *is_reused && !error.is_parse() => return Ok(None),
        result => result?,
    };
    *is_reused = true;
    let status = response.status().as_u16();
    Ok(Some(PlainHttpResponse { status, body: response.into_body().collect().await?.to_bytes().to_vec() }))
}

async fn get_http2(sender: h2::client::SendRequest<Bytes>, host: &str) -> Result<Option<PlainHttpResponse>> {
    let request = Request::get(format!("https://{host}/")).body(())?;
    let exchange = async move {
        let (response, _stream) = sender.ready().await?.send_request(request, true)?;
        response.await
    };
    let mut response = match exchange.await {
        Err(error) if error.is_go_away() && error.reason() == Some(Reason::NO_ERROR) => return Ok(None),
        result => result?,
    };
    let mut body = Vec::new();
    while let Some(chunk) = response.body_mut().data().await.transpose()? {
        response.body_mut().flow_control().release_capacity(chunk.len())?;
        body.extend_from_slice(&chunk);
    }
    Ok(Some(PlainHttpResponse { status: response.status().as_u16(), body }))
}
