//! The parameter `patch`, which changes a Gateway's Service and pods.
//!
//! Invariant: a patch gives its author no right of the agent. It cannot change what a pod runs, mounts or is, and it cannot make a
//! Service take other pods or addresses.

use k8s_openapi::api::core::v1::{PodSpec, ServiceSpec};
use sealane_route::object::read;
use sealane_route::validation::{SpecError, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

const SERVICE_FIELDS: [&str; 12] = [
    "allocateLoadBalancerNodePorts",
    "clusterIP",
    "healthCheckNodePort",
    "internalTrafficPolicy",
    "ipFamilies",
    "ipFamilyPolicy",
    "loadBalancerClass",
    "loadBalancerSourceRanges",
    "ports",
    "sessionAffinity",
    "sessionAffinityConfig",
    "trafficDistribution",
];
const PORT_FIELDS: [&str; 3] = ["port", "nodePort", "appProtocol"];
const POD_FIELDS: [&str; 11] = [
    "affinity",
    "dnsConfig",
    "dnsPolicy",
    "hostAliases",
    "nodeSelector",
    "priorityClassName",
    "readinessGates",
    "runtimeClassName",
    "schedulerName",
    "tolerations",
    "topologySpreadConstraints",
];

/// Fields for the `spec` of the Service, and for that of the pods.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WorkloadPatch {
    service: Map<String, Value>,
    pod: Map<String, Value>,
}

impl WorkloadPatch {
    pub(crate) fn validate(&self) -> Result<(), SpecError> {
        check_fields::<ServiceSpec>(&self.service, &SERVICE_FIELDS, "parameters.patch.service")?;
        check_fields::<PodSpec>(&self.pod, &POD_FIELDS, "parameters.patch.pod")?;
        let class = self.pod.get("priorityClassName").and_then(Value::as_str).unwrap_or_default();
        ensure(
            !class.starts_with("system-"),
            "parameters.patch.pod.priorityClassName",
            "cannot be a class of the system",
        )?;
        self.ports().try_for_each(|port| {
            let field = "parameters.patch.service.ports";
            ensure(port.contains_key("port"), field, "each entry needs the number of its port")?;
            check_fields::<Value>(port, &PORT_FIELDS, field)
        })
    }

    fn ports(&self) -> impl Iterator<Item = &Map<String, Value>> {
        self.service.get("ports").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_object)
    }

    /// Patches the `spec` of a Service. An entry of `ports` changes the port with its number, and never adds one.
    pub fn apply_to_service(&self, spec: &mut Value) {
        let mut ports = spec["ports"].take();
        for port in ports.as_array_mut().into_iter().flatten() {
            if let Some(patch) = self.ports().find(|patch| patch.get("port") == port.get("port")) {
                merge(port, &json!(patch));
            }
        }
        merge(spec, &json!(self.service));
        spec["ports"] = ports;
    }

    /// Whether the patch has this field of a pod's `spec`.
    #[must_use]
    pub fn sets_pod_field(&self, name: &str) -> bool {
        self.pod.contains_key(name)
    }

    /// Patches the `spec` of a pod.
    pub fn apply_to_pod(&self, spec: &mut Value) {
        merge(spec, &json!(self.pod));
    }
}

fn check_fields<T: DeserializeOwned>(
    fields: &Map<String, Value>,
    allowed: &[&str],
    path: &str,
) -> Result<(), SpecError> {
    if let Some(name) = fields.keys().find(|name| !allowed.contains(&name.as_str())) {
        return Err(SpecError::new(
            format!("{path}.{name}"),
            format!("cannot be patched: use one of {}", allowed.join(", ")),
        ));
    }
    read::<T>(&json!(fields), path).map(drop)
}

/// Merges field by field. A list is replaced as a whole.
pub(crate) fn merge(base: &mut Value, overrides: &Value) {
    match (base, overrides) {
        (Value::Object(base), Value::Object(overrides)) => {
            for (name, value) in overrides {
                merge(base.entry(name.as_str()).or_insert(Value::Null), value);
            }
        }
        (base, overrides) => *base = overrides.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_cannot_use_the_rights_of_the_agent() {
        for (patch, field) in [
            (json!({"pod": {"serviceAccountName": "admin"}}), "pod.serviceAccountName"),
            (json!({"pod": {"priorityClassName": "system-node-critical"}}), "pod.priorityClassName"),
            (json!({"pod": {"containers": []}}), "pod.containers"),
            (json!({"pod": {"hostNetwork": true}}), "pod.hostNetwork"),
            (json!({"pod": {"tolerations": "all"}}), "pod.tolerations"),
            (json!({"service": {"externalIPs": ["192.0.2.1"]}}), "service.externalIPs"),
            (json!({"service": {"ports": [{"port": 443, "targetPort": 15020}]}}), "service.ports.targetPort"),
        ] {
            let error = serde_json::from_value::<WorkloadPatch>(patch).unwrap().validate().unwrap_err();
            assert!(error.to_string().starts_with(&format!("parameters.patch.{field}")), "{error}");
        }
    }
}
