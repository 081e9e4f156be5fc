//! Decides which pods get certificates, and for how long they are renewed.
//!
//! Invariant: a ServiceAccount token is accepted only if it comes from its own pod's address, according to an up-to-date pod
//! list, and the API server accepts it. The list is checked first, so unauthenticated peers cause no API requests. A pod's
//! certificate is renewed until the pod is known to be gone, even while the API server is down.

use super::bound_token::Bound;
use super::denial_events::Refusals;
use sealane_agent_k8s::{Bell, Reviews};
use sealane_agent_model::index::{Index, Workload};
use sealane_agent_source::Reading;
use sealane_agent_source::kubernetes::PODS;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{PodKey, PodUid, TrustDomain};
use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use tokio::sync::watch;
use tonic::Status;

/// The token audience of the chart's gateways. It is fixed because the chart may not know the cluster's trust domain.
const GATEWAYS: &str = "sealane.dev/gateway";

/// The token audience of all other pods.
pub fn audience(trust_domain: &TrustDomain) -> String {
    format!("sealane.dev/{trust_domain}")
}

/// Attests pods against the index and the API server.
#[derive(Debug, Clone)]
pub struct Pods {
    index: Arc<RwLock<Index>>,
    reading: watch::Receiver<Reading>,
    /// `None` outside Kubernetes.
    reviews: Option<Reviews>,
    trust_domain: TrustDomain,
    audience: String,
    /// The gateways' workload identity; `None` if they have no ServiceAccount.
    gateway: Option<Workload>,
    refusals: Refusals,
}

/// A pod that has a proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Proxied {
    /// The pod's namespace and name.
    pub(crate) pod: PodKey,
    /// Whether the pod is one of this cluster's gateways; otherwise it has a sidecar.
    pub(crate) is_gateway: bool,
    /// The pod's IP addresses.
    pub(crate) ips: Vec<IpAddr>,
}

/// The reason why a pod is denied a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Denial {
    /// The pod is not entitled to a certificate.
    Refused(String),
    /// The agent cannot decide yet; the client should retry.
    Later(String),
}

impl Denial {
    /// The reason for the denial.
    pub(crate) fn why(&self) -> &str {
        match self {
            Denial::Refused(why) | Denial::Later(why) => why,
        }
    }
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Status {
        match denial {
            Denial::Refused(why) => Status::permission_denied(why),
            Denial::Later(why) => Status::unavailable(why),
        }
    }
}

impl Pods {
    /// Creates an attestor. `reading` reports the sync state of `index`.
    #[must_use]
    pub fn new(
        index: Arc<RwLock<Index>>,
        reading: watch::Receiver<Reading>,
        reviews: Option<Reviews>,
        trust_domain: &TrustDomain,
    ) -> Self {
        let audience = audience(trust_domain);
        let (trust_domain, refusals) = (trust_domain.clone(), Refusals::default());
        Pods { index, reading, reviews, trust_domain, audience, gateway: None, refusals }
    }

    /// Sets the gateways' workload identity.
    #[must_use]
    pub fn with_gateways(self, gateway: Option<Workload>) -> Self {
        Pods { gateway, ..self }
    }

    /// Sets the recorder for Events about refused pods.
    #[must_use]
    pub fn with_bell(self, bell: Option<Bell>) -> Self {
        Pods { refusals: Refusals::by(bell), ..self }
    }

    /// Records an Event about a refusal.
    pub(crate) fn tell(&self, denial: &Denial) {
        self.refusals.note(denial);
    }

    /// The gateway pods, and the pods whose annotation declares a sidecar.
    pub(crate) fn proxied(&self) -> Result<Vec<Proxied>, Denial> {
        let index = self.whole()?;
        let found = index.pods.iter().filter_map(|(key, pod)| {
            let workload = Workload::of(key, pod);
            let is_gateway = workload.is_some() && workload == self.gateway;
            let has_one = is_gateway || pod.inbound_port.is_some();
            has_one.then(|| Proxied { pod: key.clone(), is_gateway, ips: pod.ips.clone() })
        });
        Ok(found.collect())
    }

    /// Whether a pod is one of this cluster's gateways.
    fn is_gateway(&self, bound: &Bound) -> bool {
        let workload = (&bound.pod.namespace, &bound.account);
        self.gateway.as_ref().is_some_and(|gateway| (&gateway.namespace, &gateway.account) == workload)
    }

