//! The forward proxy handshake: HTTP/1.1 CONNECT (RFC 9110) or SOCKS 5 (RFC 1928, RFC 1929).

use super::EgressTarget;
use super::forward_proxy::{ForwardProxy, ForwardProxyProtocol, ProxyCredentials};
use crate::error_text::describe_io_error;
use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The maximum size of a CONNECT response.
const MAX_RESPONSE_BYTES: usize = 16 * 1024;
/// How much of the proxy's reason phrase is quoted in errors.
const MAX_REASON_CHARS: usize = 100;

/// Opens a tunnel through a proxy. Afterwards the stream carries the target's bytes.
pub(super) async fn open<S>(stream: &mut S, proxy: &ForwardProxy, target: &EgressTarget) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let opened = match proxy.protocol() {
        ForwardProxyProtocol::Http | ForwardProxyProtocol::Https => {
            connect(stream, proxy.credentials(), target).await
        }
        ForwardProxyProtocol::Socks => socks(stream, proxy.credentials(), target).await,
    };
    opened.map_err(|refused| match refused {
        TunnelError::Rejected(why) => {
            let request_kind =
                if proxy.protocol() == ForwardProxyProtocol::Socks { "a connection" } else { "CONNECT" };
            io::Error::new(
                io::ErrorKind::ConnectionRefused,
                format!("the {proxy} refused {request_kind} to {target}: {why}"),
            )
        }
        TunnelError::Io(e) => {
            io::Error::new(e.kind(), format!("the {proxy} did not respond: {}", describe_io_error(&e)))
        }
    })
}

/// Why a tunnel could not be opened.
#[derive(Debug)]
enum TunnelError {
    /// The forward proxy refused to open the tunnel.
    Rejected(String),
    /// The proxy closed the connection or violated the protocol.
    Io(io::Error),
}

impl From<io::Error> for TunnelError {
    fn from(error: io::Error) -> Self {
        TunnelError::Io(error)
    }
}

fn protocol_error(why: &str) -> TunnelError {
    TunnelError::Io(io::Error::new(io::ErrorKind::InvalidData, why))
}

