//! The cluster's defaults for the objects of Gateways. Pure.
//!
//! Invariant: a load balancer keeps the defaults that it was created with. Other ones could make its controller replace it under a
//! new address, or make it public.

use super::objects::LOAD_BALANCER;
use kube::api::ObjectMeta;
use sealane_agent_ingress::patch::WorkloadPatch;
use sealane_agent_k8s::object::LenientObject;
use sealane_core::labels::MANAGER_NAME;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The annotation in which a Service records the defaults that it was created with.
const RECORDED_DEFAULTS: &str = "sealane.dev/load-balancer-defaults";
/// An annotation, and an older one with the same purpose that its controller ignores beside it.
const SUPERSEDING_ANNOTATION: (&str, &str) = (
    "service.beta.kubernetes.io/aws-load-balancer-scheme",
    "service.beta.kubernetes.io/aws-load-balancer-internal",
);
/// The defaults of a pod that an edit of the Deployment replaces.
const EDITABLE_POD_FIELDS: [&str; 2] = ["nodeSelector", "priorityClassName"];
/// These fields only make sense together, so a Gateway has either the default ones or its own.
const PLACEMENT_FIELDS: [&str; 3] = ["affinity", "nodeSelector", "tolerations"];

/// What the objects of all Gateways share.
#[derive(Debug, Clone, Default)]
pub struct WorkloadDefaults {
    /// The pod spec. Its first container is the proxy.
    pub pod_spec: Value,
    /// The placement of the east-west gateways, as fields of a pod spec.
    pub placement: Map<String, Value>,
    /// How long a load balancer may take to notice a new pod, or a stopping one.
    pub load_balancer_delay: Duration,
    /// The settings of new load balancers.
    pub load_balancer: LoadBalancerDefaults,
}

/// The settings of a new load balancer, unless its Gateway has others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadBalancerDefaults {
    /// The Service's annotations.
    pub annotations: BTreeMap<String, String>,
    /// The Service's `loadBalancerClass`.
    pub class: Option<String>,
}

impl WorkloadDefaults {
    /// The pod spec, without the defaults that somebody else has set in the Deployment or in the patch.
    pub(super) fn pod_spec(&self, deployment: &ObjectMeta, patch: &WorkloadPatch) -> Value {
        let entries = deployment.managed_fields.iter().flatten();
        let edits = entries.filter(|entry| entry.manager.as_deref() != Some(MANAGER_NAME));
        let edits =
            edits.filter_map(|entry| entry.fields_v1.as_ref()?.0.pointer("/f:spec/f:template/f:spec"));
        let is_edited = |name: &str| edits.clone().any(|fields| fields.get(format!("f:{name}")).is_some());
        let mut spec = self.pod_spec.clone();
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|name, _| !EDITABLE_POD_FIELDS.contains(&name.as_str()) || !is_edited(name));
            if !PLACEMENT_FIELDS.iter().any(|name| is_edited(name) || patch.sets_pod_field(name)) {
                let placement =
                    self.placement.iter().filter(|(name, _)| PLACEMENT_FIELDS.contains(&name.as_str()));
                fields.extend(placement.map(|(name, value)| (name.clone(), value.clone())));
            }
        }
        spec
    }

    /// Adds the defaults to the body of a Service of the type `LoadBalancer`.
    pub(super) fn add_to_load_balancer(&self, service: &mut Value, live: &LenientObject) {
        let recorded = live.metadata.annotations.as_ref().and_then(|all| all.get(RECORDED_DEFAULTS));
        let defaults = match live.data["spec"]["type"] == LOAD_BALANCER {
            true => recorded.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default(),
            false => self.load_balancer.clone(),
        };
        if defaults == LoadBalancerDefaults::default() {
            return;
        }
        let annotations = &mut service["metadata"]["annotations"];
        let (newer, older) = SUPERSEDING_ANNOTATION;
        for (key, value) in &defaults.annotations {
            if annotations.get(key).is_none() && (key != newer || annotations.get(older).is_none()) {
                annotations[key] = json!(value);
            }
        }
        annotations[RECORDED_DEFAULTS] = json!(json!(defaults).to_string());
        if let Some(class) = defaults.class.filter(|_| service["spec"].get("loadBalancerClass").is_none()) {
            service["spec"]["loadBalancerClass"] = json!(class);
        }
    }
}
