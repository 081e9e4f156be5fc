//! A client's connection in the protocol of a cell.

use super::catalog::{Cell, Direction, Protocol};
use crate::datapath::backend::sized;
use crate::datapath::load::open;
use anyhow::Result;
use sealane_lab::grpc::EchoClient;
use std::net::SocketAddr;
use tokio::net::TcpStream;

#[derive(Debug)]
pub(super) enum Connection {
    Http1(TcpStream),
    Grpc(EchoClient),
}

impl Connection {
    pub(super) async fn open(protocol: Protocol, entry: SocketAddr) -> Result<Self> {
        Ok(match protocol {
            Protocol::Http1 | Protocol::Tcp => Connection::Http1(open(entry).await?),
            Protocol::Grpc => Connection::Grpc(EchoClient::connect(entry).await?),
        })
    }

    /// Sends the cell's request, and reads the whole response.
    pub(super) async fn request(&mut self, cell: &Cell) -> Result<()> {
        let (request_bytes, response_bytes) = match cell.direction {
            Direction::Download => (0, cell.body_bytes),
            Direction::Upload => (cell.body_bytes, 0),
        };
        match self {
            Connection::Http1(stream) => sized::exchange(stream, request_bytes, response_bytes).await,
            Connection::Grpc(client) => client.sized(request_bytes, response_bytes).await,
        }
    }
}