async fn connect<S>(
    stream: &mut S,
    credentials: Option<&ProxyCredentials>,
    target: &EgressTarget,
) -> Result<(), TunnelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut request = zeroize::Zeroizing::new(format!(
        "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: sealane\r\n"
    ));
    if let Some(credentials) = credentials {
        request.push_str("Proxy-Authorization: ");
        request.push_str(&credentials.basic());
        request.push_str("\r\n");
    }
    request.push_str("\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    // Reading past the header loses no data: the target uses TLS or HTTP, where the client sends first.
    while !is_head_complete(&answer) {
        if answer.len() >= MAX_RESPONSE_BYTES {
            return Err(protocol_error("its response headers are too large"));
        }
        if stream.read_buf(&mut answer).await? == 0 {
            return Err(TunnelError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
    }
    check_status_line(&answer)
}

fn is_head_complete(answer: &[u8]) -> bool {
    answer.windows(4).any(|w| w == b"\r\n\r\n") || answer.windows(2).any(|w| w == b"\n\n")
}

/// Checks the status line of a CONNECT response.
fn check_status_line(answer: &[u8]) -> Result<(), TunnelError> {
    let line = answer.split(|b| *b == b'\n').next().unwrap_or_default();
    let line = String::from_utf8_lossy(line);
    let mut parts = line.trim_end().splitn(3, ' ');
    let (version, code, reason) = (parts.next(), parts.next(), parts.next().unwrap_or_default());
    let code = code.filter(|c| c.len() == 3).and_then(|c| c.parse::<u16>().ok());
    match (version, code) {
        (Some(version), Some(code)) if version.starts_with("HTTP/1.") => match code {
            200..300 => Ok(()),
            407 => Err(TunnelError::Rejected(
                "407, it requires valid credentials (http://USER:PASSWORD@HOST:PORT)".to_owned(),
            )),
            _ => Err(TunnelError::Rejected(
                format!("{code} {}", sanitize_reason(reason)).trim_end().to_owned(),
            )),
        },
        _ => Err(protocol_error("its response is not HTTP")),
    }
}

/// Strips control characters from the proxy's text and truncates it for logging.
fn sanitize_reason(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_REASON_CHARS).collect()
}

async fn socks<S>(
    stream: &mut S,
    credentials: Option<&ProxyCredentials>,
    target: &EgressTarget,
) -> Result<(), TunnelError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    const SOCKS_AUTH_NONE: u8 = 0;
    const SOCKS_AUTH_PASSWORD: u8 = 2;
    let methods: &[u8] = if credentials.is_some() {
        &[5, 2, SOCKS_AUTH_NONE, SOCKS_AUTH_PASSWORD]
    } else {
        &[5, 1, SOCKS_AUTH_NONE]
    };
    stream.write_all(methods).await?;
    match (read::<2, _>(stream).await?, credentials) {
        ([5, SOCKS_AUTH_NONE], _) => {}
        ([5, SOCKS_AUTH_PASSWORD], Some(credentials)) => {
            let mut request = zeroize::Zeroizing::new(vec![1]);
            for field in [&credentials.user, &credentials.password] {
                request.push(length(field)?);
                request.extend_from_slice(field);
            }
            stream.write_all(&request).await?;
            if read::<2, _>(stream).await?[1] != 0 {
                return Err(TunnelError::Rejected("wrong user or password".to_owned()));
            }
        }
        ([5, _], None) => {
            return Err(TunnelError::Rejected(
                "it requires a user and a password (socks5://USER:PASSWORD@HOST:PORT)".to_owned(),
            ));
        }
        ([5, _], Some(_)) => {
            return Err(TunnelError::Rejected("it does not support password authentication".to_owned()));
        }
        _ => return Err(protocol_error("its response is not SOCKS 5")),
    }
    let mut request = vec![5, 1, 0];
    match target.host.parse() {
        Ok(IpAddr::V4(address)) => {
            request.push(1);
            request.extend_from_slice(&address.octets());
        }
        Ok(IpAddr::V6(address)) => {
            request.push(4);
            request.extend_from_slice(&address.octets());
        }
        Err(_) => {
            request.extend_from_slice(&[3, length(target.host.as_bytes())?]);
            request.extend_from_slice(target.host.as_bytes());
        }
    }
    request.extend_from_slice(&target.port.to_be_bytes());
    stream.write_all(&request).await?;
    let [version, reply, _, kind] = read::<4, _>(stream).await?;
    if version != 5 {
        return Err(protocol_error("its response is not SOCKS 5"));
    }
    if reply != 0 {
        return Err(TunnelError::Rejected(describe_socks_reply(reply)));
    }
    // Skip the proxy's bound address, which is not needed.
    let rest = match kind {
        1 => 4,
        4 => 16,
        3 => usize::from(read::<1, _>(stream).await?[0]),
        _ => return Err(protocol_error("its response is not SOCKS 5")),
    };
    stream.read_exact(&mut vec![0; rest + 2]).await?;
    Ok(())
}

async fn read<const N: usize, S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

fn length(field: &[u8]) -> Result<u8, TunnelError> {
    u8::try_from(field.len())
        .map_err(|_| TunnelError::Rejected("a name or password is longer than SOCKS allows".to_owned()))
}

fn describe_socks_reply(reply: u8) -> String {
    match reply {
        2 => "its rules do not allow it".to_owned(),
        3 => "network unreachable".to_owned(),
        4 => "host unreachable".to_owned(),
        5 => "connection refused".to_owned(),
        _ => format!("SOCKS reply code {reply}"),
    }
}

