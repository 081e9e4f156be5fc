//! The ServiceAccount, the Deployment, the Service and the PodDisruptionBudget of a Gateway. Pure.

use super::defaults::WorkloadDefaults;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::api::{ApiResource, ObjectMeta};
use kube::core::{Selector, SelectorExt};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::Infrastructure;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_k8s::ownership::is_applied_by_agent;
use sealane_agent_model::ingress::IngressState;
use sealane_core::labels::{INGRESS_LABEL, MANAGED_BY, MANAGER_NAME, MAX_LABEL_VALUE_BYTES, MESH_LABEL};
use sealane_ingress::config::HEALTH_PORT;
use sealane_route::object::GATEWAY_GROUP;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Labels and annotations with these prefixes control Sealane itself, so a Gateway cannot pass them on.
const RESERVED_PREFIXES: [&str; 2] = ["sealane.dev/", "multicluster.kubernetes.io/"];
/// The most that the proxy's `--workers` accepts.
const MAX_WORKERS: f64 = 256.0;
const DEFAULT_REPLICAS: i64 = 2;
/// An old pod stays at least this long after its replacement is ready, so that every node knows the new one.
const MIN_READY_SECONDS: u64 = 5;
pub(super) const LOAD_BALANCER: &str = "LoadBalancer";

/// The kinds of a Gateway's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WorkloadKind {
    ServiceAccount,
    Deployment,
    Service,
    PodDisruptionBudget,
}

impl WorkloadKind {
    /// In the order of their deletion.
    pub(super) const ALL: [Self; 4] =
        [Self::Service, Self::Deployment, Self::ServiceAccount, Self::PodDisruptionBudget];

    pub(super) fn resource(self) -> ApiResource {
        match self {
            Self::ServiceAccount => ApiResource::erase::<ServiceAccount>(&()),
            Self::Deployment => ApiResource::erase::<Deployment>(&()),
            Self::Service => ApiResource::erase::<Service>(&()),
            Self::PodDisruptionBudget => ApiResource::erase::<PodDisruptionBudget>(&()),
        }
    }
}

/// The Gateway that an object's owner reference names.
pub(super) fn owning_gateway(meta: &ObjectMeta) -> Option<ObjectName> {
    let owner = meta.owner_references.iter().flatten().find(|owner| owner.kind == "Gateway")?;
    Some(ObjectName { namespace: meta.namespace.clone()?, name: owner.name.clone() })
}

/// Whether the agent created an object for a Gateway. Either the label or the owner may be missing, and is then restored.
pub(super) fn is_owned(meta: &ObjectMeta) -> bool {
    let has_label = meta.labels.as_ref().is_some_and(|labels| labels.contains_key(INGRESS_LABEL));
    is_applied_by_agent(meta) && (has_label || owning_gateway(meta).is_some())
}

/// The part of a Gateway on which its objects depend.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct WorkloadSpec {
    pub(super) gateway: ObjectName,
    pub(super) infrastructure: Infrastructure,
    pub(super) ports: BTreeSet<u16>,
    pub(super) has_invalid_secret: bool,
}

impl WorkloadSpec {
    pub(super) fn of(name: &ObjectName, state: &IngressState) -> Option<Self> {
        let gateway = state.translation.gateways.get(name)?;
        Some(WorkloadSpec {
            gateway: name.clone(),
            infrastructure: gateway.infrastructure.clone(),
            ports: gateway.config.listeners.iter().map(|listener| listener.port).collect(),
            has_invalid_secret: state.invalid_secret(name).is_some(),
        })
    }

    /// The body of a server-side apply. `live` is the existing object, or an empty one.
    pub(super) fn object(
        &self,
        kind: WorkloadKind,
        defaults: &WorkloadDefaults,
        live: &LenientObject,
    ) -> Value {
        let (resource, infrastructure) = (kind.resource(), &self.infrastructure);
        let mut object = json!({"apiVersion": resource.api_version, "kind": resource.kind});
        let mut annotations = infrastructure.annotations.clone();
        match kind {
            WorkloadKind::ServiceAccount => object["automountServiceAccountToken"] = json!(false),
            WorkloadKind::Deployment => object["spec"] = self.deployment_spec(defaults, live),
            WorkloadKind::PodDisruptionBudget => {
                object["spec"] = json!({"maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow", "selector": self.selector()});
            }
            WorkloadKind::Service => {
                annotations.extend(infrastructure.service_annotations.clone());
                object["spec"] = self.service_spec();
            }
        }
        object["metadata"] = self.metadata(&annotations);
        object["metadata"]["name"] = json!(infrastructure.name);
        object["metadata"]["ownerReferences"] = json!([{
            "apiVersion": format!("{GATEWAY_GROUP}/v1"),
            "kind": "Gateway",
            "name": self.gateway.name,
            "uid": infrastructure.uid,
            "controller": true,
        }]);
        if object["spec"]["type"] == LOAD_BALANCER {
            defaults.add_to_load_balancer(&mut object, live);
        }
        object
    }

    /// Whether a PodDisruptionBudget of somebody else selects the Gateway's pods.
    pub(super) fn is_selected_by(&self, budget: &LenientObject) -> bool {
        let selector = serde_json::from_value::<LabelSelector>(budget.data["spec"]["selector"].clone());
        let selector = selector.ok().and_then(|selector| Selector::try_from(selector).ok());
        let labels =
            serde_json::from_value(self.metadata(&BTreeMap::new())["labels"].take()).unwrap_or_default();
        !is_owned(&budget.metadata) && selector.is_some_and(|selector| selector.matches(&labels))
    }

    fn selector(&self) -> Value {
        json!({"matchLabels": {INGRESS_LABEL: self.infrastructure.name}})
    }

