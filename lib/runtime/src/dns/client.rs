//! Looks up a name: for each search domain, asks the nameservers in order for both address families.
//!
//! Invariant: a nameserver is asked only after those before it have failed. A later one may not know the cluster's names.

use super::response::{DnsResponse, QueryOutcome};
use super::transport;
use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RecordType};
use sealane_core::net::resolv_conf::ResolvConf;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The timeout for a nameserver whose last query got no response. Otherwise each search domain would wait for its whole timeout.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_millis(250);
/// After this time, or with its next response, such a nameserver gets its whole timeout again.
const UNRESPONSIVE_TTL: Duration = Duration::from_secs(30);
/// How long to wait for the AAAA response once the A response has addresses. It allows one retry.
const TIMEOUT_AFTER_ADDRESSES: Duration = Duration::from_millis(1500);
/// How long to wait for the AAAA response once the A response has denied the name. Each search domain may take this long.
const TIMEOUT_AFTER_NXDOMAIN: Duration = Duration::from_millis(200);

/// Why a name has no address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// The nameservers know no address.
    #[error("DNS has no address for the name")]
    NotFound,
    /// The nameservers failed or timed out.
    #[error("no nameserver of resolv.conf gave an answer")]
    Unavailable,
    /// The limit on concurrent lookups is reached.
    #[error("too many DNS lookups are in progress")]
    Overloaded,
}

// `DnsCache` keeps only the kind of an error.
impl From<ResolveError> for ErrorKind {
    fn from(error: ResolveError) -> Self {
        match error {
            ResolveError::NotFound => ErrorKind::NotFound,
            ResolveError::Unavailable => ErrorKind::TimedOut,
            ResolveError::Overloaded => ErrorKind::ResourceBusy,
        }
    }
}

impl From<ErrorKind> for ResolveError {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::NotFound => ResolveError::NotFound,
            ErrorKind::ResourceBusy => ResolveError::Overloaded,
            _ => ResolveError::Unavailable,
        }
    }
}

/// Whether a search gives unresponsive nameservers only the [`UNRESPONSIVE_TIMEOUT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlyFailover {
    Allowed,
    /// Allowed, and that timeout has expired in this search.
    Used,
    Forbidden,
}

/// Sees each response that a [`DnsClient`] accepts, before the lookup returns.
pub trait ResponseObserver: std::fmt::Debug + Send + Sync {
    /// Must not block.
    fn observe(&self, response: &DnsResponse);
}

/// A DNS client without a cache.
#[derive(Debug)]
pub struct DnsClient {
    mark: Option<u32>,
    observer: Option<Arc<dyn ResponseObserver>>,
    /// Since when each unresponsive nameserver has not responded.
    unresponsive: Mutex<BTreeMap<SocketAddr, Instant>>,
}

impl DnsClient {
    /// `mark` sets the `SO_MARK` of the client's sockets.
    #[must_use]
    pub const fn new(mark: Option<u32>) -> Self {
        DnsClient { mark, observer: None, unresponsive: Mutex::new(BTreeMap::new()) }
    }

    /// Shows the responses to an observer.
    #[must_use]
    pub fn with_observer(self, observer: Arc<dyn ResponseObserver>) -> Self {
        DnsClient { observer: Some(observer), ..self }
    }

    /// The addresses of the first name in the search order that has any, IPv4 first.
    ///
    /// # Errors
    /// Fails if there is no such name, or the nameservers fail.
    pub async fn look_up(&self, conf: &ResolvConf, name: &str) -> Result<Vec<IpAddr>, ResolveError> {
        let mut failover = EarlyFailover::Allowed;
        match self.search(conf, name, &mut failover).await {
            // The nameserver that got the short timeout may be the only one that knows the name.
            Err(_) if failover == EarlyFailover::Used => {
                self.search(conf, name, &mut EarlyFailover::Forbidden).await
            }
            result => result,
        }
    }

