//! Starts the reconciler that runs the proxies of Gateways on Kubernetes, if enabled.

use super::Agent;
use super::platform::AgentPlatform;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_sink::kubernetes::ingress::{IngressSinkInputs, run_ingress_reconciler};
use tokio_util::sync::CancellationToken;

impl Agent {
    /// The reconciler's task; `None` in a manifest cluster, and without `--ingress-namespaces`.
    pub(super) fn ingress_reconciler(
        &self,
        platform: &AgentPlatform,
        leadership: &Leadership,
        stop: &CancellationToken,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let AgentPlatform::Kubernetes { client, .. } = platform else { return None };
        let inputs = IngressSinkInputs {
            state: self.channels.ingress.subscribe(),
            namespaces: self.args.ingress_namespaces.clone()?,
            pod_spec: self.args.ingress_pods.pod_spec(&self.address_for_pods(), &self.own.trust_domain)?,
        };
        Some(run_ingress_reconciler(client.clone(), inputs, leadership.clone(), stop.clone()))
    }
}
