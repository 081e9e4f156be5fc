//! Health reports and advice on a configuration stream.

use super::{ConfigService, ConnectedProxy, Reply, reply};
use crate::proxy_api::health_advice::AdviceSubscriber;
use sealane_agent_model::proxy_config::ProxyConfigRole;
use sealane_balance::hash::stable_hash;
use sealane_core::name::ServiceKey;
use sealane_proto::Wire;
use sealane_proto::agent::v1 as wire;
use sealane_proto::hello::{FEATURE_HEALTH_ADVICE, has_feature};
use sealane_proto_policy::health_advice::HealthReport;
use sealane_route::object::{Target, TargetKind};
use tokio::sync::mpsc;
use tonic::Status as Refusal;

/// Identifies a caller by its pod, so that a proxy cannot confirm its own reports after a reconnect. A proxy without a pod is
/// identified by its stream.
fn caller_id(proxy: &ConnectedProxy) -> u64 {
    let name = match (&proxy.pod_uid, proxy.role.pod()) {
        (Some(uid), _) => format!("uid {uid}"),
        (None, Some(pod)) => format!("pod {pod}"),
        (None, None) => format!("stream {}", proxy.id),
    };
    stable_hash(name.as_bytes())
}

impl ConfigService {
    /// `None` if the proxy does not support advice.
    pub(super) fn subscribe_to_advice(&self, proxy: &ConnectedProxy) -> Option<AdviceSubscriber> {
        has_feature(&proxy.hello, FEATURE_HEALTH_ADVICE).then(|| {
            self.health_advice
                .subscribe(proxy.id, caller_id(proxy), |service| self.may_call(proxy, service, None))
        })
    }

    /// Records the part of a report that is about imports which the proxy may call.
    pub(super) fn on_health_report(
        &self,
        proxy: &ConnectedProxy,
        subscriber: Option<&AdviceSubscriber>,
        report: wire::HealthReport,
    ) {
        let Some(subscriber) = subscriber else { return };
        match HealthReport::from_wire(report) {
            Ok(mut report) => {
                report.called.retain(|service| self.may_call(proxy, service, None));
                report.ports.retain(|(service, port), _| self.may_call(proxy, service, Some(*port)));
                subscriber.record(report);
            }
            Err(error) => tracing::warn!(proxy = proxy.id, %error, "ignored an invalid health report"),
        }
    }

    /// Whether the cluster imports the service, with this port if one is given. An ingress may call only the backends of its routes.
    fn may_call(&self, proxy: &ConnectedProxy, service: &ServiceKey, port: Option<u16>) -> bool {
        let is_imported = self.common.borrow().as_ref().is_some_and(|common| {
            common.outbound.get(service).is_some_and(|outbound| {
                port.is_none_or(|number| outbound.import.ports.iter().any(|port| port.port == number))
            })
        });
        let ProxyConfigRole::Ingress { gateway, .. } = &proxy.role else { return is_imported };
        let Some(state) = self.ingress.borrow().clone().filter(|_| is_imported) else { return false };
        let translation = &state.translation;
        translation.gateways.get(gateway).or_else(|| translation.unprovisioned.get(gateway)).is_some_and(
            |gateway| {
                let is_backend = |kind| gateway.backends.contains(&Target { kind, service: service.clone() });
                is_backend(TargetKind::Import) || is_backend(TargetKind::Service)
            },
        )
    }
}

/// Sends a proxy its advice until the stream ends. A slow proxy gets the latest advice when its queue has room.
pub(super) async fn send(
    subscriber: Option<&AdviceSubscriber>,
    sender: &mpsc::Sender<Result<wire::ProxyReply, Refusal>>,
) {
    let Some(subscriber) = subscriber else { return std::future::pending().await };
    loop {
        subscriber.changed().await;
        let Ok(permit) = sender.reserve().await else { return };
        if let Some(advice) = subscriber.take() {
            permit.send(Ok(reply(Reply::Advice(advice.to_wire()))));
        }
    }
}
