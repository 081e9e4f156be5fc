//! The connected proxies, as `/status` shows them.

use super::diagnostics::Questions;
use sealane_agent_model::proxy_config::{Judged, ProxyStatus};
use sealane_core::time::Revision;
use sealane_proto::agent::v1 as wire;
use sealane_proto::summary::v1::ask::Kind as Asked;
use sealane_proto::summary::v1::{Answer, Ask};
use std::collections::BTreeMap;
use tokio::sync::{mpsc, watch};
use tonic::Status as Refusal;

/// The connected proxies, by the numbers of their connections.
#[derive(Debug, Clone, Default)]
pub struct Proxies(watch::Sender<BTreeMap<u64, ProxyStatus>>, Questions);

impl Proxies {
    /// Follows them.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<u64, ProxyStatus>> {
        self.0.subscribe()
    }

    /// Puts a question to the proxy of this pod, or to any that can answer. A proxy without a pod is named by its identity, or by
    /// its address where others have the same one. The answer comes in parts, and broke off where the last one says that more
    /// follows.
    ///
    /// # Errors
    /// When there is no such proxy, or it is of a version that answers nothing.
    pub fn ask(&self, pod: Option<&str>, ask: Ask) -> Result<mpsc::Receiver<Answer>, String> {
        let all = self.0.borrow().clone();
        let takes = |id: u64| self.1.takes(id);
        let Some(pod) = pod else {
            let service = match &ask.kind {
                Some(Asked::Call(call)) => call.service.as_ref(),
                _ => None,
            };
            let namespace = service.map_or("", |service| service.namespace.as_str());
            let best =
                all.iter().filter(|(id, _)| takes(**id)).min_by_key(|(_, proxy)| proxy.distance(namespace));
            let (id, _) = best.ok_or("no proxy that answers questions is connected to this agent")?;
            return self.1.ask(*id, ask);
        };
        let named = |id: u64, proxy: &ProxyStatus| {
            let own = proxy.pod.clone().or_else(|| self.1.pod(id));
            own.as_deref() == Some(pod) || proxy.spiffe_id == pod || proxy.inbound_address == pod
        };
        let found: Vec<u64> =
            all.iter().filter(|(id, proxy)| named(**id, proxy)).map(|(id, _)| *id).collect();
        // A proxy that connected again counts by its last connection.
        match (found.iter().rev().find(|id| takes(**id)), found.is_empty()) {
            (Some(id), _) => self.1.ask(*id, ask),
            (None, false) => Err(format!("the version of the proxy {pod} answers no questions: upgrade it")),
            (None, true) => Err(format!("no proxy {pod} is connected to this agent")),
        }
    }

    /// The connections of all proxies that answer questions, with their names; those first that are not well.
    pub(crate) fn askable(&self) -> Vec<(u64, String)> {
        let all = self.0.borrow();
        let mut askable: Vec<_> = all.iter().filter(|(id, _)| self.1.takes(**id)).collect();
        askable.sort_by_key(|(_, proxy)| proxy.is_well());
        let name = |id: u64, proxy: &ProxyStatus| self.1.pod(id).unwrap_or_else(|| proxy.name());
        askable.into_iter().map(|(id, proxy)| (*id, name(*id, proxy))).collect()
    }

    /// Puts a question to the proxy of this connection.
    pub(crate) fn ask_one(&self, id: u64, ask: Ask) -> Result<mpsc::Receiver<Answer>, String> {
        self.1.ask(id, ask)
    }

    /// The proxy runs in a pod that it does not name itself.
    pub(crate) fn runs_in(&self, id: u64, pod: String) {
        self.1.runs_in(id, pod);
    }

    /// The proxy answers questions from now on, which go to its stream.
    pub(crate) fn listens(&self, id: u64, stream: &mpsc::Sender<Result<wire::ProxyReply, Refusal>>) {
        self.1.add(id, stream);
    }

    /// The proxy has answered, or a part of it.
    pub(crate) fn answered(&self, id: u64, answer: Answer) {
        self.1.answered(id, answer);
    }

    pub(crate) fn connected(&self, id: u64, proxy: ProxyStatus) {
        self.0.send_modify(|proxies| drop(proxies.insert(id, proxy)));
    }

    /// The agent has sent a version of the configuration to this proxy.
    pub(crate) fn sent(&self, id: u64, version: u64) {
        self.change(id, |proxy| proxy.sent_version = version);
    }

    /// The proxy runs this version, or says why it cannot.
    pub(crate) fn applied(&self, id: u64, revision: Revision, applied: &wire::ProxyApplied) {
        let shortened = |text: &str| text.chars().take(500).collect::<String>();
        self.change(id, |proxy| {
            proxy.applied_version = applied.version;
            proxy.draining = applied.draining;
            proxy.applied_revision = revision.to_string();
            proxy.error = shortened(&applied.error);
            let reason = |text: &str| (!text.is_empty()).then(|| shortened(text));
            (proxy.uncaptured, proxy.bypassed) = (reason(&applied.capture), reason(&applied.bypass));
        });
    }

    /// Why no connection reaches the proxy; `None` if connections can.
    pub(crate) fn unreached(&self, id: u64, reason: Option<String>) {
        self.change(id, |proxy| proxy.unreached = reason);
    }

    /// These are the callers that policies refused, or would refuse.
    pub(crate) fn judged(&self, id: u64, judged: Vec<Judged>) {
        self.0.send_if_modified(|proxies| match proxies.get_mut(&id) {
            Some(proxy) if proxy.judged != judged => {
                proxy.judged = judged;
                true
            }
            _ => false,
        });
    }

    pub(crate) fn gone(&self, id: u64) {
        self.1.gone(id);
        self.0.send_modify(|proxies| drop(proxies.remove(&id)));
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut ProxyStatus)) {
        self.0.send_modify(|proxies| {
            if let Some(proxy) = proxies.get_mut(&id) {
                change(proxy);
            }
        });
    }
}