    fn metadata(&self, annotations: &BTreeMap<String, String>) -> Value {
        let own = [
            (INGRESS_LABEL, self.infrastructure.name.as_str()),
            (MANAGED_BY, MANAGER_NAME),
            ("app.kubernetes.io/name", "sealane"),
            ("app.kubernetes.io/component", "ingress"),
            ("gateway.networking.k8s.io/gateway-name", self.gateway.name.as_str()),
            ("gateway.networking.k8s.io/gateway-class-name", self.infrastructure.class.as_str()),
        ];
        let mut labels = without_reserved(&self.infrastructure.labels);
        labels.extend(own.into_iter().filter(|(_, value)| value.len() <= MAX_LABEL_VALUE_BYTES));
        let (mut metadata, annotations) = (json!({"labels": labels}), without_reserved(annotations));
        if !annotations.is_empty() {
            metadata["annotations"] = json!(annotations);
        }
        metadata
    }

    fn deployment_spec(&self, defaults: &WorkloadDefaults, live: &LenientObject) -> Value {
        let (infrastructure, selector) = (&self.infrastructure, self.selector());
        let (mut pod, live) = (defaults.pod_spec(&live.metadata, &infrastructure.patch), &live.data);
        let mut metadata = self.metadata(&infrastructure.annotations);
        metadata["labels"][MESH_LABEL] = json!("disabled");
        let spread = |key: &str| json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector});
        pod["serviceAccountName"] = json!(infrastructure.name);
        pod["topologySpreadConstraints"] =
            json!([spread("kubernetes.io/hostname"), spread("topology.kubernetes.io/zone")]);
        let container = &mut pod["containers"][0];
        if let Some(args) = container["args"].as_array_mut() {
            args.push(json!(format!("--gateway={}", self.gateway.name)));
            args.push(json!(format!("--health-listen=[::]:{HEALTH_PORT}")));
            args.extend(requested_cores(infrastructure).map(|cores| json!(format!("--workers={cores}"))));
        }
        if let Some(resources) = &infrastructure.resources {
            container["resources"] = json!(resources);
        }
        infrastructure.patch.apply_to_pod(&mut pod);
        // Without the parameter, keep the number that an autoscaler or a person has chosen.
        let replicas = infrastructure.replicas.map(i64::from).or(live["spec"]["replicas"].as_i64());
        let mut spec = json!({
            "replicas": replicas.unwrap_or(DEFAULT_REPLICAS),
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0, "maxSurge": "25%"}},
            "minReadySeconds": defaults.load_balancer_delay.as_secs().max(MIN_READY_SECONDS),
            "selector": selector,
            "template": {"metadata": metadata, "spec": pod},
        });
        // A rollout would replace the pods that have the last valid certificate. Failing the readiness of new pods would stop
        // it too, but then one bad Secret could leave all listeners without pods.
        if self.has_invalid_secret && live["status"]["readyReplicas"].as_u64().is_some_and(|ready| ready > 0)
        {
            spec["paused"] = json!(true);
        }
        spec
    }

    fn service_spec(&self) -> Value {
        let infrastructure = &self.infrastructure;
        let port = |name: &str, port: u16, target: u16| json!({"name": name, "port": port, "targetPort": target, "protocol": "TCP"});
        // A listener wins its port, and a Service needs at least one.
        let health = match infrastructure.health_port.unwrap_or(HEALTH_PORT) {
            0 => self.ports.is_empty().then_some(HEALTH_PORT),
            number => Some(number).filter(|number| !self.ports.contains(number)),
        };
        // The health port comes first, because some load balancers probe only the first port.
        let mut ports = Vec::from_iter(health.map(|number| port("health", number, HEALTH_PORT)));
        ports.extend(self.ports.iter().map(|number| port(&format!("tcp-{number}"), *number, *number)));
        let service_type = infrastructure.service_type.as_deref().unwrap_or(LOAD_BALANCER);
        let mut spec =
            json!({"type": service_type, "selector": {INGRESS_LABEL: infrastructure.name}, "ports": ports});
        if service_type == LOAD_BALANCER {
            // `Local` keeps the client's address, on which address lists and the limits for each source depend.
            spec["externalTrafficPolicy"] = json!("Local");
            // Never `externalIPs`: they would let a Gateway's owner intercept the cluster's traffic to any address.
            if let Some(address) = infrastructure.addresses.first() {
                spec["loadBalancerIP"] = json!(address);
            }
        }
        if let Some(policy) =
            infrastructure.external_traffic_policy.as_ref().filter(|_| service_type != "ClusterIP")
        {
            spec["externalTrafficPolicy"] = json!(policy);
        }
        infrastructure.patch.apply_to_service(&mut spec);
        spec
    }
}

/// The requested CPU, rounded up to whole cores; `None` unless it exceeds one core, where the proxy's default is enough.
fn requested_cores(infrastructure: &Infrastructure) -> Option<f64> {
    let resources = infrastructure.resources.as_ref()?;
    let cpu = &resources.requests.iter().chain(&resources.limits).find_map(|amounts| amounts.get("cpu"))?.0;
    let (number, per_core) = cpu.strip_suffix('m').map_or((cpu.as_str(), 1.0), |millis| (millis, 1000.0));
    Some((number.parse::<f64>().ok()? / per_core).ceil().min(MAX_WORKERS)).filter(|cores| *cores > 1.0)
}

fn without_reserved(entries: &BTreeMap<String, String>) -> BTreeMap<&str, &str> {
    let entries = entries.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    entries.filter(|(key, _)| !RESERVED_PREFIXES.iter().any(|prefix| key.starts_with(prefix))).collect()
}