    /// The SPIFFE ID of a pod.
    pub(crate) fn identity(&self, bound: &Bound) -> SpiffeId {
        if self.is_gateway(bound) {
            return SpiffeId::gateway(&self.trust_domain);
        }
        SpiffeId::workload(&self.trust_domain, &bound.pod.namespace, &bound.account)
    }

    /// The delegated identity with which a gateway calls for a workload. The workload must have a pod here.
    pub(crate) fn on_behalf(&self, workload: &Workload) -> Result<SpiffeId, Denial> {
        if !self.whole()?.has(workload) {
            // Retryable: another replica may have seen the pod first.
            return Err(Denial::Later(format!(
                "the agent knows no pod of {workload} (namespace and ServiceAccount) for which a gateway \
                 could act: the pod was deleted, has terminated, or was just created"
            )));
        }
        Ok(SpiffeId::gateway_for(&self.trust_domain, &workload.namespace, &workload.account))
    }

    /// Verifies a ServiceAccount token that came from `from`, and returns its pod.
    pub(crate) async fn attest(&self, token: &str, from: IpAddr) -> Result<Bound, Denial> {
        let Some(reviews) = &self.reviews else {
            return Err(Denial::Refused(
                "this agent reads no API server that could check a ServiceAccount token: use a token from `sealane agent \
                 workload-token`"
                    .to_owned(),
            ));
        };
        let (claimed, audience) = self.claimed(token)?;
        self.is_home(&claimed, from)?;
        let status = reviews.ask(token, audience).await;
        let status = status.map_err(|why| {
            Denial::Later(format!("cannot verify the ServiceAccount token with the API server: {why}"))
        })?;
        let bound = Bound::reviewed(&status, audience).map_err(Denial::Refused)?;
        // The claims were unverified so far, including the ServiceAccount that selected the audience.
        if bound != claimed {
            return Err(Denial::Refused(
                "the API server reports a different pod for the ServiceAccount token than the token's claims"
                    .to_owned(),
            ));
        }
        self.is_home(&bound, from)?;
        Ok(bound)
    }

    /// The pod in the token's unverified claims, and its audience: the cluster's, or the gateways'.
    fn claimed(&self, token: &str) -> Result<(Bound, &str), Denial> {
        let of_gateway = Bound::claimed(token, GATEWAYS).ok().filter(|bound| self.is_gateway(bound));
        if let Some(bound) = of_gateway {
            return Ok((bound, GATEWAYS));
        }
        Ok((Bound::claimed(token, &self.audience).map_err(Denial::Refused)?, &self.audience))
    }

    /// Checks that a certificate bound to a pod may be renewed.
    pub(crate) fn renews(&self, id: &SpiffeId, uid: &PodUid) -> Result<(), Denial> {
        let workload = if *id == SpiffeId::gateway(&self.trust_domain) {
            self.gateway.clone()
        } else {
            id.caller().map(|(namespace, account)| Workload { namespace, account })
        };
        let index = self.whole()?;
        if workload.is_some_and(|workload| exists(&index, &workload, uid)) {
            return Ok(());
        }
        Err(Denial::Refused(format!(
            "the pod that got this certificate (UID {uid}) was deleted or has ended, so {id} is not renewed for it"
        )))
    }

    fn is_home(&self, bound: &Bound, from: IpAddr) -> Result<(), Denial> {
        let unreadable = self.reading.borrow().unreadable(PODS).map(str::to_owned);
        if let Some(why) = unreadable {
            return Err(Denial::Later(format!("the agent cannot map addresses to pods right now: {why}")));
        }
        is_home(&*self.whole()?, bound, from)
    }

    /// The index, after the initial sync. Pods stay in it during an outage.
    fn whole(&self) -> Result<RwLockReadGuard<'_, Index>, Denial> {
        // Release the borrow before locking: the index's writer updates this channel under its lock.
        let unfinished = self.reading.borrow().unfinished();
        match unfinished {
            Some(unfinished) => Err(Denial::Later(unfinished)),
            None => Ok(self.index.read().unwrap_or_else(PoisonError::into_inner)),
        }
    }
}

/// Whether the workload has a pod with this UID.
fn exists(index: &Index, workload: &Workload, uid: &PodUid) -> bool {
    let found = index.pod_with(&workload.namespace, uid);
    found.is_some_and(|(_, pod)| pod.account.as_ref() == Some(&workload.account))
}

