//! Maps this cluster's pod addresses to workloads, as reported by the agent. A gateway identifies plaintext callers by it.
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

/// How long the mapping is trusted while the agent does not watch the pods. Long enough for an agent restart, and shorter
/// than a cluster usually takes to reuse a pod's address.
const BELIEVED: Duration = Duration::from_secs(60);

/// A namespace and a ServiceAccount in it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Workload {
    /// The workload's namespace.
    pub(crate) namespace: Namespace,
    /// The workload's ServiceAccount.
    pub(crate) account: ServiceAccount,
}

impl Workload {
    /// Whether `id` is a gateway's delegated identity for this workload.
    pub(crate) fn is_called_for_by(&self, id: &SpiffeId, domain: &TrustDomain) -> bool {
        *id == SpiffeId::gateway_for(domain, &self.namespace, &self.account)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.account)
    }
}

/// The owner of a source address.
#[derive(Debug)]
pub(crate) struct Origin {
    /// The workload; `None` for an agent, which only checks that the port is open.
    pub(crate) workload: Option<Workload>,
    /// Cancelled when the address is released or reassigned to another workload.
    pub(crate) over: CancellationToken,
}

/// The address changes in a delta.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Told {
    /// Whether the agent currently watches the pods.
    pub(crate) watched: bool,
    /// Addresses with their workloads.
    pub(crate) upserts: Vec<(IpAddr, Option<Workload>)>,
    /// Addresses that were released.
    pub(crate) deletes: Vec<IpAddr>,
}

/// Why a source address has no known owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stranger {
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
    Former,
    /// The agent has not watched the pods for too long.
    #[error(
        "the agent has not reported the pods for a minute: check that it runs and reaches its API server"
    )]
    Unwatched,
}

#[derive(Debug, Clone, Default)]
struct Known {
    told: OrdMap<IpAddr, Arc<Origin>>,
    /// Entries from before the last full delta that it did not repeat. An agent that does not watch the pods yet cannot
    /// delete them.
    former: OrdMap<IpAddr, Arc<Origin>>,
    /// When each address lost its pod. Entries are kept for `STALE_ORIGIN_TTL`.
    left: OrdMap<IpAddr, Instant>,
    /// When the agent stopped watching the pods.
    unwatched: Option<Instant>,
}

impl Known {
    fn apply(&mut self, told: Told, full: bool, now: Instant) {
        if full {
            // For an address in both maps, the newer entry wins.
            self.former = std::mem::take(&mut self.told).union(std::mem::take(&mut self.former));
        }
        let is_past = |at: &Instant| now.saturating_duration_since(*at) > BELIEVED;
        let past: Vec<IpAddr> = self.left.iter().filter(|&(_, at)| is_past(at)).map(|(a, _)| *a).collect();
        for address in &past {
            self.left.remove(address);
        }
        for address in &told.deletes {
            if let Some(origin) = self.take(address) {
                origin.over.cancel();
                self.left.insert(*address, now);
            }
        }
        for (address, workload) in told.upserts {
            self.left.remove(&address);
            let origin = match self.take(&address) {
                Some(origin) if origin.workload == workload => origin,
                former => {
                    former.into_iter().for_each(|origin| origin.over.cancel());
                    Arc::new(Origin { workload, over: CancellationToken::new() })
                }
            };
            self.told.insert(address, origin);
        }
        if told.watched {
            std::mem::take(&mut self.former).values().for_each(|origin| origin.over.cancel());
            self.unwatched = None;
        } else {
            self.unwatched.get_or_insert(now);
        }
    }

    fn take(&mut self, address: &IpAddr) -> Option<Arc<Origin>> {
        let former = self.former.remove(address);
        self.told.remove(address).or(former)
    }

    fn whose(&self, address: IpAddr, now: Instant) -> Result<Arc<Origin>, Stranger> {
        // A listener on `[::]` also gets IPv4 connections, with mapped addresses.
        let address = address.to_canonical();
        if self.unwatched.is_some_and(|since| now.saturating_duration_since(since) > BELIEVED) {
            return Err(Stranger::Unwatched);
        }
        let origin = self.told.get(&address).or_else(|| self.former.get(&address)).cloned();
        origin.ok_or_else(|| match self.left.get(&address) {
            Some(since) if now.saturating_duration_since(*since) <= BELIEVED => Stranger::Former,
            _ => Stranger::NoPod,
        })
    }
}

/// The shared address mapping. One task updates it, and connections read it without a lock.
#[derive(Debug, Default)]
pub(crate) struct Origins {
    known: ArcSwap<Known>,
    /// Wakes lookups that wait for a change.
    news: Notify,
}

impl Origins {
    /// Applies an update, and terminates connections from addresses whose owner changed.
    pub(crate) fn apply(&self, told: Told, full: bool) {
        let mut known = Known::clone(&self.known.load());
        known.apply(told, full, Instant::now());
        self.known.store(Arc::new(known));
        self.news.notify_waiters();
    }

    /// Records that the stream from the agent was lost.
    pub(crate) fn lost(&self) {
        self.apply(Told::default(), false);
    }

    /// Looks up the owner of an address.
    ///
    /// # Errors
    /// Fails if the address has no known owner.
    pub(crate) fn whose(&self, address: IpAddr) -> Result<Arc<Origin>, Stranger> {
        self.known.load().whose(address, Instant::now())
    }

