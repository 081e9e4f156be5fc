//! Sends a check to an authorizer that listens on a loopback port of the proxy's own pod.

use crate::context::ProxyContext;
use crate::listen::plaintext_upstream::PlaintextUpstream;
use futures::future::BoxFuture;
use sealane_http::{
    ConnectFuture, ConnectionPool, Dispatch, EndpointSelector, ProxyError, ProxyErrorKind, RequestEvent,
    UpstreamStream,
};
use sealane_runtime::mutex::lock;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use tokio::net::TcpStream;

/// There is only one endpoint, so another attempt helps only if a pooled connection was closing.
const MAX_ATTEMPTS: usize = 3;

/// The connections to each port. A process serves one pod, and only its policies name ports.
static POOLS: Mutex<BTreeMap<u16, Arc<ConnectionPool>>> = Mutex::new(BTreeMap::new());

pub(super) struct InPodDispatch<'a> {
    context: &'a ProxyContext,
    address: SocketAddr,
    attempts: usize,
}

impl<'a> InPodDispatch<'a> {
    pub(super) fn new(context: &'a ProxyContext, port: u16) -> Self {
        InPodDispatch { context, address: (Ipv4Addr::LOCALHOST, port).into(), attempts: 0 }
    }
}

impl EndpointSelector for InPodDispatch<'_> {
    type Endpoint = ();

    fn pick(&mut self) -> Result<(Arc<ConnectionPool>, ()), ProxyError> {
        self.attempts += 1;
        if self.attempts > MAX_ATTEMPTS {
            return Err(ProxyError::new(ProxyErrorKind::Unavailable, "it refused every attempt"));
        }
        Ok((Arc::clone(lock(&POOLS).entry(self.address.port()).or_default()), ()))
    }

    fn connect(&self, (): &()) -> ConnectFuture {
        let address = self.address;
        Box::pin(async move {
            let connected = TcpStream::connect(address)
                .await
                .and_then(|stream| stream.set_nodelay(true).map(|()| stream));
            let stream = connected.map_err(|error| {
                ProxyError::new(ProxyErrorKind::Unavailable, &format!("cannot connect to {address}: {error}"))
            })?;
            Ok(Box::new(PlaintextUpstream::new(stream, None)) as Box<dyn UpstreamStream>)
        })
    }

    fn observe(&mut self, _: RequestEvent<'_>) {}
}

impl Dispatch for InPodDispatch<'_> {
    type Selector = Self;

    fn selector(&mut self) -> &mut Self {
        self
    }

    fn record(&mut self, _: RequestEvent<'_>) {}

    fn closes_connection(&self) -> bool {
        false
    }

    fn track_buffer(&self, flow: h2::FlowControl) -> BoxFuture<'static, ()> {
        self.context.memory_budget.track_until_revoked(self.address.to_string().into(), true, flow)
    }
}
