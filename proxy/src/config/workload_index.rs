//! Maps this cluster's pod addresses to workloads, as reported by the agent. A gateway uses the mapping to identify
//! plaintext callers.
//!
//! Invariant: the mapping is trusted only while the agent watches the pods, and for a minute afterwards. So it is never
//! saved to disk: a gateway that starts while the agent is down identifies no caller, however recent its saved configuration
//! is.

use arc_swap::ArcSwap;
use imbl::OrdMap;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{Namespace, ServiceAccount, TrustDomain};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long the mapping of source addresses to workloads is trusted while the agent does not watch the pods. Long enough for
/// an agent restart, and shorter than a cluster usually takes to reuse a pod's address.
const STALE_ORIGIN_TTL: Duration = Duration::from_secs(60);

/// A calling workload, identified by its namespace and ServiceAccount.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SourceWorkload {
    /// The workload's namespace.
    pub(crate) namespace: Namespace,
    /// The workload's ServiceAccount.
    pub(crate) account: ServiceAccount,
}

impl SourceWorkload {
    /// Whether `id` is a gateway's delegated identity for this workload.
    pub(crate) fn matches_delegated_id(&self, id: &SpiffeId, domain: &TrustDomain) -> bool {
        *id == SpiffeId::gateway_for(domain, &self.namespace, &self.account)
    }
}

impl fmt::Display for SourceWorkload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.account)
    }
}

/// The owner of a source address.
#[derive(Debug)]
pub(crate) struct AddressOwner {
    /// The workload; `None` for an agent, which only checks that the port is open.
    pub(crate) workload: Option<SourceWorkload>,
    /// Cancelled when the address is released or reassigned to another workload.
    pub(crate) revoked: CancellationToken,
}

/// The changes that a config delta makes to the mapping of source addresses to workloads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OriginsUpdate {
    /// Whether the agent currently watches the pods.
    pub(crate) watched: bool,
    /// The new or changed source addresses, each with the workload that owns it.
    pub(crate) upserts: Vec<(IpAddr, Option<SourceWorkload>)>,
    /// The source addresses that no longer belong to a pod.
    pub(crate) deletes: Vec<IpAddr>,
}

/// Why a source address has no known owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnknownSource {
    /// The address belongs to no pod.
    #[error(
        "its address belongs to no pod: it runs on the host network, or its source address was translated (NAT)"
    )]
    NoPod,
    /// The address belonged to a pod that ended recently.
    #[error(
        "its address belonged to a pod that is gone, and the agent does not know the new owner yet: a new \
         pod can call within seconds"
    )]
    PodGone,
    /// The agent has not been watching the cluster's pods for a minute, so the mapping of addresses to workloads is no
    /// longer trusted.
    #[error(
        "the agent has not reported the pods for a minute: check that it runs and reaches its API server"
    )]
    Unwatched,
}

#[derive(Debug, Clone, Default)]
struct OriginMap {
    current: OrdMap<IpAddr, Arc<AddressOwner>>,
    /// Older address-to-workload mappings that the last full config delta did not contain. They stay valid until the agent's
    /// pod watch works, because only then can the agent tell that a pod is gone.
    previous: OrdMap<IpAddr, Arc<AddressOwner>>,
    /// When each address lost its pod. Entries are kept for `STALE_ORIGIN_TTL`.
    removed_at: OrdMap<IpAddr, Instant>,
    /// When the agent stopped watching the pods.
    unwatched_since: Option<Instant>,
}

impl OriginMap {
    fn apply(&mut self, update: OriginsUpdate, full: bool, now: Instant) {
        if full {
            // For an address in both `current` and `previous`, the newer entry in `current` wins.
            self.previous = std::mem::take(&mut self.current).union(std::mem::take(&mut self.previous));
        }
        let is_past = |at: &Instant| now.saturating_duration_since(*at) > STALE_ORIGIN_TTL;
        let past: Vec<IpAddr> =
            self.removed_at.iter().filter(|&(_, at)| is_past(at)).map(|(a, _)| *a).collect();
        for address in &past {
            self.removed_at.remove(address);
        }
        for address in &update.deletes {
            if let Some(origin) = self.take(address) {
                origin.revoked.cancel();
                self.removed_at.insert(*address, now);
            }
        }
        for (address, workload) in update.upserts {
            self.removed_at.remove(&address);
            let origin = match self.take(&address) {
                Some(origin) if origin.workload == workload => origin,
                previous => {
                    previous.into_iter().for_each(|origin| origin.revoked.cancel());
                    Arc::new(AddressOwner { workload, revoked: CancellationToken::new() })
                }
            };
            self.current.insert(address, origin);
        }
        if update.watched {
            std::mem::take(&mut self.previous).values().for_each(|origin| origin.revoked.cancel());
            self.unwatched_since = None;
        } else {
            self.unwatched_since.get_or_insert(now);
        }
    }

