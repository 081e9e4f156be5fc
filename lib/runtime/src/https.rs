//! A minimal HTTPS client: one connection per request, with limits on time and response size. Large bodies can be streamed.

use crate::egress::{Egress, EgressStream, EgressTarget};
use crate::error_text::error_chain;
use crate::happy_eyeballs::{self, DialRoute};
use crate::key_exchange::tls_error;
use http::response::Parts;
use http::{HeaderMap, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::CertificateError;
use rustls_pki_types::ServerName;
use sealane_trust::tls::TlsClientConfig;
use sealane_trust::verify::VerifyError;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

/// The `User-Agent` header of this client since version 0.3.
pub const USER_AGENT: &str = "sealane";

/// In a process that was suspended, a chunk's timeout expires before the connection's task has read what arrived meanwhile.
const RESUME_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// An HTTPS client. Its TLS configuration must offer HTTP/1.1 or no ALPN.
#[derive(Debug, Clone)]
pub struct HttpsClient {
    /// The trusted roots and the client certificate.
    pub tls: Arc<TlsClientConfig>,
    /// The forward proxy rules.
    pub egress: Egress,
    /// The connect timeout, including the TLS handshake.
    pub connect_timeout: Duration,
    /// The timeout for the response, after connecting.
    pub response_timeout: Duration,
    /// The maximum size of a response body.
    pub max_response_bytes: usize,
}

/// Why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpsError {
    /// The URL is not a valid HTTPS URL.
    #[error("this is not an HTTPS URL: write https://HOST")]
    InvalidUrl,
    /// Connecting timed out.
    #[error("no connection{0} within {n} s", n = .1.as_secs())]
    ConnectTimeout(String, Duration),
    /// The response timed out.
    #[error("no answer within {n} s", n = .0.as_secs())]
    ResponseTimeout(Duration),
    /// The response is too large.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    /// No trusted root signed the server's certificate.
    #[error("{}", VerifyError::UnknownIssuer)]
    UnknownIssuer,
    /// Connecting or the TLS handshake failed in another way. The text may quote the server's certificate.
    #[error("{1}")]
    Connect(ConnectFailure, String),
    /// Any other request failure.
    #[error("{0}")]
    Failed(String),
}

/// The kind of an [`HttpsError::Connect`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectFailure {
    /// The server's certificate is invalid.
    Certificate,
    /// Any other TLS error.
    Tls,
    /// An error of DNS, the socket or the forward proxy.
    Io(io::ErrorKind),
}

/// A GET request, or a POST if there is a body.
fn build_request(uri: &Uri, posted: Option<Bytes>) -> Result<Request<Full<Bytes>>, HttpsError> {
    let host = uri.authority().ok_or(HttpsError::InvalidUrl)?.as_str();
    let path = uri.path_and_query().map_or("/", |p| p.as_str());
    let request = if posted.is_some() { Request::post(path) } else { Request::get(path) };
    request
        .header(header::HOST, host)
        .header(header::USER_AGENT, USER_AGENT)
        .body(Full::new(posted.unwrap_or_default()))
        .map_err(|_| HttpsError::InvalidUrl)
}

impl HttpsClient {
    /// Sends a GET request and returns the status and body.
    ///
    /// # Errors
    /// Fails if there is no response. An HTTP error status is not an error here.
    pub async fn get(&self, url: &str) -> Result<(StatusCode, Bytes), HttpsError> {
        self.exchange(url, None, None).await
    }

    /// Like [`HttpsClient::get`], but dials only these addresses, without DNS or a forward proxy.
    ///
    /// # Errors
    /// Fails in the same cases as [`HttpsClient::get`].
    pub async fn get_from(
        &self,
        url: &str,
        addresses: Vec<SocketAddr>,
    ) -> Result<(StatusCode, Bytes), HttpsError> {
        self.exchange(url, None, Some(addresses)).await
    }

