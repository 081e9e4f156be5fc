//! Tries a host's other addresses if the dialled one fails or is slow. The client cannot, because its `connect` has succeeded.
//!
//! Invariant: a connection falls back only to an address that belongs to a name of the dialled one, and that the policies allow.

use super::decision::{EgressCall, MAX_ADDRESSES, has_address, is_outside_cluster};
use super::dial::connect_any;
use super::sniff;
use crate::context::ProxyContext;
use crate::timeouts::ADDRESS_HEDGE_DELAY;
use futures::future::join_all;
use sealane_route::egress::{EgressPath, HostName, is_host_local};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// How long to wait for a client's first bytes. A client that speaks first sends them at once.
const PEEK_TIMEOUT: Duration = Duration::from_millis(250);
/// The most names of the dialled address that are resolved.
const MAX_NAMES: usize = 8;

/// Where the name of the host comes from.
#[derive(Clone, Copy)]
pub(super) enum FallbackName<'a> {
    /// The policies have allowed the connection with this claimed name.
    Checked(Option<&'a HostName>),
    /// The client's bytes pass unchecked, so the name in them allows nothing.
    Unread(&'a TcpStream),
}

/// The last addresses that a call has reached instead of the dialled one. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct UsedFallbacks(Arc<Mutex<Vec<SocketAddr>>>);

impl UsedFallbacks {
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn record(&self, address: SocketAddr) {
        let mut used = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        used.retain(|other| *other != address);
        used.truncate(MAX_ADDRESSES - 1);
        used.insert(0, address);
    }
}

/// Waits for `first`, the attempt for the dialled address, or for a fallback. If all fail, the error is that of `first`.
pub(super) async fn connect(
    context: &ProxyContext,
    dialled: SocketAddr,
    name: FallbackName<'_>,
    used: &UsedFallbacks,
    first: impl Future<Output = io::Result<TcpStream>>,
) -> io::Result<TcpStream> {
    let mut first = pin!(first);
    let fallback = || {
        Box::pin(async move {
            let stream = connect_any(context, &addresses(context, dialled, name).await).await.ok()?;
            used.record(stream.peer_addr().ok()?);
            Some(stream)
        })
    };
    match timeout(ADDRESS_HEDGE_DELAY, &mut first).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => fallback().await.ok_or(error),
        Err(_) => {
            let mut fallback = fallback();
            tokio::select! {
                biased;
                result = &mut first => match result {
                    Ok(stream) => Ok(stream),
                    Err(error) => fallback.await.ok_or(error),
                },
                other = &mut fallback => match other {
                    Some(stream) => Ok(stream),
                    None => first.await,
                },
            }
        }
    }
}

/// The addresses to try instead of the dialled one.
pub(super) async fn addresses(
    context: &ProxyContext,
    dialled: SocketAddr,
    source: FallbackName<'_>,
) -> Vec<SocketAddr> {
    let claimed = match source {
        FallbackName::Checked(name) => name.cloned(),
        FallbackName::Unread(client) => {
            timeout(PEEK_TIMEOUT, sniff::peek_name(client, &context.http_limits)).await.ok().flatten()
        }
    };
    let (names, checked_name) = match claimed {
        Some(name) if has_address(context, &name, dialled.ip()).await => {
            (vec![name.clone()], matches!(source, FallbackName::Checked(_)).then_some(name))
        }
        _ => (possible_names(context, dialled), None),
    };
    let mut allowed = Vec::new();
    let others = common_addresses(context, &names).await.into_iter().filter(|it| *it != dialled.ip());
    for address in others.take(MAX_ADDRESSES) {
        let to = SocketAddr::new(address, dialled.port());
        if is_host_local(address) == is_host_local(dialled.ip())
            && is_outside_cluster(context, to).await
            && is_allowed(context, to, checked_name.clone()).await
        {
            allowed.push(to);
        }
    }
    allowed
}

/// The names that a client without a claim may have meant. If only rules for hosts allow the connection, it is one of those hosts.
fn possible_names(context: &ProxyContext, dialled: SocketAddr) -> Vec<HostName> {
    let (names, snapshot) = (context.resolver.pod_names_of(dialled.ip()), context.current.load());
    let is_needed = |name: &&HostName| {
        !snapshot.egress.allows_address(dialled) && snapshot.egress.is_tcp_host(name, dialled.port())
    };
    let listed: Vec<_> = names.iter().filter(is_needed).cloned().collect();
    if listed.is_empty() { names } else { listed }
}

/// The addresses that all these names have. The client may have meant any of them, such as one replica of a database.
async fn common_addresses(context: &ProxyContext, names: &[HostName]) -> Vec<IpAddr> {
    let answers = join_all(names.iter().take(MAX_NAMES).map(|name| context.resolver.resolve(name))).await;
    let Some(Ok(first)) = answers.first() else { return Vec::new() };
    let is_common =
        |address: &IpAddr| answers.iter().all(|it| it.as_ref().is_ok_and(|all| all.contains(address)));
    first.iter().copied().filter(is_common).collect()
}

async fn is_allowed(context: &ProxyContext, to: SocketAddr, checked_name: Option<HostName>) -> bool {
    let mut call = EgressCall::new(context, to);
    if checked_name.is_none() {
        return call.keeps_destination(context).await;
    }
    call.claimed_name = checked_name;
    let snapshot = context.current.load();
    match snapshot.egress.decide(&call.destination()).path {
        Ok(EgressPath::Dialled) => true,
        Ok(EgressPath::Resolved) => !is_host_local(to.ip()) || snapshot.egress.allows_address(to),
        Ok(EgressPath::Via(_)) | Err(_) => false,
    }
}
