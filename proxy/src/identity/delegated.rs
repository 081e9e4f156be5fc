//! Delegated certificates, with which a gateway calls on behalf of workloads without a proxy.
//!
//! A certificate is requested when the first connection needs it, with one request for all waiting connections. It is
//! renewed when used past half-life, or after the gateway's own certificate changed, since the cluster may have dropped the
//! root that signed both. In that case peers reject the old one, and connections wait for the new one. Entries unused for an
//! hour are evicted.

use super::CALL;
use super::attestation::Unissued;
use super::expiry::stands;
use crate::config::workload_index::Workload;
use futures::future::BoxFuture;
use rustls::pki_types::CertificateDer;
use sealane_core::identity::SpiffeId;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::identity_client::IdentityClient;
use sealane_trust::clock;
use sealane_trust::csr::Csr;
use sealane_trust::key::PrivateKey;
use sealane_trust::svid::Serial;
use sealane_trust::tls::{FederationPeers, Identity};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

/// How long a connection waits for a certificate: the same as for a handshake.
const WAIT: Duration = Duration::from_secs(5);
/// A failure is cached for this long, so that many connections do not cause as many requests.
const FAILED: Duration = Duration::from_secs(1);
/// How long an unused certificate is cached.
const UNUSED: Duration = Duration::from_secs(3600);
/// How often unused certificates are evicted.
const LOOK: Duration = Duration::from_secs(60);
/// The cache capacity: more workloads than most clusters have, in about ten megabytes.
const MOST: usize = 4096;

/// The reason why a gateway has no delegated certificate for a workload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unattested {
    /// The agent does not support delegation, and issued a certificate for the gateway itself.
    #[error(
        "the agent is too old to issue certificates for pods without a proxy: upgrade the chart sealane-cluster, or the agent"
    )]
    TooOld,
    /// The agent issued a certificate for another identity.
    #[error("the agent issued a certificate for {0} instead")]
    Another(SpiffeId),
    /// The agent refused the request.
    #[error("the agent issues no certificate: {0}")]
    Refused(String),
    /// The request timed out.
    #[error("the agent did not respond in time")]
    Silent,
    /// The issued certificate, or our own key, is unusable.
    #[error("the certificate cannot be used: {0}")]
    Unusable(String),
}

/// Requests a certificate for a workload.
type Issue = dyn Fn(Workload) -> BoxFuture<'static, Result<Identity, Unattested>> + Send + Sync;

/// Caches a gateway's delegated certificates by workload.
pub(crate) struct Behalves {
    issue: Box<Issue>,
    /// The gateway's own identity, which requests the certificates.
    gateway: Identity,
    /// The cluster's roots, which verify both the agent and these certificates.
    agent: Arc<FederationPeers>,
    kept: Mutex<BTreeMap<Workload, Arc<Kept>>>,
}

/// The cache entry of one workload.
struct Kept {
    /// Held while a request to the agent is in flight.
    asking: Arc<tokio::sync::Mutex<()>>,
    held: Mutex<Held>,
}

struct Held {
    identity: Option<Identity>,
    /// The serial of the gateway certificate that requested it.
    by: Option<Serial>,
    failed: Option<(Instant, Unattested)>,
    used: Instant,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: no update under these locks can be left half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Kept {
    fn new(now: Instant) -> Self {
        let held = Held { identity: None, by: None, failed: None, used: now };
        Kept { asking: Arc::default(), held: Mutex::new(held) }
    }

    /// The cached result: a valid certificate, or a recent failure. While `gateway_serial` is unchanged, no root was
    /// dropped.
    fn known(
        &self,
        now: Instant,
        by: &Serial,
        agent: &FederationPeers,
    ) -> Option<Result<Identity, Unattested>> {
        let held = lock(&self.held);
        let is_same = held.by.as_ref() == Some(by);
        let serves =
            |i: &&Identity| !i.current().is_expired(clock::now()) && (is_same || stands(i, &agent.bundle()));
        if let Some(identity) = held.identity.as_ref().filter(serves) {
            return Some(Ok(identity.clone()));
        }
        let (at, why) = held.failed.as_ref()?;
        (now.saturating_duration_since(*at) < FAILED).then(|| Err(why.clone()))
    }

    /// Whether a new certificate is needed, and no request failed recently.
    fn is_due(&self, now: Instant, by: &Serial) -> bool {
        let held = lock(&self.held);
        let failed = held.failed.as_ref().is_some_and(|(at, _)| now.saturating_duration_since(*at) < FAILED);
        let is_old = |identity: &Identity| identity.current().half_life() <= clock::now();
        !failed && (held.by.as_ref() != Some(by) || held.identity.as_ref().is_none_or(is_old))
    }

    fn learn(&self, answer: Result<Identity, Unattested>, by: Serial) {
        let mut held = lock(&self.held);
        match answer {
            Ok(identity) => (held.identity, held.by, held.failed) = (Some(identity), Some(by), None),
            Err(why) => held.failed = Some((Instant::now(), why)),
        }
    }
}

impl Behalves {
    /// Creates an empty cache that gets its certificates from `issue`.
    pub(crate) fn new(
        gateway: Identity,
        agent: Arc<FederationPeers>,
        issue: impl Fn(Workload) -> BoxFuture<'static, Result<Identity, Unattested>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Behalves { issue: Box::new(issue), gateway, agent, kept: Mutex::default() })
    }

