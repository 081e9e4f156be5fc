//! A blocking client of the outside hosts. It uses the calling thread's network namespace, and never retries.

use super::{DATABASE_PORT, ZONE};
use crate::blocking_http::{self, REQUEST_TIMEOUT};
use anyhow::{Context, Result, ensure};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use std::io::{BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::str::FromStr;
use std::sync::Arc;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

/// The two ends of a connection, as the outside host saw them.
#[derive(Debug, Clone, Copy)]
pub struct OutsideReply {
    /// The host's address.
    pub server: IpAddr,
    /// The source address.
    pub client: IpAddr,
}

impl FromStr for OutsideReply {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (server, client) = text.split_once(' ').with_context(|| format!("the reply is {text:?}"))?;
        Ok(OutsideReply { server: server.parse()?, client: client.parse()? })
    }
}

/// Hosts are named without the [`ZONE`].
#[derive(Debug, Clone)]
pub struct OutsideClient {
    nameserver: SocketAddr,
    tls: Arc<ClientConfig>,
}

impl OutsideClient {
    /// A client that trusts only this certificate.
    pub fn new(nameserver: IpAddr, certificate: &rcgen::Certificate) -> Result<Self> {
        let tls = sealane_trust::tls::web_client(std::slice::from_ref(certificate.der()))?;
        Ok(OutsideClient { nameserver: (nameserver, 53).into(), tls: Arc::new(tls) })
    }

    /// The IPv4 address of a host.
    pub fn resolve(&self, host: &str) -> Result<IpAddr> {
        let mut query = Message::query();
        query.queries.push(Query::query(Name::from_ascii(format!("{host}.{ZONE}."))?, RecordType::A));
        let response = Message::from_vec(&Self::udp(self.nameserver, &query.to_vec()?).context("DNS")?)?;
        let address = response.answers.iter().find_map(|record| record.data.ip_addr());
        address.with_context(|| format!("{host} has no address: {response}"))
    }

    /// Sends a datagram, and returns the reply.
    pub fn udp(to: SocketAddr, datagram: &[u8]) -> Result<Vec<u8>> {
        let (socket, mut buffer) = (UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?, [0; 1500]);
        socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        socket.connect(to)?;
        socket.send(datagram)?;
        let length = socket.recv(&mut buffer)?;
        Ok(buffer[..length].to_vec())
    }

    /// Sends a plaintext request for a host.
    pub fn http(&self, host: &str) -> Result<OutsideReply> {
        get(blocking_http::connect((self.resolve(host)?, 80).into())?, host)
    }

    /// Sends a request for a host over TLS.
    pub fn https(&self, host: &str) -> Result<OutsideReply> {
        self.https_at(self.resolve(host)?, host)
    }

    /// Like [`Self::https`], but connects to this address.
    pub fn https_at(&self, address: IpAddr, host: &str) -> Result<OutsideReply> {
        let tls = ClientConnection::new(Arc::clone(&self.tls), format!("{host}.{ZONE}").try_into()?)?;
        get(StreamOwned::new(tls, blocking_http::connect((address, 443).into())?), host)
    }

    /// Reads a host's greeting without sending a byte. Fails unless it comes from the dialled address.
    pub fn database(&self, host: &str) -> Result<()> {
        let address = self.resolve(host)?;
        let greeting = std::io::read_to_string(blocking_http::connect((address, DATABASE_PORT).into())?)?;
        ensure!(greeting.parse::<OutsideReply>()?.server == address, "{address} was dialled: {greeting}");
        Ok(())
    }
}

fn get(stream: impl Read + Write, host: &str) -> Result<OutsideReply> {
    let (status, body) = blocking_http::get(&mut BufReader::new(stream), &format!("{host}.{ZONE}"), "/", "")?;
    ensure!(status == 200, "{host} responds with status {status}: {body}");
    body.parse()
}