    async fn search(
        &self,
        conf: &ResolvConf,
        name: &str,
        failover: &mut EarlyFailover,
    ) -> Result<Vec<IpAddr>, ResolveError> {
        let (mut error, mut skips_search_domains) = (ResolveError::NotFound, false);
        for candidate in conf.candidates(name) {
            if skips_search_domains && candidate.has_search_domain {
                continue;
            }
            // A search domain may make the name too long. Raw labels may begin with a hyphen, as they may with glibc.
            let labels = candidate.name.split_terminator('.').map(str::as_bytes);
            let Ok(name) = Name::from_labels(labels) else { continue };
            match self.query_nameservers(conf, &name, failover).await {
                QueryOutcome::Addresses(found) => return Ok(found),
                QueryOutcome::AliasOnly => return Err(ResolveError::NotFound),
                QueryOutcome::NxDomain | QueryOutcome::NoData => {}
                QueryOutcome::ServFail => error = ResolveError::Unavailable,
                QueryOutcome::Refused | QueryOutcome::Unreachable | QueryOutcome::TimedOut => {
                    error = ResolveError::Unavailable;
                    skips_search_domains |= candidate.has_search_domain;
                }
            }
        }
        Err(error)
    }

    /// The first conclusive outcome, or else the most informative failure.
    async fn query_nameservers(
        &self,
        conf: &ResolvConf,
        name: &Name,
        failover: &mut EarlyFailover,
    ) -> QueryOutcome {
        let mut order = conf.nameservers.clone();
        if conf.rotate && !order.is_empty() {
            order.rotate_left(rand::random_range(0..conf.nameservers.len()));
        }
        let mut best = QueryOutcome::TimedOut;
        for round in 0..conf.attempts {
            for (at, &nameserver) in order.iter().enumerate() {
                let fails_over_early = round == 0
                    && *failover != EarlyFailover::Forbidden
                    && self.is_unresponsive(nameserver)
                    && order[at + 1..].iter().any(|next| !self.is_unresponsive(*next));
                let limit = if fails_over_early { UNRESPONSIVE_TIMEOUT } else { conf.timeout };
                let outcome = self.query_both_families(conf, nameserver, name, limit).await;
                self.record(nameserver, &outcome);
                if fails_over_early && outcome == QueryOutcome::TimedOut {
                    *failover = EarlyFailover::Used;
                }
                if outcome.is_conclusive() {
                    return outcome;
                }
                tracing::debug!(%nameserver, %name, ?outcome, "a DNS query failed");
                best = best.min(outcome);
            }
        }
        best
    }

    /// Sends the A and the AAAA query. Some firewalls drop AAAA queries, so the A response limits the wait for the other.
    async fn query_both_families(
        &self,
        conf: &ResolvConf,
        nameserver: SocketAddr,
        name: &Name,
        limit: Duration,
    ) -> QueryOutcome {
        let query = |kind| {
            Box::pin(within(limit, async move {
                let question = Query::query(name.clone(), kind);
                let response = transport::exchange(conf, nameserver, self.mark, question).await;
                if let (Ok(response), Some(observer)) = (&response, &self.observer) {
                    observer.observe(response);
                }
                response.as_ref().map_or(QueryOutcome::Unreachable, QueryOutcome::of)
            }))
        };
        if conf.no_aaaa {
            return query(RecordType::A).await;
        }
        let (mut v4, mut v6) = (query(RecordType::A), query(RecordType::AAAA));
        tokio::select! {
            biased;
            first = &mut v4 => {
                let limit = match first {
                    QueryOutcome::Addresses(_) => TIMEOUT_AFTER_ADDRESSES,
                    QueryOutcome::NxDomain => TIMEOUT_AFTER_NXDOMAIN,
                    _ => limit,
                };
                QueryOutcome::merge(first, within(limit, v6).await)
            }
            // An IPv6 address may be unreachable, and some nameservers deny an existing name in their AAAA response (RFC 4074).
            first = &mut v6 => QueryOutcome::merge(v4.await, first),
        }
    }

    fn record(&self, nameserver: SocketAddr, outcome: &QueryOutcome) {
        if *outcome == QueryOutcome::TimedOut {
            self.unresponsive().entry(nameserver).or_insert_with(Instant::now);
        } else {
            self.unresponsive().remove(&nameserver);
        }
    }

    fn is_unresponsive(&self, nameserver: SocketAddr) -> bool {
        self.unresponsive().contains_key(&nameserver)
    }

    fn unresponsive(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Instant>> {
        // Ignore poisoning: no update under this lock can be left half done.
        let mut all = self.unresponsive.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, since| since.elapsed() < UNRESPONSIVE_TTL);
        all
    }
}

async fn within(limit: Duration, query: impl Future<Output = QueryOutcome>) -> QueryOutcome {
    timeout(limit, query).await.unwrap_or(QueryOutcome::TimedOut)
}
