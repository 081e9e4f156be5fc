//! Sends an ingress proxy its Gateway.
//!
//! Invariant: nothing is sent from incomplete lists. Until then, the proxy serves the configuration that it has.

use super::role::namespace_of;
use super::{ConfigService, ConnectedProxy};
use prost::Message;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_model::index::IngressVersions;
use sealane_agent_model::ingress::{IngressState, SentIngress};
use sealane_agent_model::proxy_config::{ProxyConfigRole, SharedProxyConfig};
use sealane_agent_model::sent_routes::SentRoutes;
use sealane_core::name::PodKey;
use sealane_proto::agent::v1 as wire;
use sealane_runtime::watch_ext::next_change;
use std::sync::{Arc, PoisonError};
use tokio::sync::watch;
use tonic::Status as Refusal;

/// The size of the largest message that a proxy reads.
const MAX_DELTA_MIB: usize = 64;

/// The Gateway of one configuration stream. It is empty for the other roles.
pub(super) struct GatewaySubscriber<'a>(Option<Box<Subscription<'a>>>);

struct Subscription<'a> {
    agent: &'a ConfigService,
    gateway: ObjectName,
    state: watch::Receiver<Option<Arc<IngressState>>>,
    versions: watch::Receiver<IngressVersions>,
    sent: SentIngress,
}

impl<'a> GatewaySubscriber<'a> {
    pub(super) fn new(agent: &'a ConfigService, proxy: &ConnectedProxy) -> Self {
        let (ProxyConfigRole::Ingress { gateway, pod }, Some(namespace)) =
            (&proxy.role, namespace_of(&proxy.spiffe_id))
        else {
            return Self(None);
        };
        let (state, versions) = (agent.ingress.clone(), agent.ingress_versions.clone());
        let pod = pod.clone().unwrap_or_else(|| PodKey { namespace, name: "".into() });
        let sent = SentIngress::new(gateway.clone(), pod);
        Self(Some(Box::new(Subscription { agent, gateway: gateway.clone(), state, versions, sent })))
    }

    /// For an ingress, waits for a translation of the current index. With an older one, a Service that was deleted
    /// together with its route would leave the proxy before the route.
    pub(super) async fn translation(&mut self) -> Option<Arc<IngressState>> {
        let Subscription { state, versions, .. } = self.0.as_deref_mut()?;
        let versions = *versions.borrow_and_update();
        loop {
            let current = state.borrow_and_update().clone().filter(|latest| latest.includes(versions));
            if current.is_some() {
                return current;
            }
            next_change(state).await;
        }
    }

    /// The changes of the Gateway. Tells `items` which imports must be in the same delta.
    pub(super) fn next_delta(
        &mut self,
        state: Option<&IngressState>,
        items: &mut SentRoutes,
        now: &SharedProxyConfig,
    ) -> Result<Option<wire::IngressDelta>, Refusal> {
        let Some((Subscription { agent, gateway, sent, .. }, state)) = self.0.as_deref_mut().zip(state)
        else {
            return Ok(None);
        };
        if let Some(reason) = state.unavailable(gateway) {
            return Err(Refusal::unavailable(reason.to_string()));
        }
        let index = agent.index.read().unwrap_or_else(PoisonError::into_inner);
        let delta = sent.next_delta(
            &state.translation,
            &index,
            &agent.own,
            &now.routes,
            now.drains_gateways(&agent.own),
        );
        items.set_ingress_imports(sent.imports());
        Ok(delta)
    }

    /// Waits until the Gateway or the endpoints of its backends may have changed.
    pub(super) async fn changed(&mut self) {
        let Some(Subscription { state, versions, .. }) = self.0.as_deref_mut() else {
            return std::future::pending().await;
        };
        tokio::select! {
            () = next_change(state) => {}
            () = next_change(versions) => {}
        }
    }
}

/// Refuses a delta that an ingress could not read.
pub(super) fn check_size(delta: &wire::ProxyDelta) -> Result<(), Refusal> {
    if delta.ingress.is_some() && delta.encoded_len() > MAX_DELTA_MIB << 20 {
        return Err(Refusal::resource_exhausted(format!(
            "the Gateway's configuration is larger than {MAX_DELTA_MIB} MiB: move some routes to another Gateway"
        )));
    }
    Ok(())
}
