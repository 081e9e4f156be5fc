//! The PROXY protocol, in versions 1 and 2: the header in which a load balancer sends the client's address.
//!
//! Only configured source ranges are trusted, and all their connections must start with a header. From any other source a
//! header is rejected as invalid TLS. The admin port only skips a header, and never uses its address.

use crate::io::linger::reset_on_drop;
use crate::io::proxy_signature::PROXY_V2_SIGNATURE;
use crate::listen::conn_limit::ConnectionLimiter;
use crate::telemetry::reject_reason::RejectReason;
use crate::timeouts::HANDSHAKE_TIMEOUT;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The length of the fixed part, before the addresses.
const FIXED_HEADER_LEN: usize = 16;
/// The size limit after the fixed part. Addresses take 36 bytes, and load balancers add a few hundred in TLVs.
const MAX_PAYLOAD_LEN: usize = 2048;

/// The start of a header of version 1, and its size limit with the line's end.
const V1_PREFIX: &[u8] = b"PROXY ";
const MAX_V1_LEN: usize = 107;

/// A missing or invalid PROXY protocol header.
#[derive(Debug, thiserror::Error)]
enum ProxyHeaderError {
    #[error("it does not begin with a PROXY protocol header: enable the PROXY protocol on the load balancer")]
    NoHeader,
    #[error("its PROXY protocol header is damaged")]
    Damaged,
    #[error("its PROXY protocol header did not arrive within 5 s")]
    Timeout,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The origin of a connection, according to its PROXY protocol header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProxyHeaderSource {
    /// A client at this address.
    Client(SocketAddr),
    /// The load balancer itself.
    Balancer,
}

/// Reads the header, and returns the client's address; `None` for a health check.
///
/// # Errors
/// Returns why the connection is rejected. Dropping it then resets it.
pub(crate) async fn read_client_address(
    limiter: &ConnectionLimiter,
    stream: &mut TcpStream,
    from: SocketAddr,
) -> Result<Option<SocketAddr>, RejectReason> {
    let Ok(_announcing) = limiter.pending_proxy_headers.try_acquire() else {
        reset_on_drop(stream);
        return Err(RejectReason::TooManyConnections);
    };
    match timeout(HANDSHAKE_TIMEOUT, read_header(stream)).await.unwrap_or(Err(ProxyHeaderError::Timeout)) {
        Ok(Some(ProxyHeaderSource::Client(client))) => Ok(Some(client)),
        Ok(Some(ProxyHeaderSource::Balancer)) => Ok(Some(from)),
        Ok(None) => Ok(None),
        Err(error) => {
            tracing::debug!(%from, %error, "rejected a connection from a load balancer");
            reset_on_drop(stream);
            Err(match error {
                ProxyHeaderError::NoHeader | ProxyHeaderError::Damaged => RejectReason::InvalidProxyHeader,
                ProxyHeaderError::Timeout | ProxyHeaderError::Io(_) => RejectReason::NoProxyHeader,
            })
        }
    }
}

/// Reads exactly the header. Returns `None` if the load balancer closes without data, as in a health check.
async fn read_header(stream: &mut TcpStream) -> Result<Option<ProxyHeaderSource>, ProxyHeaderError> {
    let mut first = [0u8; 1];
    if stream.peek(&mut first).await? == 0 {
        return Ok(None);
    }
    // The first message of another protocol may be shorter than a header.
    let source = match first[0] {
        byte if byte == PROXY_V2_SIGNATURE[0] => read_v2(stream).await?,
        byte if byte == V1_PREFIX[0] => read_v1(stream).await?,
        _ => return Err(ProxyHeaderError::NoHeader),
    };
    let is_health_check = source == ProxyHeaderSource::Balancer && stream.peek(&mut first).await? == 0;
    Ok((!is_health_check).then_some(source))
}

async fn read_v2(stream: &mut TcpStream) -> Result<ProxyHeaderSource, ProxyHeaderError> {
    let mut head = [0u8; FIXED_HEADER_LEN];
    stream.read_exact(&mut head).await?;
    let (kind, length) = parse_fixed_header(&head)?;
    let mut rest = vec![0u8; length];
    stream.read_exact(&mut rest).await?;
    parse_source(kind, &rest)
}

async fn read_v1(stream: &mut TcpStream) -> Result<ProxyHeaderSource, ProxyHeaderError> {
    let (mut line, mut length) = ([0u8; MAX_V1_LEN], 0);
    while length < MAX_V1_LEN && !line[..length].ends_with(b"\n") {
        let rest = &mut line[length..];
        let arrived = stream.peek(rest).await?;
        let wanted =
            rest[..arrived].iter().position(|byte| *byte == b'\n').map_or(arrived.max(1), |end| end + 1);
        length += stream.read_exact(&mut rest[..wanted]).await?;
        if !line.starts_with(&V1_PREFIX[..length.min(V1_PREFIX.len())]) {
            return Err(ProxyHeaderError::NoHeader);
        }
    }
    parse_v1(&line[..length]).ok_or(ProxyHeaderError::Damaged)
}

/// Parses a line such as `PROXY TCP4 192.0.2.7 192.0.2.1 4096 80`, with its CRLF.
fn parse_v1(line: &[u8]) -> Option<ProxyHeaderSource> {
    let fields = str::from_utf8(line.strip_prefix(V1_PREFIX)?.strip_suffix(b"\r\n")?).ok()?;
    match Vec::from_iter(fields.split(' '))[..] {
        ["UNKNOWN", ..] => Some(ProxyHeaderSource::Balancer),
        [family @ ("TCP4" | "TCP6"), address, _, port, _] => {
            let client = SocketAddr::new(address.parse().ok()?, port.parse().ok()?);
            (client.is_ipv4() == (family == "TCP4")).then_some(ProxyHeaderSource::Client(client))
        }
        _ => None,
    }
}

/// Discards the header if the connection begins with one, and returns whether it did.
///
/// # Errors
/// Fails if the header is damaged, or on a socket error.
pub(crate) async fn skip_header(stream: &mut TcpStream) -> io::Result<bool> {
    let mut first = [0u8; V1_PREFIX.len()];
    // No HTTP method begins with the first byte of version 2's signature. A load balancer sends a header in one piece.
    if stream.peek(&mut first).await? == 0 || first[0] != PROXY_V2_SIGNATURE[0] && first != V1_PREFIX {
        return Ok(false);
    }
    read_header(stream).await.map(|_| true).map_err(io::Error::other)
}

/// The address family of the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProxyHeaderFamily {
    V4,
    V6,
    /// The header carries no addresses, so the connection's own addresses apply.
    Local,
}