    /// Like [`HttpsClient::get_from`] for an `http` URL, without TLS.
    ///
    /// # Errors
    /// Fails in the same cases as [`HttpsClient::get`].
    pub async fn get_in_plaintext(
        &self,
        url: &str,
        addresses: &[SocketAddr],
    ) -> Result<(StatusCode, Bytes), HttpsError> {
        let request = build_request(&url.parse().map_err(|_| HttpsError::InvalidUrl)?, None)?;
        let exchange = async {
            let stream =
                tokio::net::TcpStream::connect(addresses).await.map_err(|error| connect_error(&error))?;
            self.send_request(stream, request).await
        };
        let limit = self.connect_timeout + self.response_timeout;
        timeout(limit, exchange).await.map_err(|_| HttpsError::ResponseTimeout(limit))?
    }

    /// Sends a POST request and returns the status and body.
    ///
    /// # Errors
    /// Fails if there is no response. An HTTP error status is not an error here.
    pub async fn post(&self, url: &str, body: Bytes) -> Result<(StatusCode, Bytes), HttpsError> {
        self.exchange(url, Some(body), None).await
    }

    async fn exchange(
        &self,
        url: &str,
        posted: Option<Bytes>,
        addresses: Option<Vec<SocketAddr>>,
    ) -> Result<(StatusCode, Bytes), HttpsError> {
        let (stream, request) = self.prepare_request(url, posted, addresses).await?;
        timeout(self.response_timeout, self.send_request(stream, request))
            .await
            .map_err(|_| HttpsError::ResponseTimeout(self.response_timeout))?
    }

    /// Sends a GET request and streams the body. The response timeout applies to the head and to each chunk.
    /// `max_response_bytes` does not apply.
    ///
    /// # Errors
    /// Fails if there is no response. An HTTP error status is not an error here.
    pub async fn open(&self, url: &str) -> Result<(StatusCode, StreamingBody), HttpsError> {
        let (head, streaming) = self.fetch(url, &HeaderMap::new()).await?;
        Ok((head.status, streaming))
    }

    /// Streams a GET request with extra headers, and returns the full response head.
    ///
    /// # Errors
    /// Fails in the same cases as [`HttpsClient::open`].
    pub async fn fetch(&self, url: &str, headers: &HeaderMap) -> Result<(Parts, StreamingBody), HttpsError> {
        let (stream, mut request) = self.prepare_request(url, None, None).await?;
        request.headers_mut().extend(headers.clone());
        let asked = async {
            let (mut sender, connection) =
                http1::handshake(TokioIo::new(stream)).await.map_err(|e| failed(&e))?;
            let task = ConnectionTask(tokio::spawn(connection));
            let response = sender.send_request(request).await.map_err(|e| failed(&e))?;
            let (head, body) = response.into_parts();
            let streaming =
                StreamingBody { body, chunk_timeout: self.response_timeout, _sender: sender, _task: task };
            Ok::<_, HttpsError>((head, streaming))
        };
        timeout(self.response_timeout, asked)
            .await
            .map_err(|_| HttpsError::ResponseTimeout(self.response_timeout))?
    }

    /// Connects to the URL's server, and builds the HTTP request.
    async fn prepare_request(
        &self,
        url: &str,
        posted: Option<Bytes>,
        addresses: Option<Vec<SocketAddr>>,
    ) -> Result<(TlsStream<EgressStream>, Request<Full<Bytes>>), HttpsError> {
        let uri: Uri = url.parse().map_err(|_| HttpsError::InvalidUrl)?;
        let target = EgressTarget::from_uri(&uri).filter(|t| t.tls).ok_or(HttpsError::InvalidUrl)?;
        let request = build_request(&uri, posted)?;
        if addresses.is_none() {
            self.egress.resolve_next_hop(&target).await.map_err(|error| connect_error(&error))?;
        }
        let connected = timeout(self.connect_timeout, self.connect_tls(&target, addresses)).await;
        let stream = connected.map_err(|_| {
            HttpsError::ConnectTimeout(self.egress.describe_route(&target), self.connect_timeout)
        })??;
        Ok((stream, request))
    }

