//! PROXY protocol version 2: the header in which a load balancer sends the client's address.
//!
//! Only configured source ranges are trusted, and all their connections must start with a header. From any other source a
//! header is rejected as invalid TLS. The admin port only skips a header, and never uses its address.

use crate::context::Context;
use crate::io::linger::reset_on_drop;
use crate::listen::conn_limit::Gate;
use crate::timeouts::HANDSHAKE;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The length of the fixed part, before the addresses.
const HEAD: usize = 16;
/// The size limit after the fixed part. Addresses take 36 bytes, and load balancers add a few hundred in TLVs.
const MAX_REST: usize = 2048;

/// A missing or invalid PROXY protocol header.
#[derive(Debug, thiserror::Error)]
enum Unannounced {
    #[error(
        "it does not begin with a PROXY protocol header of version 2: enable PROXY protocol v2 on the load balancer"
    )]
    NoHeader,
    #[error("its PROXY protocol header is damaged")]
    Damaged,
    #[error("its PROXY protocol header did not arrive within 5 s")]
    TooSlow,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The origin of a connection, according to its PROXY protocol header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Whose {
    /// A client at this address.
    Client(SocketAddr),
    /// The load balancer itself.
    Own,
}

/// Reads the header, and returns the connection with its client's address. Returns `None` for a health check or a rejected
/// connection.
pub(crate) async fn client(
    context: &Context,
    gate: &Arc<Gate>,
    mut stream: TcpStream,
    from: SocketAddr,
) -> Option<(TcpStream, SocketAddr)> {
    let Ok(_announcing) = gate.announcing.try_acquire() else {
        context.metrics.turned_away("too_many_connections");
        reset_on_drop(&stream);
        return None;
    };
    match timeout(HANDSHAKE, announced(&mut stream)).await.unwrap_or(Err(Unannounced::TooSlow)) {
        Ok(Some(Whose::Client(client))) => Some((stream, client)),
        Ok(Some(Whose::Own)) => Some((stream, from)),
        Ok(None) => None,
        Err(error) => {
            tracing::debug!(%from, %error, "rejected a connection from a load balancer");
            context.metrics.turned_away("no_proxy_header");
            reset_on_drop(&stream);
            None
        }
    }
}

/// Reads exactly the header. Returns `None` if the load balancer closes without data, as in a health check.
async fn announced(stream: &mut TcpStream) -> Result<Option<Whose>, Unannounced> {
    let mut head = [0u8; HEAD];
    if stream.peek(&mut head[..1]).await? == 0 {
        return Ok(None);
    }
    stream.read_exact(&mut head).await?;
    let (kind, length) = kind(&head)?;
    let mut rest = vec![0u8; length];
    stream.read_exact(&mut rest).await?;
    let whose = whose(kind, &rest)?;
    if whose == Whose::Own && stream.peek(&mut head[..1]).await? == 0 {
        return Ok(None);
    }
    Ok(Some(whose))
}

/// Discards the header if the connection begins with one, and returns whether it did.
///
/// # Errors
/// Fails if the header is damaged, or on a socket error.
pub(crate) async fn skip_header(stream: &mut TcpStream) -> io::Result<bool> {
    let mut first = [0u8; 1];
    // No HTTP method begins with the first byte of the PROXY protocol signature.
    if stream.peek(&mut first).await? == 0 || first[0] != SIGNATURE[0] {
        return Ok(false);
    }
    announced(stream).await.map(|_| true).map_err(io::Error::other)
}

/// The address family of the header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    V4,
    V6,
    /// No addresses: use those of the connection.
    Local,
}

/// Parses the fixed part into the address family and the payload length.
fn kind(head: &[u8; HEAD]) -> Result<(Kind, usize), Unannounced> {
    let [.., command, family, high, low] = *head;
    if head[..SIGNATURE.len()] != SIGNATURE {
        return Err(Unannounced::NoHeader);
    }
    let (kind, addresses) = match (command, family) {
        (0x21, 0x11) => (Kind::V4, 12),
        (0x21, 0x21) => (Kind::V6, 36),
        (0x20, _) | (0x21, 0x00) => (Kind::Local, 0),
        _ => return Err(Unannounced::Damaged),
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if (addresses..=MAX_REST).contains(&length) { Ok((kind, length)) } else { Err(Unannounced::Damaged) }
}

fn whose(kind: Kind, rest: &[u8]) -> Result<Whose, Unannounced> {
    // Layout: source address, destination address, source port, destination port.
    let (address, port): (IpAddr, _) = match kind {
        Kind::Local => return Ok(Whose::Own),
        Kind::V4 => (Ipv4Addr::from(part::<4>(rest, 0)?).into(), part::<2>(rest, 8)?),
        Kind::V6 => (Ipv6Addr::from(part::<16>(rest, 0)?).into(), part::<2>(rest, 32)?),
    };
    Ok(Whose::Client(SocketAddr::new(address, u16::from_be_bytes(port))))
}

fn part<const N: usize>(rest: &[u8], at: usize) -> Result<[u8; N], Unannounced> {
    let part = rest.get(at..).and_then(<[u8]>::first_chunk::<N>);
    part.copied().ok_or(Unannounced::Damaged)
}

#[cfg(any(test, fuzzing))]
pub(crate) mod check;

#[cfg(test)]
mod tests {
    use super::check::{check, header, read};
    use super::*;
    use proptest::prelude::*;

    fn head(command: u8, family: u8, length: u16) -> [u8; HEAD] {
        let mut head = [0u8; HEAD];
        head[..12].copy_from_slice(&SIGNATURE);
        (head[12], head[13]) = (command, family);
        head[14..].copy_from_slice(&length.to_be_bytes());
        head
    }

    #[test]
    fn a_header_names_the_client_or_is_refused() {
        let read = |head: [u8; HEAD], rest: &[u8]| {
            kind(&head).and_then(|(kind, _)| whose(kind, rest)).map_err(|error| error.to_string())
        };
        let v4 = [192, 0, 2, 7, 10, 0, 0, 1, 0x1f, 0x90, 0x3c, 0x53];
        assert_eq!(read(head(0x21, 0x11, 12), &v4), Ok(Whose::Client("192.0.2.7:8080".parse().unwrap())));
        let mut v6 = [0u8; 36];
        (v6[0], v6[1], v6[15], v6[33]) = (0x20, 0x01, 9, 80);
        assert_eq!(read(head(0x21, 0x21, 36), &v6), Ok(Whose::Client("[2001::9]:80".parse().unwrap())));
        for local in [head(0x20, 0x00, 0), head(0x20, 0x11, 12), head(0x21, 0x00, 0)] {
            assert_eq!(read(local, &[]), Ok(Whose::Own));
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
        let tls = read([22; HEAD], &v4).unwrap_err();
        assert!(tls.contains("does not begin with a PROXY protocol header"), "{tls}");
    }

    proptest! {
        #[test]
        fn any_client_is_read_as_it_was_written(
            address: IpAddr,
            port: u16,
            more in prop::collection::vec(any::<u8>(), 0..9),
        ) {
            let client = SocketAddr::new(address, port);
            let whole = header(client);
            prop_assert_eq!(read(&[&whole[..], &more].concat()), Some(Whose::Client(client)));
            for length in 0..whole.len() {
                prop_assert_eq!(read(&whole[..length]), None, "{} bytes", length);
            }
        }

        #[test]
        fn a_damaged_header_is_refused_or_read_within_its_bounds(
            address: IpAddr,
            changes in prop::collection::vec((12usize..HEAD, any::<u8>()), 0..3),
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