    fn take(&mut self, address: &IpAddr) -> Option<Arc<AddressOwner>> {
        let previous = self.previous.remove(address);
        self.current.remove(address).or(previous)
    }

    fn lookup(&self, address: IpAddr, now: Instant) -> Result<Arc<AddressOwner>, UnknownSource> {
        // A listener on `[::]` also gets IPv4 connections, with mapped addresses.
        let address = address.to_canonical();
        if self.unwatched_since.is_some_and(|since| now.saturating_duration_since(since) > STALE_ORIGIN_TTL) {
            return Err(UnknownSource::Unwatched);
        }
        let origin = self.current.get(&address).or_else(|| self.previous.get(&address)).cloned();
        origin.ok_or_else(|| match self.removed_at.get(&address) {
            Some(since) if now.saturating_duration_since(*since) <= STALE_ORIGIN_TTL => {
                UnknownSource::PodGone
            }
            _ => UnknownSource::NoPod,
        })
    }
}

/// The shared address mapping. One task updates it, and connections read it without a lock.
#[derive(Debug, Default)]
pub(crate) struct OriginTable {
    map: ArcSwap<OriginMap>,
    /// Wakes lookups that wait for a change.
    changed: Notify,
}

impl OriginTable {
    /// Applies an update, and terminates connections from addresses whose owner changed.
    pub(crate) fn apply(&self, update: OriginsUpdate, full: bool) {
        let mut origins = OriginMap::clone(&self.map.load());
        origins.apply(update, full, Instant::now());
        self.map.store(Arc::new(origins));
        self.changed.notify_waiters();
    }

    /// Records that the stream from the agent was lost.
    pub(crate) fn agent_disconnected(&self) {
        self.apply(OriginsUpdate::default(), false);
    }

    /// Looks up the owner of an address.
    ///
    /// # Errors
    /// Fails if the address has no known owner.
    pub(crate) fn lookup(&self, address: IpAddr) -> Result<Arc<AddressOwner>, UnknownSource> {
        self.map.load().lookup(address, Instant::now())
    }

    /// Returns any workload that has a pod now, preferably one in this namespace, to use as an example caller.
    pub(crate) fn example(&self, namespace: &Namespace) -> Option<SourceWorkload> {
        let origins = self.map.load();
        let all = || origins.current.values().filter_map(|origin| origin.workload.as_ref());
        all().find(|workload| workload.namespace == *namespace).or_else(|| all().next()).cloned()
    }

