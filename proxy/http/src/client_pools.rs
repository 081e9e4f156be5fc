//! The upstream HTTP/2 connections of one client connection.
//!
//! Servers have limits for each connection: on running streams, unread data, resets and pings. So a client has its own
//! connections to each endpoint, which close when it leaves. It uses shared ones only if it gets no [`IsolationPermit`].

use crate::error::ProxyError;
use crate::event::{AttemptFailure, RequestEvent};
use crate::limits::Limits;
use crate::pool::ConnectionPool;
use crate::pool::http2::{
    Checkout, CheckoutError, ClientPings, Http2Pool, IsolationPermit, NewConnection, PendingConnection,
    PendingPongs, Pinger, StreamPermit, lock,
};
use crate::selector::EndpointSelector;
use futures::FutureExt;
use http::Request;
use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

/// What the pseudo-headers add to the size of a head at most, apart from their target and authority.
const PSEUDO_HEADER_BYTES: usize = 256;

/// About the memory of a head. Each header has an overhead of 32 bytes, as in SETTINGS_MAX_HEADER_LIST_SIZE.
pub(crate) fn head_size(head: &Request<()>) -> usize {
    let headers = head.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 32);
    let authority = head.uri().authority().map_or(0, |authority| authority.as_str().len());
    PSEUDO_HEADER_BYTES
        + authority
        + headers.sum::<usize>()
        + head.uri().path_and_query().map_or(0, |target| target.as_str().len())
}

/// The HTTP/2 pools of one client connection, one for each endpoint.
pub struct ClientPools {
    limits: Limits,
    /// `None` for a client that always shares.
    pings: Option<Arc<ClientPings>>,
    pools: Mutex<PoolList>,
}

/// Each pool with the common pool of its endpoint, which identifies that endpoint.
type PoolList = Vec<(Weak<ConnectionPool>, Arc<Http2Pool>)>;

/// Adds a pool, and removes those without connections.
fn add_pool(pools: &mut PoolList, endpoint: Weak<ConnectionPool>) -> Arc<Http2Pool> {
    let pool = Arc::default();
    pools.retain(|(_, pool)| !pool.is_empty());
    pools.push((endpoint, Arc::clone(&pool)));
    pool
}

/// The state of a request's checkout between polls.
#[derive(Default)]
pub(crate) struct PendingCheckout {
    opening: Option<PendingConnection>,
    /// Whether that connection is only for this request.
    is_single_use: bool,
}

impl fmt::Debug for ClientPools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientPools").finish_non_exhaustive()
    }
}

impl ClientPools {
    /// The empty pools of a new client.
    #[must_use]
    pub fn isolated(limits: Limits) -> Self {
        ClientPools { pings: Some(Arc::default()), ..Self::shared(limits) }
    }

    /// For a public client, and for a request without a client connection, such as a mirror's.
    pub(crate) fn shared(limits: Limits) -> Self {
        ClientPools { limits, pings: None, pools: Mutex::default() }
    }

    fn checkout_own(
        &self,
        endpoint: &Arc<ConnectionPool>,
        new: impl FnOnce() -> Option<NewConnection>,
    ) -> Option<Checkout> {
        let mut pools = lock(&self.pools);
        if let Some((_, pool)) = pools.iter().find(|(of, _)| of.as_ptr() == Arc::as_ptr(endpoint)) {
            return pool.checkout(new);
        }
        let new = new()?;
        add_pool(&mut pools, Arc::downgrade(endpoint)).checkout(|| Some(new))
    }

    fn new_connection<S: EndpointSelector>(
        &self,
        selector: &S,
        (pool, endpoint): &(Arc<ConnectionPool>, S::Endpoint),
        owner: Option<(IsolationPermit, Arc<ClientPings>)>,
    ) -> NewConnection {
        NewConnection {
            connect: selector.connect(endpoint),
            limits: self.limits,
            endpoint: Arc::clone(pool),
            owner,
        }
    }

