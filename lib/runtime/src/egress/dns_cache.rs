//! A DNS cache in front of a resolver.
//!
//! Invariants: once a name has resolved, its last answer stays available, also while name servers fail or are silent. Lookups run
//! in the background, one at a time for each name, and finish even if their caller gives up.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// The minimum time between the starts of two lookups of a name. TTLs are ignored.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the start of a DNS lookup [`DnsCache::resolve_fresh`] still waits for it, if the name has cached
/// addresses.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the first lookup of a restored name may take before the restored addresses are used. They may be very old.
const RESTORED_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of cached names. The name with the oldest lookup is evicted.
const MAX_NAMES: usize = 4096;

type LookupFuture = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Caches the last DNS answer for each name.
pub struct DnsCache {
    lookup: Box<dyn Fn(String) -> LookupFuture + Send + Sync>,
    names: Mutex<BTreeMap<String, watch::Sender<CacheEntry>>>,
    addresses_changed: Arc<Notify>,
}

#[derive(Default)]
struct CacheEntry {
    /// The addresses of the last non-empty DNS answer.
    addresses: Vec<SocketAddr>,
    /// The error of the last DNS lookup, if it failed.
    error: Option<Arc<io::Error>>,
    lookup_started: Option<Instant>,
    is_in_flight: bool,
    /// Whether `addresses` are from an earlier process, and no lookup has ended yet.
    is_restored: bool,
}

/// Marks a DNS lookup as finished on drop, even if its task is cancelled.
struct LookupGuard(watch::Sender<CacheEntry>);

impl Drop for LookupGuard {
    fn drop(&mut self) {
        self.0.send_modify(|entry| entry.is_in_flight = false);
    }
}

impl std::fmt::Debug for DnsCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DnsCache").finish_non_exhaustive()
    }
}

impl DnsCache {
    /// The cache of this process, backed by [`crate::dns::resolve`].
    #[must_use]
    pub fn system() -> &'static Self {
        static SYSTEM: LazyLock<DnsCache> =
            LazyLock::new(|| DnsCache::new(|name| async move { crate::dns::resolve(&name, 0).await }));
        &SYSTEM
    }

    /// An empty cache backed by `lookup`. The ports in its answers are ignored.
    pub fn new<F>(lookup: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        DnsCache {
            lookup: Box::new(move |name| Box::pin(lookup(name))),
            names: Mutex::default(),
            addresses_changed: Arc::default(),
        }
    }

    /// Adds an address that an earlier process found for a name. It is used if the name's first lookup fails or is slow.
    pub fn restore(&self, host: &str, address: IpAddr) {
        self.entry(host).send_modify(|entry| {
            if entry.lookup_started.is_none() {
                entry.addresses.push(SocketAddr::new(address, 0));
                entry.is_restored = true;
            }
        });
    }

    /// The names that have addresses, the one with the latest lookup first.
    #[must_use]
    pub fn entries(&self) -> Vec<(String, Vec<IpAddr>)> {
        let names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all: Vec<_> =
            names.iter().filter(|(_, entry)| !entry.borrow().addresses.is_empty()).collect();
        all.sort_by_cached_key(|(_, entry)| std::cmp::Reverse(entry.borrow().lookup_started));
        let addresses = |entry: &CacheEntry| entry.addresses.iter().map(SocketAddr::ip).collect();
        all.into_iter().map(|(name, entry)| (name.clone(), addresses(&entry.borrow()))).collect()
    }

    /// Waits until a name has other addresses than at the previous return. Only one task may call it.
    pub async fn changed(&self) {
        self.addresses_changed.notified().await;
    }

    /// Returns the cached addresses at once, and refreshes them in the background. Waits only if the name has never resolved.
    ///
    /// # Errors
    /// Fails if the name has never resolved and its last lookup failed.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.resolve_within(host, port, Duration::ZERO).await
    }

    /// Like [`DnsCache::resolve`], but first waits briefly for the refresh.
    ///
    /// # Errors
    /// Fails if the name has never resolved and its last lookup failed.
    pub async fn resolve_fresh(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        self.resolve_within(host, port, REFRESH_TIMEOUT).await
    }

    async fn resolve_within(&self, host: &str, port: u16, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        let mut entry = self.refresh(host);
        let (is_cached, started, limit) = {
            let entry = entry.borrow();
            let limit = if entry.is_restored { RESTORED_TIMEOUT } else { limit };
            (!entry.addresses.is_empty(), entry.lookup_started, limit)
        };
        let finished = async { drop(entry.wait_for(|entry| !entry.is_in_flight).await) };
        match started.filter(|_| is_cached) {
            None => finished.await,
            Some(started) if started.elapsed() < limit => drop(timeout_at(started + limit, finished).await),
            Some(_) => drop(finished),
        }
        entry.borrow().answer(port)
    }

    /// Starts a background DNS lookup of the name, if one is due.
    fn refresh(&self, host: &str) -> watch::Receiver<CacheEntry> {
        let sender = self.entry(host);
        let receiver = sender.subscribe();
        if sender.send_if_modified(CacheEntry::start_lookup) {
            let (lookup, guard) = ((self.lookup)(host.to_owned()), LookupGuard(sender));
            let addresses_changed = Arc::clone(&self.addresses_changed);
            tokio::spawn(async move {
                let result = lookup.await;
                let before = guard.0.borrow().address_set();
                guard.0.send_modify(|entry| entry.store(result));
                if guard.0.borrow().address_set() != before {
                    addresses_changed.notify_one();
                }
                drop(guard);
            });
        }
        receiver
    }

    fn entry(&self, host: &str) -> watch::Sender<CacheEntry> {
        // Ignore poisoning: no update under this lock can be left half done.
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(entry) = names.get(host) {
            return entry.clone();
        }
        if names.len() >= MAX_NAMES {
            let oldest = names.iter().min_by_key(|(_, entry)| entry.borrow().lookup_started);
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                names.remove(&oldest);
            }
        }
        names.entry(host.to_owned()).or_default().clone()
    }
}

