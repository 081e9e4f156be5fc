//! The pod spec that all ingress proxies share. They get their identity and roots as an injected sidecar does. Pure.
//!
//! Invariant: the spec meets the Pod Security level `restricted`, and names no listener, so listeners change without a restart.

use super::options::StateStorage;
use super::patch::{self, STATE_MOUNT};
use clap::Args;
use sealane_agent_identity::workload::audience;
use sealane_core::name::TrustDomain;
use sealane_core::net::ports::SIDECAR_ADMIN_PORT;
use sealane_core::time::parse_duration;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// How long a stopping proxy lets open requests and connections finish.
const DRAIN_TIMEOUT_S: u64 = 30;
/// How long the kubelet waits after the drain before it kills the proxy.
const EXIT_MARGIN_S: u64 = 5;

/// The options for the pods of Gateways.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct IngressPodArgs {
    /// The image of the Gateways' pods, which --ingress-namespaces needs. Use the image of this program.
    #[arg(long = "ingress-image", id = "ingress_image", value_name = "IMAGE")]
    pub image: Option<String>,
    /// The pull policy of --ingress-image: Always, IfNotPresent or Never [default: Kubernetes' default for the image].
    #[arg(long = "ingress-pull-policy", value_name = "POLICY", requires = "ingress_image")]
    pub pull_policy: Option<String>,
    /// A Secret in each Gateway's namespace with which --ingress-image is pulled. Repeat the option for several Secrets.
    #[arg(long = "ingress-pull-secret", value_name = "NAME", requires = "ingress_image")]
    pub pull_secrets: Vec<String>,
    /// How long a stopping pod of a Gateway still accepts connections, so that its load balancer can remove it first. A rollout
    /// waits as long for the load balancer to add a new pod.
    #[arg(long = "ingress-linger", value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub shutdown_delay: Duration,
    /// The PriorityClass of the Gateways' pods.
    #[arg(long = "ingress-priority-class", value_name = "NAME", requires = "ingress_image")]
    pub priority_class: Option<String>,
    /// The `nodeSelector`, `tolerations` and `affinity` of the Gateways' pods, as a JSON object. A Gateway that sets one of these
    /// fields gets none of them.
    #[arg(long = "ingress-placement", value_name = "JSON", value_parser = parse_placement)]
    pub placement: Option<Map<String, Value>>,
    /// An annotation of each new load balancer of a Gateway. Repeat the option for several annotations.
    #[arg(long = "ingress-load-balancer-annotation", value_name = "KEY=VALUE", value_parser = parse_annotation)]
    pub load_balancer_annotations: Vec<(String, String)>,
    /// The `loadBalancerClass` of each new load balancer of a Gateway.
    #[arg(long = "ingress-load-balancer-class", value_name = "CLASS")]
    pub load_balancer_class: Option<String>,
}

fn parse_annotation(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn parse_placement(text: &str) -> Result<Map<String, Value>, serde_json::Error> {
    serde_json::from_str(text)
}

impl IngressPodArgs {
    /// The pod spec without the parts that depend on a Gateway or its Service; `None` without an image. `agent` is HOST:PORT.
    #[must_use]
    pub fn pod_spec(&self, agent: &str, trust_domain: &TrustDomain) -> Option<Value> {
        let mut args = patch::proxy_args("ingress", agent, StateStorage::Volume);
        args.extend([
            format!("--key-dir={STATE_MOUNT}/keys"),
            format!("--admin=[::]:{SIDECAR_ADMIN_PORT}"),
            format!("--linger={}ms", self.shutdown_delay.as_millis()),
            format!("--drain-timeout={DRAIN_TIMEOUT_S}s"),
        ]);
        let mut container = patch::with_proxy_fields(json!({
            "name": "ingress",
            "image": self.image.as_ref()?,
            "args": args,
            "ports": [{"name": "sealane-admin", "containerPort": SIDECAR_ADMIN_PORT, "protocol": "TCP"}],
            "readinessProbe": {"httpGet": patch::admin_get("/readyz"), "periodSeconds": 1, "timeoutSeconds": 3},
            "resources": {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "1Gi"}},
            "volumeMounts": patch::volume_mounts(StateStorage::Volume),
        }));
        if let Some(policy) = &self.pull_policy {
            container["imagePullPolicy"] = json!(policy);
        }
        let pull_secrets: Vec<Value> = self.pull_secrets.iter().map(|name| json!({"name": name})).collect();
        let mut spec = json!({
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "nodeSelector": {"kubernetes.io/os": "linux"},
            "terminationGracePeriodSeconds": self.shutdown_delay.as_secs() + DRAIN_TIMEOUT_S + EXIT_MARGIN_S,
            // The user is the image's, or the one that OpenShift assigns. This safe sysctl lets it bind ports 80 and 443.
            "securityContext": {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]},
            "containers": [container],
            "volumes": patch::volumes(StateStorage::Volume, &audience(trust_domain)),
        });
        if !pull_secrets.is_empty() {
            spec["imagePullSecrets"] = json!(pull_secrets);
        }
        if let Some(class) = &self.priority_class {
            spec["priorityClassName"] = json!(class);
        }
        Some(spec)
    }
}