    /// Reserves a stream to a picked endpoint. `pending` is the caller's state between polls, and begins as `None`.
    pub(crate) fn poll_checkout<S: EndpointSelector>(
        &self,
        selector: &S,
        picked @ (pool, _): &(Arc<ConnectionPool>, S::Endpoint),
        pending: &mut Option<PendingConnection>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamPermit, CheckoutError>> {
        let new = |owner| Some(self.new_connection(selector, picked, owner));
        let new_own = || {
            let pings = self.pings.clone()?;
            new(Some((selector.isolation_permit()?, pings)))
        };
        loop {
            if let Some(opening) = pending
                && let Some(permit) = ready!(opening.poll_unpin(cx))?.reserve(false)
            {
                return Poll::Ready(Ok(permit));
            }
            let checkout = self.checkout_own(pool, new_own).or_else(|| pool.http2.checkout(|| new(None)));
            match checkout.expect("a shared pool may always open a connection") {
                Checkout::Stream(permit) => return Poll::Ready(Ok(permit)),
                Checkout::Pending(opening) => *pending = Some(opening),
            }
        }
    }

    /// Like [`Self::poll_checkout`], but a head above the server's announced limit gets a connection for itself. Some servers
    /// accept such a head, and others close the connection with all its streams. The client cannot know the limit.
    pub(crate) fn poll_checkout_for_head<S: EndpointSelector>(
        &self,
        head_bytes: usize,
        selector: &S,
        picked: &(Arc<ConnectionPool>, S::Endpoint),
        PendingCheckout { opening, is_single_use }: &mut PendingCheckout,
        cx: &mut Context<'_>,
    ) -> Poll<Result<StreamPermit, CheckoutError>> {
        let permit = ready!(self.poll_checkout(selector, picked, opening, cx))?;
        if *is_single_use {
            permit.retire_connection();
        } else if head_bytes > permit.max_head_bytes() {
            let owner = self.pings.clone().map(|pings| (IsolationPermit::default(), pings));
            let pool = add_pool(&mut lock(&self.pools), Weak::new());
            if let Some(Checkout::Pending(own)) =
                pool.checkout(|| Some(self.new_connection(selector, picked, owner)))
            {
                (*opening, *is_single_use) = (Some(own), true);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(permit))
    }

    /// Finds an endpoint that accepts an HTTP/2 connection, and keeps that connection for the client's requests.
    ///
    /// # Errors
    /// Returns the error that a request would get.
    pub async fn preconnect(&self, mut selector: impl EndpointSelector) -> Result<(), ProxyError> {
        loop {
            let (picked, mut pending, picker) = (selector.pick()?, None, &mut selector);
            match poll_fn(move |cx| self.poll_checkout(picker, &picked, &mut pending, cx)).await {
                Ok(_) => return Ok(()),
                Err(CheckoutError::Final(error)) => return Err(error),
                Err(CheckoutError::Refused(error)) => {
                    selector.observe(RequestEvent::Failed(AttemptFailure::Refused(&error)));
                    selector.observe(RequestEvent::Resent);
                }
            }
        }
    }

    /// Whether a server with open streams has not answered the client's last ping.
    pub(crate) fn has_unresponsive_server(&self) -> bool {
        let pools = lock(&self.pools);
        let mut connections = pools.iter().flat_map(|(_, pool)| pool.connections());
        connections.any(|connection| connection.active_pinger().is_some_and(Pinger::is_unresponsive))
    }

    /// Records that the client gets response data. Its server may have sent that long ago.
    pub(crate) fn record_data_to_client(&self) {
        self.pings.iter().for_each(|pings| pings.end_run());
    }

    /// Whether a server has closed a connection because of the client's pings.
    pub(crate) fn has_too_many_pings(&self) -> bool {
        self.pings.as_ref().is_some_and(|pings| pings.is_too_frequent())
    }

    /// Passes a ping of the client to the servers at which it has open streams.
    pub(crate) fn forward_ping(&self) -> PendingPongs {
        let pools = lock(&self.pools);
        let connections = pools.iter().flat_map(|(_, pool)| pool.connections());
        self.pings.as_ref().map(|pings| pings.forward(connections)).unwrap_or_default()
    }
}