    /// Any workload that has a pod now, preferably in this namespace.
    pub(crate) fn example(&self, namespace: &Namespace) -> Option<Workload> {
        let known = self.known.load();
        let all = || known.told.values().filter_map(|origin| origin.workload.as_ref());
        all().find(|workload| workload.namespace == *namespace).or_else(|| all().next()).cloned()
    }

    /// Like `lookup`, but waits for the agent to report a new pod's address. It does not wait for an address whose pod is
    /// gone, because that pod may be the caller.
    ///
    /// # Errors
    /// Fails if the address has no known owner after the wait.
    pub(crate) async fn whose_soon(
        &self,
        address: IpAddr,
        patience: Duration,
    ) -> Result<Arc<Origin>, Stranger> {
        let known = async {
            loop {
                // Subscribe before the lookup, so that no change is missed.
                let news = self.news.notified();
                match self.whose(address) {
                    Err(Stranger::NoPod) => news.await,
                    known => return known,
                }
            }
        };
        timeout(patience, known).await.unwrap_or(Err(Stranger::NoPod))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn workload(account: &str) -> Option<Workload> {
        Some(Workload { namespace: "shop".parse().unwrap(), account: account.parse().unwrap() })
    }

    fn told(watched: bool, upserts: &[(u8, &str)], deletes: &[u8]) -> Told {
        let upserts = upserts.iter().map(|(last, account)| (ip(*last), workload(account))).collect();
        Told { watched, upserts, deletes: deletes.iter().map(|last| ip(*last)).collect() }
    }

    /// The ServiceAccounts of the first five addresses.
    fn accounts(known: &Known, now: Instant) -> Vec<Result<String, Stranger>> {
        let account = |origin: Arc<Origin>| origin.workload.as_ref().unwrap().account.to_string();
        (1..=5).map(|last| known.whose(ip(last), now).map(account)).collect()
    }

    #[test]
    fn connections_of_an_address_end_when_it_changes_hands_and_only_then() {
        let (mut known, now) = (Known::default(), Instant::now());
        known.apply(told(true, &[(1, "web"), (2, "web"), (3, "web"), (4, "web")], &[]), true, now);
        let before: Vec<_> = (1..=4).map(|last| known.whose(ip(last), now).unwrap()).collect();
        known.apply(told(true, &[(1, "web"), (2, "other")], &[3]), false, now);
        let over = || before.iter().map(|origin| origin.over.is_cancelled()).collect::<Vec<_>>();
        assert_eq!(over(), [false, true, true, false]);
        let named = |name: &str| Ok(name.to_owned());
        let nobody = |why| [named("web"), named("other"), Err(why), named("web"), Err(Stranger::NoPod)];
        assert_eq!(accounts(&known, now), nobody(Stranger::Former));
        let later = now + BELIEVED + Duration::from_millis(1);
        assert_eq!(accounts(&known, later), nobody(Stranger::NoPod), "that was long ago");
        known.apply(told(true, &[(1, "web")], &[]), true, later);
        assert!(known.left.is_empty());
        assert_eq!(over(), [false, true, true, true], "a full delta names all");
        let mapped = "::ffff:10.0.0.1".parse().unwrap();
        assert_eq!(known.whose(mapped, now).unwrap().workload, workload("web"));
    }

    #[test]
    fn an_agent_that_sees_no_pods_takes_nothing_back_and_is_believed_for_a_minute() {
        let (mut known, start) = (Known::default(), Instant::now());
        known.apply(told(true, &[(1, "web"), (2, "web")], &[]), true, start);
        let later = start + Duration::from_secs(3600);
        known.apply(Told::default(), false, later);
        // The agent restarts twice, and has seen one pod so far.
        known.apply(told(false, &[], &[]), true, later + BELIEVED / 2);
        known.apply(told(false, &[(1, "web")], &[]), true, later + BELIEVED);
        let web = || Ok("web".to_owned());
        assert_eq!(accounts(&known, later + BELIEVED)[..2], [web(), web()]);
        let after = later + BELIEVED + Duration::from_millis(1);
        assert_eq!(accounts(&known, after)[..2], [Err(Stranger::Unwatched), Err(Stranger::Unwatched)]);
        let second = known.former.get(&ip(2)).unwrap().clone();
        known.apply(told(true, &[], &[]), false, after);
        assert_eq!(accounts(&known, after)[..2], [web(), Err(Stranger::NoPod)]);
        assert!(second.over.is_cancelled());
    }

    #[tokio::test(start_paused = true)]
    async fn a_pod_that_calls_before_it_is_known_waits_for_that() {
        let (origins, patience) = (Origins::default(), Duration::from_secs(5));
        origins.apply(told(true, &[], &[]), true);
        let (found, ()) = tokio::join!(origins.whose_soon(ip(1), patience), async {
            for (last, account) in [(2, "other"), (1, "web")] {
                tokio::task::yield_now().await;
                origins.apply(told(true, &[(last, account)], &[]), false);
            }
        });
        assert_eq!(found.unwrap().workload, workload("web"));
        assert_eq!(origins.whose_soon(ip(3), patience).await.unwrap_err(), Stranger::NoPod);
        origins.apply(told(true, &[], &[1]), false);
        assert_eq!(origins.whose_soon(ip(1), patience).await.unwrap_err(), Stranger::Former);
    }

    #[test]
    fn a_gateway_calls_for_one_workload_of_its_own_cluster() {
        let web = workload("web").unwrap();
        let domain = "east.test".parse().unwrap();
        let calls = |id: &str| web.is_called_for_by(&id.parse().unwrap(), &domain);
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