    async fn connect_tls(
        &self,
        target: &EgressTarget,
        addresses: Option<Vec<SocketAddr>>,
    ) -> Result<TlsStream<EgressStream>, HttpsError> {
        let name = ServerName::try_from(target.host.clone()).map_err(|_| HttpsError::InvalidUrl)?;
        let tls = Arc::clone(&self.tls);
        let handshake = move |route: DialRoute| route.connect_tls(Arc::clone(&tls), name.clone());
        let connected = match addresses {
            None => happy_eyeballs::connect(&self.egress, target, None, handshake).await,
            Some(addresses) => happy_eyeballs::race(addresses, None, handshake).await.map_err(|errors| {
                // A TLS error from one address says more than another address that is unreachable.
                let best = errors.into_iter().max_by_key(|error| tls_error(error).is_some());
                best.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into())
            }),
        };
        connected.map_err(|error| connect_error(&error))
    }

    async fn send_request(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, Bytes), HttpsError> {
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|e| failed(&e))?;
        let answer = async {
            let response = sender.send_request(request).await.map_err(|e| failed(&e))?;
            let (status, body) =
                (response.status(), Limited::new(response.into_body(), self.max_response_bytes));
            let body = body.collect().await.map_err(|e| match e.downcast_ref::<hyper::Error>() {
                Some(error) => failed(error),
                None => HttpsError::TooLarge(self.max_response_bytes),
            })?;
            Ok::<_, HttpsError>((status, body.to_bytes()))
        };
        // Polling the connection drives the I/O. It ends with the response, or earlier on an error.
        let mut connection = std::pin::pin!(connection);
        let mut answer = std::pin::pin!(answer);
        tokio::select! {
            answer = &mut answer => answer,
            ended = &mut connection => match ended {
                Ok(()) => answer.await,
                Err(error) => Err(failed(&error)),
            },
        }
    }
}

/// A streamed response body.
#[derive(Debug)]
pub struct StreamingBody {
    body: Incoming,
    chunk_timeout: Duration,
    // The request sender is kept because dropping it could close the connection before the response body arrives.
    _sender: http1::SendRequest<Full<Bytes>>,
    _task: ConnectionTask,
}

impl StreamingBody {
    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the connection closes early or a chunk times out.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, HttpsError> {
        loop {
            let frame = match timeout(self.chunk_timeout, self.body.frame()).await {
                Err(_) => timeout(RESUME_GRACE_PERIOD, self.body.frame()).await,
                frame => frame,
            };
            match frame.map_err(|_| HttpsError::ResponseTimeout(self.chunk_timeout))? {
                None => return Ok(None),
                Some(Err(error)) => return Err(failed(&error)),
                Some(Ok(frame)) => {
                    if let Ok(piece) = frame.into_data() {
                        return Ok(Some(piece));
                    }
                }
            }
        }
    }
}

/// The task that drives a connection, aborted on drop.
#[derive(Debug)]
struct ConnectionTask(JoinHandle<Result<(), hyper::Error>>);

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn connect_error(error: &io::Error) -> HttpsError {
    let failure = match tls_error(error) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            return HttpsError::UnknownIssuer;
        }
        Some(rustls::Error::InvalidCertificate(_)) => ConnectFailure::Certificate,
        Some(_) => ConnectFailure::Tls,
        None => ConnectFailure::Io(error.kind()),
    };
    HttpsError::Connect(failure, error_chain(error))
}

