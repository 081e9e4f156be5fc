//! Reads a Sealane server's clock, to detect clock skew.
//!
//! Every HTTP response has a `Date` header, even an error. So a machine can detect a wrong clock even when each side rejects
//! the other's certificate as out of date.

use super::channel::{ChannelTarget, parse_target};
use crate::egress::{Egress, EgressTarget};
use crate::happy_eyeballs::DialRoute;
use http::{HeaderMap, Request, header};
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use jiff::fmt::rfc2822::DateTimeParser;
use rustls_pki_types::ServerName;
use sealane_core::time::Millis;
use sealane_trust::tls::{ALPN_H2, AcceptAnySvid, TlsClientConfig, client_config};
use std::io;
use std::sync::Arc;

/// Fetches the time of the server at HOST:PORT, to the second. `tls` decides which server is trusted. The caller sets the
/// timeout.
///
/// # Errors
/// Fails if the server is unreachable or its response has no date.
pub async fn fetch_server_time(address: &str, tls: Arc<TlsClientConfig>) -> io::Result<Millis> {
    let ChannelTarget { address: target, name } = parse_target(address).map_err(io::Error::other)?;
    request_date(DialRoute { egress: Egress::default(), target, mark: None }, name, tls).await
}

/// Fetches the time of any Sealane program, to the second. The peer is not authenticated, so use the
/// result only for diagnostics.
///
/// # Errors
/// Fails if the peer is not a Sealane program or its response has no date.
pub async fn fetch_unverified_time(egress: &Egress, target: &EgressTarget) -> io::Result<Millis> {
    let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
    let route = DialRoute { egress: egress.clone(), target: target.clone(), mark: None };
    request_date(route, name, client_config(None, Arc::new(AcceptAnySvid), &[ALPN_H2])).await
}

async fn request_date(
    route: DialRoute,
    name: ServerName<'static>,
    tls: Arc<TlsClientConfig>,
) -> io::Result<Millis> {
    let stream = route.connect_tls(tls, name).await?;
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut http, connection) = handshake.map_err(io::Error::other)?;
    let request = Request::get("https://sealane.internal/livez").body(Empty::<Bytes>::new());
    let request = request.map_err(io::Error::other)?;
    let answer = tokio::select! {
        answer = http.send_request(request) => answer.map_err(io::Error::other)?,
        ended = connection => {
            let why = ended.err().map_or_else(|| "the connection was closed".to_owned(), |e| e.to_string());
            return Err(io::Error::other(why));
        }
    };
    date(answer.headers()).ok_or_else(|| io::Error::other("the response has no Date header"))
}

fn date(headers: &HeaderMap) -> Option<Millis> {
    let text = headers.get(header::DATE)?.to_str().ok()?;
    let time = DateTimeParser::new().parse_timestamp(text).ok()?;
    u64::try_from(time.as_millisecond()).ok().map(Millis)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn parses_only_a_valid_date_header() {
        let read = |text: &'static str| {
            date(&HeaderMap::from_iter([(header::DATE, HeaderValue::from_static(text))]))
        };
        assert_eq!(read("Sat, 21 Nov 2026 00:00:00 GMT"), Some(Millis(1_795_219_200_000)));
        assert_eq!(read("yesterday"), None);
        assert_eq!(date(&HeaderMap::new()), None);
    }
}