    /// Creates a cache that requests certificates from the agent.
    pub(super) fn of_agent(channel: Channel, gateway: Identity, agent: Arc<FederationPeers>) -> Arc<Self> {
        let asks = gateway.clone();
        Self::new(gateway, agent, move |workload| Box::pin(ask(channel.clone(), asks.clone(), workload)))
    }

    fn known(&self, kept: &Kept) -> Option<Result<Identity, Unattested>> {
        kept.known(Instant::now(), &self.gateway.current().serial, &self.agent)
    }

    /// Returns the delegated identity for a workload.
    ///
    /// # Errors
    /// Fails if the agent refuses, or no certificate arrives within 5 s.
    pub(crate) async fn of(self: &Arc<Self>, workload: &Workload) -> Result<Identity, Unattested> {
        let kept = self.kept(workload, Instant::now());
        if let Some(known) = self.known(&kept) {
            if known.is_ok()
                && kept.is_due(Instant::now(), &self.gateway.current().serial)
                && let Ok(asking) = Arc::clone(&kept.asking).try_lock_owned()
            {
                tokio::spawn(Arc::clone(self).renew(workload.clone(), kept, asking));
            }
            return known;
        }
        let asked = async {
            let asking = Arc::clone(&kept.asking).lock_owned().await;
            if let Some(known) = self.known(&kept) {
                return known;
            }
            // Use a separate task, so that one waiter's timeout does not cancel the request for the others.
            let renewing = Arc::clone(self).renew(workload.clone(), Arc::clone(&kept), asking);
            tokio::spawn(renewing).await.unwrap_or(Err(Unattested::Silent))
        };
        timeout(WAIT, asked).await.unwrap_or(Err(Unattested::Silent))
    }

    async fn renew(
        self: Arc<Self>,
        workload: Workload,
        kept: Arc<Kept>,
        _asking: tokio::sync::OwnedMutexGuard<()>,
    ) -> Result<Identity, Unattested> {
        let by = self.gateway.current().serial;
        let answer = (self.issue)(workload.clone()).await;
        if let Err(error) = &answer {
            tracing::warn!(%workload, %error, "cannot get a delegated certificate for a pod without a proxy");
        }
        kept.learn(answer.clone(), by);
        answer
    }

    /// Gets or creates a workload's entry, and marks it as used. A full cache evicts the least recently used entry.
    fn kept(&self, workload: &Workload, now: Instant) -> Arc<Kept> {
        let mut all = lock(&self.kept);
        if let Some(kept) = all.get(workload) {
            lock(&kept.held).used = now;
            return Arc::clone(kept);
        }
        if all.len() >= MOST {
            let oldest = all.iter().min_by_key(|(_, kept)| lock(&kept.held).used).map(|(w, _)| w.clone());
            if let Some(oldest) = oldest {
                all.remove(&oldest);
            }
        }
        let kept = Arc::new(Kept::new(now));
        all.insert(workload.clone(), Arc::clone(&kept));
        kept
    }

    fn forget(&self, now: Instant) {
        lock(&self.kept).retain(|_, kept| now.saturating_duration_since(lock(&kept.held).used) < UNUSED);
    }

    /// Evicts unused entries periodically, forever.
    pub(crate) async fn follow(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK).await;
            self.forget(Instant::now());
        }
    }
}