fn failed(error: &(dyn std::error::Error + 'static)) -> HttpsError {
    HttpsError::Failed(error_chain(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acceptor::revocation::Revocations;
    use crate::acceptor::{AcceptorLimits, BoundedAcceptor};
    use http::Response;
    use sealane_trust::fixture::TestPki;
    use sealane_trust::tls::{ALPN_HTTP1, ClientAuth, TrustDomainPolicy, client_config, server_config};
    use std::convert::Infallible;
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    /// Returns a client and the address of a test server that echoes the request path or never responds.
    async fn start_server() -> (HttpsClient, String) {
        let federation = TestPki::generate();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let tls = server_config(&federation.identity("server/1"), ClientAuth::None, &[ALPN_HTTP1]);
        let (revocations, shutdown) = (Revocations::none(), CancellationToken::new());
        let acceptor =
            BoundedAcceptor { listener, tls, limits: AcceptorLimits::default(), revocations, shutdown };
        let service = tower::service_fn(async |request: Request<Incoming>| {
            let path = request.uri().to_string();
            if request.method() == http::Method::POST {
                let posted = request.into_body().collect().await.unwrap().to_bytes();
                return Ok(Response::new(Full::new(posted)));
            }
            let code = match path.as_str() {
                "/silent" => std::future::pending().await,
                "/missing" => 404,
                _ => 200,
            };
            let body = Full::new(Bytes::from(path));
            Ok::<_, Infallible>(Response::builder().status(code).body(body).unwrap())
        });
        tokio::spawn(crate::grpc::serve_http(acceptor, service));
        let policy = Arc::new(TrustDomainPolicy::servers(federation.bundle()));
        let client = HttpsClient {
            tls: client_config(None, policy, &[ALPN_HTTP1]),
            egress: Egress::default(),
            connect_timeout: Duration::from_secs(10),
            response_timeout: Duration::from_secs(10),
            max_response_bytes: 16,
        };
        (client, format!("https://{address}"))
    }

    #[tokio::test]
    async fn get_returns_the_response_or_a_specific_error() {
        let (client, server) = start_server().await;
        let get = async |path: &str| client.get(&format!("{server}{path}")).await;
        assert_eq!(get("/a?b=c").await, Ok((StatusCode::OK, Bytes::from("/a?b=c"))));
        assert_eq!(get("/missing").await, Ok((StatusCode::NOT_FOUND, Bytes::from("/missing"))));
        let posted = client.post(&server, Bytes::from("posted")).await;
        assert_eq!(posted, Ok((StatusCode::OK, Bytes::from("posted"))));
        assert_eq!(get("/longer-than-sixteen").await, Err(HttpsError::TooLarge(16)));
        let short_timeout = HttpsClient { response_timeout: Duration::from_secs(1), ..client.clone() };
        let unanswered = short_timeout.get(&format!("{server}/silent")).await;
        assert_eq!(unanswered.unwrap_err().to_string(), "no answer within 1 s");
        assert_eq!(client.get("http://127.0.0.1").await, Err(HttpsError::InvalidUrl));
        let other_root = Arc::new(TrustDomainPolicy::servers(TestPki::generate().bundle()));
        let other = HttpsClient { tls: client_config(None, other_root, &[ALPN_HTTP1]), ..client.clone() };
        assert_eq!(other.get(&server).await, Err(HttpsError::UnknownIssuer));

        let (status, mut streaming) = client.open(&format!("{server}/longer-than-sixteen")).await.unwrap();
        let mut body = Vec::new();
        while let Some(piece) = streaming.next_chunk().await.unwrap() {
            body.extend_from_slice(&piece);
        }
        assert_eq!((status, &body[..]), (StatusCode::OK, &b"/longer-than-sixteen"[..]));

        // An unresponsive server: the kernel accepts connections into the listen backlog, but nothing responds.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", silent.local_addr().unwrap());
        let hasty = HttpsClient { connect_timeout: Duration::from_secs(1), ..client.clone() };
        assert_eq!(hasty.get(&url).await.unwrap_err().to_string(), "no connection within 1 s");
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let url = format!("https://{}", closed.local_addr().unwrap());
        let away = client.get(&url).await.unwrap_err().to_string();
        assert!(away.starts_with("connection refused"), "{away}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_survives_a_suspended_process_but_not_a_silent_server() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (stream, mut server) = tokio::io::duplex(1024);
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        let task = ConnectionTask(tokio::spawn(connection));
        let response = sender.send_request(Request::new(Full::default()));
        server.read_u8().await.unwrap();
        server.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n").await.unwrap();
        let (body, chunk_timeout) = (response.await.unwrap().into_body(), Duration::from_secs(10));
        let mut streaming = StreamingBody { body, chunk_timeout, _sender: sender, _task: task };
        let resume = async {
            tokio::time::advance(chunk_timeout * 6).await;
            server.write_all(b"a").await.unwrap();
        };
        assert_eq!(tokio::join!(streaming.next_chunk(), resume).0, Ok(Some(Bytes::from("a"))));
        assert_eq!(streaming.next_chunk().await, Err(HttpsError::ResponseTimeout(chunk_timeout)));
    }
}