#[cfg(any(test, fuzzing))]
pub(crate) mod check;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use tokio::io::{DuplexStream, duplex};

    fn target(host: &str) -> EgressTarget {
        EgressTarget { host: host.to_owned(), port: 7443, tls: true }
    }

    /// Opens a tunnel through a scripted proxy. Returns the result and the bytes that the proxy read.
    async fn open_with_script(
        proxy: &str,
        host: &str,
        script: &[(usize, &[u8])],
    ) -> (Result<(), String>, Vec<u8>) {
        let proxy = ForwardProxy::parse("HTTPS_PROXY", proxy).unwrap();
        let (mut near, mut far): (DuplexStream, DuplexStream) = duplex(64 * 1024);
        let target = target(host);
        let serve = async {
            let mut received = Vec::new();
            for (length, answer) in script {
                let mut bytes = vec![0; *length];
                far.read_exact(&mut bytes).await.unwrap();
                received.extend(bytes);
                far.write_all(answer).await.unwrap();
            }
            drop(far);
            received
        };
        let (opened, received) = tokio::join!(open(&mut near, &proxy, &target), serve);
        (opened.map_err(|e| e.to_string()), received)
    }

    #[tokio::test]
    async fn connect_request_has_target_and_credentials() {
        let request = "CONNECT fed.example:7443 HTTP/1.1\r\nHost: fed.example:7443\r\nUser-Agent: sealane\r\n\
            Proxy-Authorization: Basic bWU6c2VjcmV0\r\n\r\n";
        let ok: &[u8] = b"HTTP/1.1 200 Connection established\r\nVia: a\r\n\r\n";
        let (opened, received) =
            open_with_script("me:secret@p:3128", "fed.example", &[(request.len(), ok)]).await;
        assert_eq!((opened, String::from_utf8(received).unwrap()), (Ok(()), request.to_owned()));
        let request = "CONNECT [2001:db8::1]:7443 HTTP/1.1\r\n";
        let (opened, received) =
            open_with_script("p:3128", "2001:db8::1", &[(request.len(), b"HTTP/1.0 200\n\n")]).await;
        assert_eq!((opened, String::from_utf8(received).unwrap()), (Ok(()), request.to_owned()));
    }

    #[tokio::test]
    async fn a_refusal_names_the_proxy_and_its_reason() {
        let refused = "the HTTP proxy http://p:3128 refused CONNECT to fed.example:7443: ";
        let silent = "the HTTP proxy http://p:3128 did not respond: ";
        let long = [b"HTTP/1.1 200 OK\r\nA: ".as_slice(), &[b'a'; MAX_RESPONSE_BYTES]].concat();
        let cases: [(&[u8], String); 6] = [
            (b"HTTP/1.1 403 Forbidden\r\n\r\n", format!("{refused}403 Forbidden")),
            (b"HTTP/1.1 503\r\n\r\n", format!("{refused}503")),
            (
                b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n",
                format!("{refused}407, it requires valid credentials (http://USER:PASSWORD@HOST:PORT)"),
            ),
            (b"SSH-2.0-OpenSSH_9.9\r\n\r\n", format!("{silent}its response is not HTTP")),
            (b"HTTP/1.1 200 OK\r\n", format!("{silent}unexpected end of file")),
            (&long, format!("{silent}its response headers are too large")),
        ];
        for (answer, expected) in cases {
            let (opened, _) = open_with_script("me:secret@p:3128", "fed.example", &[(1, answer)]).await;
            assert_eq!(opened, Err(expected));
        }
    }

    #[tokio::test]
    async fn socks_proxies_resolve_names_and_ask_for_passwords() {
        let connected: &[u8] = &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let (opened, received) =
            open_with_script("socks5://p", "fed.example", &[(3, &[5, 0]), (18, connected)]).await;
        assert_eq!(opened, Ok(()));
        assert_eq!(received, [[5, 1, 0, 5, 1, 0, 3, 11].as_slice(), b"fed.example", &[29, 19]].concat());

        let script: [(usize, &[u8]); 3] = [(4, &[5, 2]), (6, &[1, 0]), (10, &[5, 2, 0, 1])];
        let (opened, received) = open_with_script("socks5://me:x@p", "192.0.2.1", &script).await;
        let refused = "the SOCKS proxy socks5://p:1080 refused a connection to ";
        assert_eq!(opened, Err(format!("{refused}192.0.2.1:7443: its rules do not allow it")));
        assert_eq!(received[4..10], [1, 2, b'm', b'e', 1, b'x']);

        let (opened, _) = open_with_script("socks5://p", "fed.example", &[(3, &[5, 255])]).await;
        assert!(opened.unwrap_err().contains("it requires a user and a password"));
    }

    proptest! {
        #[test]
        fn arbitrary_responses_are_handled_safely(
            good in prop::sample::select(vec![
                &b""[..],
                b"HTTP/1.1 200 OK\r\nVia: a\r\n\r\n",
                b"HTTP/1.1 403 Forbidden\n\n",
                &[5, 0, 5, 0, 0, 1, 0, 0, 0, 0, 0, 0],
                &[5, 2, 1, 0, 5, 0, 0, 3, 2, b'a', b'b', 0, 0],
            ]),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            more in prop::collection::vec(any::<u8>(), 0..40),
        ) {
            let mut answer = good.to_vec();
            for (at, value) in changes {
                if !good.is_empty() {
                    answer[at.index(good.len())] = value;
                }
            }
            answer.extend(more);
            check::check(&answer);
        }
    }
}