/// Requests one delegated certificate from the agent.
async fn ask(channel: Channel, gateway: Identity, workload: Workload) -> Result<Identity, Unattested> {
    let unusable = |error: &dyn std::fmt::Display| Unattested::Unusable(error.to_string());
    let key = PrivateKey::generate().map_err(|e| unusable(&e))?;
    let csr = Csr::create(&key).map_err(|e| unusable(&e))?;
    let behalf = wire::Workload {
        namespace: workload.namespace.to_string(),
        service_account: workload.account.to_string(),
    };
    let request = wire::RenewRequest { csr: csr.der().to_vec(), behalf: Some(behalf) };
    let client = IdentityClient::new(channel);
    let renewal = || {
        let (mut client, request) = (client.clone(), request.clone());
        async move { client.renew(request).await }
    };
    let reply = timeout(CALL, answered(renewal)).await.map_err(|_| Unattested::Silent)?;
    let reply = reply.map_err(|status| Unattested::Refused(sealane_runtime::error_text::causes(&status)))?;
    let chain = reply.into_inner().chain.into_iter().map(CertificateDer::from).collect();
    let identity = Identity::new(chain, &key).map_err(|e| unusable(&e))?;
    accept(&workload, &gateway.current().spiffe_id, identity.current().spiffe_id)?;
    Ok(identity)
}

/// Retries once after a transient error. The agent closes a connection when its client certificate expires, which loses the
/// requests in flight.
async fn answered<T, A>(mut ask: impl FnMut() -> A) -> Result<T, Status>
where
    A: Future<Output = Result<T, Status>>,
{
    match ask().await {
        Err(status) if matches!(Unissued::of(&status), Unissued::Later(_)) => ask().await,
        answer => answer,
    }
}

/// Checks that the issued identity is the workload's delegated one.
fn accept(workload: &Workload, gateway: &SpiffeId, issued: SpiffeId) -> Result<(), Unattested> {
    if workload.is_called_for_by(&issued, gateway.trust_domain()) {
        return Ok(());
    }
    Err(if issued == *gateway { Unattested::TooOld } else { Unattested::Another(issued) })
}

#[cfg(test)]
mod tests {
    use super::super::policy;
    use super::*;
    use crate::tls::tests::Ca;
    use sealane_core::time::Millis;
    use sealane_trust::issue::Validity;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn workload(account: &str) -> Workload {
        Workload { namespace: "shop".parse().unwrap(), account: account.parse().unwrap() }
    }

    fn identity(ca: &Ca, workload: &Workload, validity: Validity) -> Identity {
        let path = format!("sealane/gateway/ns/{}/sa/{}", workload.namespace, workload.account);
        let (chain, key) = ca.certify_within(&path, validity);
        Identity::new(chain, &key).unwrap()
    }

    /// An issuer that counts requests. Its certificates are valid from `from_s` to `to_s` seconds after the request.
    fn issuer(from_s: i64, to_s: i64) -> (Arc<Behalves>, Arc<AtomicUsize>) {
        let asked = Arc::new(AtomicUsize::new(0));
        let (count, ca) = (Arc::clone(&asked), Ca::new("east.test"));
        let behalves = Behalves::new(ca.identity("sealane/gateway"), policy(ca.bundle()), move |workload| {
            count.fetch_add(1, Ordering::Relaxed);
            let at = |seconds: i64| Millis(clock::now().0.saturating_add_signed(seconds * 1000));
            let validity = Validity { not_before: at(from_s), not_after: at(to_s) };
            let issued = identity(&ca, &workload, validity);
            Box::pin(async move {
                tokio::task::yield_now().await;
                Ok(issued)
            })
        });
        (behalves, asked)
    }