impl CacheEntry {
    fn start_lookup(&mut self) -> bool {
        let has_result = !self.addresses.is_empty() || self.error.is_some();
        let is_recent = self.lookup_started.is_some_and(|started| started.elapsed() < REFRESH_INTERVAL);
        if self.is_in_flight || has_result && is_recent {
            return false;
        }
        (self.is_in_flight, self.lookup_started) = (true, Some(Instant::now()));
        true
    }

    /// The addresses without their order, which many nameservers rotate.
    fn address_set(&self) -> BTreeSet<IpAddr> {
        self.addresses.iter().map(SocketAddr::ip).collect()
    }

    fn store(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.is_restored = false;
        match result {
            Ok(addresses) if addresses.is_empty() => self.error = Some(Arc::new(no_address())),
            Ok(addresses) => (self.addresses, self.error) = (addresses, None),
            Err(error) => self.error = Some(Arc::new(error)),
        }
    }

    fn answer(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        if self.addresses.is_empty() {
            return Err(self.error.as_deref().map_or_else(no_address, copy_error));
        }
        let mut addresses = self.addresses.clone();
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }
}

pub(super) fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "DNS has no address for this name")
}

fn copy_error(error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(errno) => io::Error::from_raw_os_error(errno),
        None => io::Error::new(error.kind(), error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;
    use tokio::time::sleep;

    type Answer = io::Result<Vec<SocketAddr>>;

    /// A DNS cache whose lookups each wait for the next answer on the returned channel.
    fn cache() -> (DnsCache, mpsc::Sender<Answer>) {
        let (answers, pending) = mpsc::channel(4);
        let pending = Arc::new(tokio::sync::Mutex::new(pending));
        let cache = DnsCache::new(move |_| {
            let pending = Arc::clone(&pending);
            async move { pending.lock().await.recv().await.unwrap() }
        });
        (cache, answers)
    }

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([192, 0, 2, last], 443))]
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_answer_is_served_without_waiting_while_dns_is_silent_or_fails() {
        let (cache, answers) = cache();
        answers.send(Ok(at(1))).await.unwrap();
        assert_eq!(cache.resolve("gw.test", 443).await.unwrap(), at(1));
        sleep(REFRESH_INTERVAL).await;
        let started = Instant::now();
        assert_eq!(cache.resolve("gw.test", 443).await.unwrap(), at(1));
        assert_eq!(started.elapsed(), Duration::ZERO);
        for _ in 0..2 {
            assert_eq!(cache.resolve_fresh("gw.test", 443).await.unwrap(), at(1));
            assert_eq!(started.elapsed(), REFRESH_TIMEOUT, "only the first one waits");
        }
        for (answer, expected) in [(Err(io::Error::other("SERVFAIL")), 1), (Ok(vec![]), 1), (Ok(at(2)), 2)] {
            answers.send(answer).await.unwrap();
            sleep(REFRESH_INTERVAL).await;
            assert_eq!(cache.resolve("gw.test", 443).await.unwrap(), at(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_restored_address_is_used_only_if_dns_is_silent_or_fails() {
        for (answer, expected) in
            [(None, 1), (Some(Err(io::Error::other("SERVFAIL"))), 1), (Some(Ok(at(2))), 2)]
        {
            let (cache, answers) = cache();
            cache.restore("gw.test", at(1)[0].ip());
            if let Some(answer) = answer {
                answers.send(answer).await.unwrap();
            }
            assert_eq!(cache.resolve("gw.test", 443).await.unwrap(), at(expected));
            assert_eq!(tokio::time::timeout(REFRESH_INTERVAL, cache.changed()).await.is_ok(), expected == 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_first_lookup_reports_its_error_and_outlives_its_caller() {
        let (cache, answers) = cache();
        answers.send(Err(io::Error::other("NXDOMAIN"))).await.unwrap();
        assert_eq!(cache.resolve("gw.test", 443).await.unwrap_err().to_string(), "NXDOMAIN");
        sleep(REFRESH_INTERVAL).await;
        assert!(tokio::time::timeout(REFRESH_INTERVAL, cache.resolve("gw.test", 443)).await.is_err());
        answers.send(Ok(at(1))).await.unwrap();
        sleep(REFRESH_INTERVAL).await;
        assert_eq!(cache.resolve("gw.test", 443).await.unwrap(), at(1));
    }
}