/// Parses the fixed part into the address family and the payload length.
fn parse_fixed_header(head: &[u8; FIXED_HEADER_LEN]) -> Result<(ProxyHeaderFamily, usize), ProxyHeaderError> {
    let [.., command, family, high, low] = *head;
    if head[..PROXY_V2_SIGNATURE.len()] != PROXY_V2_SIGNATURE {
        return Err(ProxyHeaderError::NoHeader);
    }
    let (kind, addresses) = match (command, family) {
        (0x21, 0x11) => (ProxyHeaderFamily::V4, 12),
        (0x21, 0x21) => (ProxyHeaderFamily::V6, 36),
        (0x20, _) | (0x21, 0x00) => (ProxyHeaderFamily::Local, 0),
        _ => return Err(ProxyHeaderError::Damaged),
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if (addresses..=MAX_PAYLOAD_LEN).contains(&length) {
        Ok((kind, length))
    } else {
        Err(ProxyHeaderError::Damaged)
    }
}

fn parse_source(kind: ProxyHeaderFamily, rest: &[u8]) -> Result<ProxyHeaderSource, ProxyHeaderError> {
    // Layout: source address, destination address, source port, destination port.
    let (address, port): (IpAddr, _) = match kind {
        ProxyHeaderFamily::Local => return Ok(ProxyHeaderSource::Balancer),
        ProxyHeaderFamily::V4 => (Ipv4Addr::from(part::<4>(rest, 0)?).into(), part::<2>(rest, 8)?),
        ProxyHeaderFamily::V6 => (Ipv6Addr::from(part::<16>(rest, 0)?).into(), part::<2>(rest, 32)?),
    };
    Ok(ProxyHeaderSource::Client(SocketAddr::new(address, u16::from_be_bytes(port))))
}

fn part<const N: usize>(rest: &[u8], at: usize) -> Result<[u8; N], ProxyHeaderError> {
    let part = rest.get(at..).and_then(<[u8]>::first_chunk::<N>);
    part.copied().ok_or(ProxyHeaderError::Damaged)
}

#[cfg(any(test, fuzzing))]
pub(crate) mod check;

#[cfg(test)]
mod tests {
    use super::check::{check, header, read};
    use super::*;
    use proptest::prelude::*;

    fn head(command: u8, family: u8, length: u16) -> [u8; FIXED_HEADER_LEN] {
        let mut head = [0u8; FIXED_HEADER_LEN];
        head[..12].copy_from_slice(&PROXY_V2_SIGNATURE);
        (head[12], head[13]) = (command, family);
        head[14..].copy_from_slice(&length.to_be_bytes());
        head
    }

    #[test]
    fn a_header_names_the_client_or_is_refused() {
        let read = |head: [u8; FIXED_HEADER_LEN], rest: &[u8]| {
            parse_fixed_header(&head)
                .and_then(|(kind, _)| parse_source(kind, rest))
                .map_err(|error| error.to_string())
        };
        let v4 = [192, 0, 2, 7, 10, 0, 0, 1, 0x1f, 0x90, 0x3c, 0x53];
        assert_eq!(
            read(head(0x21, 0x11, 12), &v4),
            Ok(ProxyHeaderSource::Client("192.0.2.7:8080".parse().unwrap()))
        );
        let mut v6 = [0u8; 36];
        (v6[0], v6[1], v6[15], v6[33]) = (0x20, 0x01, 9, 80);
        assert_eq!(
            read(head(0x21, 0x21, 36), &v6),
            Ok(ProxyHeaderSource::Client("[2001::9]:80".parse().unwrap()))
        );
        for local in [head(0x20, 0x00, 0), head(0x20, 0x11, 12), head(0x21, 0x00, 0)] {
            assert_eq!(read(local, &[]), Ok(ProxyHeaderSource::Balancer));
        }
        let damaged = Err("its PROXY protocol header is damaged".to_owned());
        for bad in [
            head(0x21, 0x11, 11),
            head(0x21, 0x21, 35),
            head(0x11, 0x11, 12),
            head(0x21, 0x12, 12),
            head(0x21, 0x11, 2049),
        ] {
            assert_eq!(read(bad, &v4), damaged);
        }
        let tls = read([22; FIXED_HEADER_LEN], &v4).unwrap_err();
        assert!(tls.contains("does not begin with a PROXY protocol header"), "{tls}");
    }

    proptest! {
        #[test]
        fn client_address_round_trips(
            address: IpAddr,
            port: u16,
            more in prop::collection::vec(any::<u8>(), 0..9),
        ) {
            let client = SocketAddr::new(address, port);
            let whole = header(client);
            prop_assert_eq!(read(&[&whole[..], &more].concat()), Some(ProxyHeaderSource::Client(client)));
            for length in 0..whole.len() {
                prop_assert_eq!(read(&whole[..length]), None, "{} bytes", length);
            }
        }

        #[test]
        fn a_damaged_header_is_refused_or_read_within_its_bounds(
            address: IpAddr,
            changes in prop::collection::vec((12usize..FIXED_HEADER_LEN, any::<u8>()), 0..3),
            more in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let mut bytes = [header(SocketAddr::new(address, 80)), more].concat();
            for (at, value) in changes {
                bytes[at] = value;
            }
            check(&bytes);
        }
    }
}