    #[tokio::test]
    async fn connections_that_come_together_ask_once_for_each_workload() {
        let (behalves, asked) = issuer(-60, 3600);
        let (web, other) = (workload("web"), workload("other"));
        let calls = (0..20).map(|n| behalves.of(if n % 2 == 0 { &web } else { &other }));
        let identities = futures::future::join_all(calls).await;
        let ids: Vec<_> =
            identities.into_iter().map(|i| i.unwrap().current().spiffe_id.to_string()).collect();
        let expected = ["web", "other"].map(|w| format!("spiffe://east.test/sealane/gateway/ns/shop/sa/{w}"));
        assert_eq!((&ids[..2], &ids[18..]), (&expected[..], &expected[..]));
        assert_eq!(asked.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn one_that_is_past_half_of_its_life_serves_while_another_is_asked_for() {
        let (behalves, asked) = issuer(-60, 30);
        let first = behalves.of(&workload("web")).await.unwrap().current().serial;
        assert_eq!(behalves.of(&workload("web")).await.unwrap().current().serial, first);
        while asked.load(Ordering::Relaxed) < 2 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn another_certificate_of_the_gateway_brings_others_to_call_under() {
        let ca = Ca::new("east.test");
        let (gateway, ours) = (ca.identity("sealane/gateway"), ca.identity("sealane/gateway/ns/shop/sa/web"));
        let asked = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&asked);
        let behalves = Behalves::new(gateway.clone(), policy(ca.bundle()), move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            Box::pin(std::future::ready(Ok(ours.clone())))
        });
        for _ in 0..2 {
            behalves.of(&workload("web")).await.unwrap();
        }
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        let (chain, key) = ca.certify("sealane/gateway");
        gateway.replace(chain, &key).unwrap();
        behalves.of(&workload("web")).await.unwrap();
        while asked.load(Ordering::Relaxed) < 2 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn one_whose_root_was_dropped_is_not_shown_while_another_is_asked_for() {
        let (former, new) = (Ca::new("east.test"), Ca::new("east.test"));
        let issued = [&former, &new].map(|ca| ca.identity("sealane/gateway/ns/shop/sa/web"));
        let serials = issued.each_ref().map(|identity| identity.current().serial);
        let (gateway, asked) = (former.identity("sealane/gateway"), AtomicUsize::new(0));
        let behalves = Behalves::new(gateway.clone(), policy(new.bundle()), move |_| {
            let next = issued[asked.fetch_add(1, Ordering::Relaxed)].clone();
            Box::pin(std::future::ready(Ok(next)))
        });
        assert_eq!(behalves.of(&workload("web")).await.unwrap().current().serial, serials[0]);
        let (chain, key) = new.certify("sealane/gateway");
        gateway.replace(chain, &key).unwrap();
        for _ in 0..2 {
            assert_eq!(behalves.of(&workload("web")).await.unwrap().current().serial, serials[1]);
        }
    }

    #[tokio::test]
    async fn a_failure_is_told_to_all_who_come_at_once() {
        let asked = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&asked);
        let ca = Ca::new("east.test");
        let behalves = Behalves::new(ca.identity("sealane/gateway"), policy(ca.bundle()), move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            Box::pin(async { Err::<Identity, _>(Unattested::TooOld) })
        });
        let web = workload("web");
        let answers = futures::future::join_all((0..9).map(|_| behalves.of(&web))).await;
        assert!(answers.into_iter().all(|answer| answer.unwrap_err() == Unattested::TooOld));
        assert_eq!(asked.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn a_question_that_was_lost_with_its_connection_is_asked_once_more() {
        for (answers, expected) in [
            (vec![Err(Status::unavailable("closed")), Ok(1)], (Some(1), 2)),
            (vec![Err(Status::unavailable("closed")), Err(Status::unknown("closed")), Ok(1)], (None, 2)),
            (vec![Err(Status::permission_denied("not yours")), Ok(1)], (None, 1)),
        ] {
            let (mut answers, mut asked) = (answers.into_iter(), 0);
            let answer = answered(|| {
                asked += 1;
                std::future::ready(answers.next().unwrap())
            });
            let answer = answer.await.ok();
            assert_eq!((answer, asked), expected);
        }
    }

    #[test]
    fn what_is_used_stays_and_the_rest_is_forgotten() {
        let ca = Ca::new("east.test");
        let behalves = Behalves::new(ca.identity("sealane/gateway"), policy(ca.bundle()), |_| {
            Box::pin(async { Err::<Identity, _>(Unattested::Silent) })
        });
        let start = Instant::now();
        for n in 0..=MOST {
            behalves.kept(&workload(&format!("w{n}")), start + Duration::from_millis(n as u64));
        }
        let has = |account: &str| lock(&behalves.kept).contains_key(&workload(account));
        assert_eq!((has("w0"), has("w1"), lock(&behalves.kept).len()), (false, true, MOST));
        behalves.kept(&workload("w1"), start + UNUSED);
        behalves.forget(start + UNUSED + Duration::from_secs(60));
        assert_eq!((has("w1"), lock(&behalves.kept).len()), (true, 1));
    }

    #[test]
    fn an_agent_that_issues_for_the_gateway_itself_is_too_old() {
        let id = |path: &str| -> SpiffeId { format!("spiffe://east.test/{path}").parse().unwrap() };
        let gateway = id("sealane/gateway");
        let issued = |path: &str| accept(&workload("web"), &gateway, id(path));
        assert_eq!(issued("sealane/gateway/ns/shop/sa/web"), Ok(()));
        assert_eq!(issued("sealane/gateway"), Err(Unattested::TooOld));
        assert_eq!(issued("ns/shop/sa/web"), Err(Unattested::Another(id("ns/shop/sa/web"))));
    }
}