    /// Like `lookup`, but waits for the agent to report a new pod's address. It does not wait for an address whose pod is
    /// gone, because that pod may be the caller.
    ///
    /// # Errors
    /// Fails if the address has no known owner after the wait.
    pub(crate) async fn lookup_or_wait(
        &self,
        address: IpAddr,
        max_wait: Duration,
    ) -> Result<Arc<AddressOwner>, UnknownSource> {
        let resolved = async {
            loop {
                // Subscribe before the lookup, so that no change is missed.
                let changed = self.changed.notified();
                match self.lookup(address) {
                    Err(UnknownSource::NoPod) => changed.await,
                    resolved => return resolved,
                }
            }
        };
        timeout(max_wait, resolved).await.unwrap_or(Err(UnknownSource::NoPod))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn workload(account: &str) -> Option<SourceWorkload> {
        Some(SourceWorkload { namespace: "shop".parse().unwrap(), account: account.parse().unwrap() })
    }

    fn update(watched: bool, upserts: &[(u8, &str)], deletes: &[u8]) -> OriginsUpdate {
        let upserts = upserts.iter().map(|(last, account)| (ip(*last), workload(account))).collect();
        OriginsUpdate { watched, upserts, deletes: deletes.iter().map(|last| ip(*last)).collect() }
    }

    /// Looks up the test addresses 1 to 5, and returns the ServiceAccount or the error for each.
    fn accounts(origins: &OriginMap, now: Instant) -> Vec<Result<String, UnknownSource>> {
        let account = |origin: Arc<AddressOwner>| origin.workload.as_ref().unwrap().account.to_string();
        (1..=5).map(|last| origins.lookup(ip(last), now).map(account)).collect()
    }

    #[test]
    fn connections_end_only_when_their_address_changes_owner() {
        let (mut origins, now) = (OriginMap::default(), Instant::now());
        origins.apply(update(true, &[(1, "web"), (2, "web"), (3, "web"), (4, "web")], &[]), true, now);
        let before: Vec<_> = (1..=4).map(|last| origins.lookup(ip(last), now).unwrap()).collect();
        origins.apply(update(true, &[(1, "web"), (2, "other")], &[3]), false, now);
        let over = || before.iter().map(|origin| origin.revoked.is_cancelled()).collect::<Vec<_>>();
        assert_eq!(over(), [false, true, true, false]);
        let named = |name: &str| Ok(name.to_owned());
        let nobody = |why| [named("web"), named("other"), Err(why), named("web"), Err(UnknownSource::NoPod)];
        assert_eq!(accounts(&origins, now), nobody(UnknownSource::PodGone));
        let later = now + STALE_ORIGIN_TTL + Duration::from_millis(1);
        assert_eq!(accounts(&origins, later), nobody(UnknownSource::NoPod), "that was long ago");
        origins.apply(update(true, &[(1, "web")], &[]), true, later);
        assert!(origins.removed_at.is_empty());
        assert_eq!(over(), [false, true, true, true], "a full delta names all");
        let mapped = "::ffff:10.0.0.1".parse().unwrap();
        assert_eq!(origins.lookup(mapped, now).unwrap().workload, workload("web"));
    }

    #[test]
    fn agent_without_pod_watch_deletes_nothing_and_is_trusted_for_a_minute() {
        let (mut origins, start) = (OriginMap::default(), Instant::now());
        origins.apply(update(true, &[(1, "web"), (2, "web")], &[]), true, start);
        let later = start + Duration::from_secs(3600);
        origins.apply(OriginsUpdate::default(), false, later);
        // The agent restarts twice without a working pod watch, and reports only one pod the second time.
        origins.apply(update(false, &[], &[]), true, later + STALE_ORIGIN_TTL / 2);
        origins.apply(update(false, &[(1, "web")], &[]), true, later + STALE_ORIGIN_TTL);
        let web = || Ok("web".to_owned());
        assert_eq!(accounts(&origins, later + STALE_ORIGIN_TTL)[..2], [web(), web()]);
        let after = later + STALE_ORIGIN_TTL + Duration::from_millis(1);
        assert_eq!(
            accounts(&origins, after)[..2],
            [Err(UnknownSource::Unwatched), Err(UnknownSource::Unwatched)]
        );
        let second = origins.previous.get(&ip(2)).unwrap().clone();
        origins.apply(update(true, &[], &[]), false, after);
        assert_eq!(accounts(&origins, after)[..2], [web(), Err(UnknownSource::NoPod)]);
        assert!(second.revoked.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_waits_for_a_new_pod() {
        let (origins, max_wait) = (OriginTable::default(), Duration::from_secs(5));
        origins.apply(update(true, &[], &[]), true);
        let (found, ()) = tokio::join!(origins.lookup_or_wait(ip(1), max_wait), async {
            for (last, account) in [(2, "other"), (1, "web")] {
                tokio::task::yield_now().await;
                origins.apply(update(true, &[(last, account)], &[]), false);
            }
        });
        assert_eq!(found.unwrap().workload, workload("web"));
        assert_eq!(origins.lookup_or_wait(ip(3), max_wait).await.unwrap_err(), UnknownSource::NoPod);
        origins.apply(update(true, &[], &[1]), false);
        assert_eq!(origins.lookup_or_wait(ip(1), max_wait).await.unwrap_err(), UnknownSource::PodGone);
    }

    #[test]
    fn delegated_id_matches_one_workload_of_own_cluster() {
        let web = workload("web").unwrap();
        let domain = "east.test".parse().unwrap();
        let calls = |id: &str| web.matches_delegated_id(&id.parse().unwrap(), &domain);
        assert!(calls("spiffe://east.test/sealane/gateway/ns/shop/sa/web"));
        for other in [
            "spiffe://west.test/sealane/gateway/ns/shop/sa/web",
            "spiffe://east.test/sealane/gateway",
            "spiffe://east.test/ns/shop/sa/web",
            "spiffe://east.test/sealane/gateway/ns/shop/sa/other",
        ] {
            assert!(!calls(other), "{other}");
        }
    }
}