/// Checks that `from` is the pod's own address.
fn is_home(index: &Index, bound: &Bound, from: IpAddr) -> Result<(), Denial> {
    let Bound { pod: key, uid, account } = bound;
    let found = index.pod_with(&key.namespace, uid);
    let found = found.filter(|&(name, pod)| name == key && pod.account.as_ref() == Some(account));
    let Some((_, pod)) = found else {
        // Retryable: the kubelet may have learned of the pod before the agent.
        return Err(Denial::Later(format!(
            "the agent knows no pod {key} with the UID {uid} and the ServiceAccount {account}: it was \
             deleted, has terminated, or was just created"
        )));
    };
    if pod.on_host {
        return Err(Denial::Refused(format!(
            "the pod {key} shares its node's address (hostNetwork), so the address cannot identify it: \
             give its proxy a token from `sealane agent workload-token`"
        )));
    }
    if pod.ips.is_empty() {
        return Err(Denial::Later(format!("the agent does not know the address of the pod {key} yet")));
    }
    if !pod.ips.contains(&from) {
        let known: Vec<String> = pod.ips.iter().map(ToString::to_string).collect();
        return Err(Denial::Refused(format!(
            "the ServiceAccount token of the pod {key} came from {from}, but the pod has the address {}. The proxy must reach the \
             agent without address translation",
            known.join(" and ")
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::bound_token::tests::{cart, unsigned};
    use sealane_agent_model::index::{Change, Part, PartKey, Pod};
    use sealane_agent_source::{Failures, Findings};
    use serde_json::json;

    fn pod(change: impl FnOnce(&mut Pod)) -> Change {
        let mut pod = Pod {
            uid: Some("u-1".to_owned()),
            account: Some("cart".parse().unwrap()),
            ips: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
            on_host: false,
            ready: false,
            node: None,
            inbound_port: None,
            past_sidecar: Default::default(),
            injection: Default::default(),
            network: None,
            labels: Default::default(),
            started: sealane_core::time::Millis(0),
            notes: vec![],
        };
        change(&mut pod);
        Change::Put(Part::Pod(key(), pod))
    }

    fn key() -> PodKey {
        cart().pod
    }

    fn id(account: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://east.fed/ns/shop/sa/{account}")).unwrap()
    }

    #[test]
    fn a_token_counts_from_its_own_pod_alone() {
        let from = |address: &str, change: fn(&mut Pod)| {
            let mut index = Index::default();
            index.apply(pod(change));
            is_home(&index, &cart(), address.parse().unwrap())
        };
        let refused = |said: Result<(), Denial>| matches!(said, Err(Denial::Refused(_)));
        let later = |said: Result<(), Denial>| matches!(said, Err(Denial::Later(_)));
        assert_eq!(from("10.0.0.1", |_| ()), Ok(()));
        assert_eq!(from("fd00::1", |_| ()), Ok(()));
        assert!(refused(from("10.0.0.2", |_| ())));
        assert!(refused(from("10.0.0.1", |pod| pod.on_host = true)));
        assert!(later(from("10.0.0.1", |pod| pod.ips.clear())), "the kubelet has not told it yet");
        assert!(later(from("10.0.0.1", |pod| pod.uid = Some("u-9".to_owned()))), "another pod of its name");
        assert!(later(from("10.0.0.1", |pod| pod.account = Some("other".parse().unwrap()))));
    }

    #[test]
    fn an_audience_of_their_own_is_for_gateways_beside_the_agent_alone() {
        let (index, reading) = (Arc::new(RwLock::new(Index::default())), Findings::default().reading());
        let pods = Pods::new(index, reading, None, &"east.fed".parse().unwrap());
        let of = |audience: &str, namespace: &str, account: &str| {
            let owner = json!({"namespace": namespace, "pod": {"name": "a", "uid": "u-1"},
                "serviceaccount": {"name": account, "uid": "u-2"}});
            unsigned(&json!({"aud": [audience], "kubernetes.io": owner}))
        };
        let gateway = of(GATEWAYS, "sealane-system", "sealane-gateway");
        assert!(pods.claimed(&gateway).is_err(), "this agent has no gateways beside it");
        let pods = pods.with_gateways(Some(Workload {
            namespace: "sealane-system".parse().unwrap(),
            account: "sealane-gateway".parse().unwrap(),
        }));
        let audience = |token: &str| pods.claimed(token).map(|(_, audience)| audience.to_owned());
        assert_eq!(audience(&gateway), Ok(GATEWAYS.to_owned()));
        let usual = "sealane.dev/east.fed";
        assert_eq!(audience(&of(usual, "sealane-system", "sealane-gateway")), Ok(usual.to_owned()));
        assert_eq!(audience(&of(usual, "shop", "cart")), Ok(usual.to_owned()));
        for (namespace, account) in [("shop", "sealane-gateway"), ("sealane-system", "cart")] {
            assert!(audience(&of(GATEWAYS, namespace, account)).is_err(), "{namespace}/{account}");
        }
    }

    #[test]
    fn the_pods_of_gateways_have_the_identity_of_gateways_and_call_for_workloads_that_live_here() {
        let (index, findings) = (Arc::new(RwLock::new(Index::default())), Findings::default());
        let workload = |account: &str| Workload {
            namespace: "shop".parse().unwrap(),
            account: account.parse().unwrap(),
        };
        let pods = Pods::new(index.clone(), findings.reading(), None, &"east.fed".parse().unwrap());
        assert_eq!(pods.identity(&cart()), id("cart"));
        let pods = pods.with_gateways(Some(workload("cart")));
        let gateway = SpiffeId::gateway(&"east.fed".parse().unwrap());
        assert_eq!(pods.identity(&cart()), gateway);

        index.write().unwrap().apply(pod(|_| ()));
        assert!(matches!(pods.on_behalf(&workload("cart")), Err(Denial::Later(_))), "not all is read");
        findings.ready();
        assert_eq!(pods.renews(&gateway, &cart().uid), Ok(()));
        let behalf = SpiffeId::parse("spiffe://east.fed/sealane/gateway/ns/shop/sa/cart").unwrap();
        assert_eq!(pods.on_behalf(&workload("cart")), Ok(behalf));
        assert!(matches!(pods.on_behalf(&workload("other")), Err(Denial::Later(_))));
        index.write().unwrap().apply(Change::Remove(PartKey::Pod(key())));
        assert!(matches!(pods.renews(&gateway, &cart().uid), Err(Denial::Refused(_))));
    }

    #[test]
    fn pods_with_a_proxy_are_those_that_say_so_and_the_gateways() {
        let (index, findings) = (Arc::new(RwLock::new(Index::default())), Findings::default());
        let pods = Pods::new(index.clone(), findings.reading(), None, &"east.fed".parse().unwrap());
        assert!(matches!(pods.proxied(), Err(Denial::Later(_))), "not all is read");
        index.write().unwrap().apply(pod(|_| ()));
        findings.ready();
        assert_eq!(pods.proxied(), Ok(vec![]));
        let found = |pods: &Pods| -> Vec<(PodKey, bool)> {
            pods.proxied().unwrap().into_iter().map(|found| (found.pod, found.is_gateway)).collect()
        };
        let gateway = Workload { namespace: key().namespace, account: "cart".parse().unwrap() };
        assert_eq!(found(&pods.clone().with_gateways(Some(gateway))), [(key(), true)]);
        index.write().unwrap().apply(pod(|pod| pod.inbound_port = Some(15_008)));
        assert_eq!(found(&pods), [(key(), false)]);
    }

    #[test]
    fn a_pods_certificate_is_renewed_until_the_pod_is_known_to_be_gone() {
        let (index, findings) = (Arc::new(RwLock::new(Index::default())), Findings::default());
        let pods = Pods::new(index.clone(), findings.reading(), None, &"east.fed".parse().unwrap());
        let uid = cart().uid;
        assert!(matches!(pods.renews(&id("cart"), &uid), Err(Denial::Later(_))), "the list is not complete");
        index.write().unwrap().apply(pod(|_| ()));
        findings.ready();
        assert_eq!(pods.renews(&id("cart"), &uid), Ok(()));
        assert!(matches!(pods.renews(&id("other"), &uid), Err(Denial::Refused(_))));

        // While the pod watch is down, known pods still renew, but addresses cannot be verified.
        findings.unavailable(Failures::from([(PODS, "away".to_owned())]));
        assert_eq!(pods.renews(&id("cart"), &uid), Ok(()));
        assert!(matches!(pods.is_home(&cart(), "10.0.0.1".parse().unwrap()), Err(Denial::Later(_))));
        findings.unavailable(Failures::new());
        assert_eq!(pods.is_home(&cart(), "10.0.0.1".parse().unwrap()), Ok(()));

        index.write().unwrap().apply(Change::Remove(PartKey::Pod(key())));
        let Err(Denial::Refused(said)) = pods.renews(&id("cart"), &uid) else { panic!("it is renewed") };
        assert!(said.contains("was deleted or has ended"), "{said}");
    }
}
