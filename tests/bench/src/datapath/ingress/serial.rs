//! A Gateway with one route and one worker, and a client with one request in flight, for counting instructions.

use super::MeasuredProxy;
use super::client::{http2_request, send_http2_request};
use super::gateway::SealaneGateway;
use super::setup::{self, ProxySetup};
use super::tls::TlsStream;
use crate::datapath::backend::{BenchBackend, response_buffer};
use crate::datapath::load::send_request;
use anyhow::Result;
use bytes::Bytes;
use sealane_demo::harness::LocalLab;
use sealane_demo::harness::ingress::HOST;
use sealane_lab::https_client::HttpVersion;
use std::path::PathBuf;

enum Connection {
    Http1(Box<TlsStream>),
    Http2(h2::client::SendRequest<Bytes>),
}

pub(in crate::datapath) struct SerialClient {
    connection: Connection,
    gateway: SealaneGateway,
    _backend: BenchBackend,
}

impl SerialClient {
    pub(in crate::datapath) async fn start(
        lab: &LocalLab,
        proxy: PathBuf,
        version: HttpVersion,
    ) -> Result<Self> {
        let setup = ProxySetup::generate(lab, 1)?;
        let _backend = BenchBackend::start(setup.backend.into())?;
        let gateway = SealaneGateway::start(lab, proxy, &setup).await?;
        let process = std::slice::from_ref(gateway.proxy()?);
        let target = MeasuredProxy::ready("Sealane", process, gateway.entry(), &setup).await?.target;
        let connection = match version {
            HttpVersion::Http1 => Connection::Http1(Box::new(target.connect().await?)),
            HttpVersion::Http2 => Connection::Http2(target.connect_http2().await?),
        };
        Ok(SerialClient { connection, gateway, _backend })
    }

    /// The ID of the Gateway's process.
    pub(in crate::datapath) fn process(&self) -> Result<u32> {
        Ok(self.gateway.proxy()?.id())
    }

    pub(in crate::datapath) async fn request(&mut self) -> Result<()> {
        match &mut self.connection {
            Connection::Http1(stream) => {
                send_request(stream, &setup::request(HOST, "/"), &mut response_buffer()).await
            }
            Connection::Http2(sender) => send_http2_request(sender.clone(), http2_request()?).await,
        }
    }
}
