//! The objects that `sealane check --mesh` evaluates, reduced with the agent's own parsers. Pure.

use super::CheckedMode;
use super::differences::{self, AffectedWorkloads, Difference};
use crate::commands::check::nodes::NodeSnapshot;
use anyhow::{Context, Result};
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use sealane_agent::injection_preview::{MeshProxy, ProxyOptions, mesh_sidecar};
use sealane_agent::roots_config_map::ROOTS_CONFIG_MAP;
use sealane_agent_model::index::policy::{AccessPolicyObject, PodLabels, header_errors};
use sealane_agent_model::index::{
    ClusterIndex, ExternalFrontends, FieldErrors, IndexedPolicy, NamespacePart, PodInfo, PodInjectionState,
    PodObject, WorkerError, service,
};
use sealane_core::labels::{
    CAPTURE_CONTAINER, IDENTITY_HEADER_PORTS, INGRESS_LABEL, MANAGED_BY, MANAGER_NAME, MESH_LABEL, MeshMode,
    PROXY_CONTAINER,
};
use sealane_core::name::{ClusterName, Namespace, PodKey, ServiceName, TrustDomain};
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

type Labels = BTreeMap<String, String>;

/// The state of the injection webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Webhook {
    On,
    NotReady,
    Off,
}

/// Why a workload gets no proxy. The messages are those that the webhook and the agent report.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotMeshedReason {
    /// The pod has no proxy now, and the label does not affect it.
    #[error("the pod is not meshed")]
    Unaffected,
    #[error("{message}")]
    InjectionSkipped { message: String },
    #[error("{message}")]
    InvalidAnnotation { message: String },
    #[error("{message}")]
    NoWorker { message: String },
}

/// Why the cluster's name or trust domain is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClusterIdentityError {
    #[error("the ConfigMap {0}/{ROOTS_CONFIG_MAP} is missing")]
    MissingRoots(Namespace),
    #[error("the ClusterProperty cluster.clusterset.k8s.io is missing")]
    MissingName,
    #[error("{0:#}")]
    Unreadable(#[from] anyhow::Error),
}

/// The pods of one controller that have the same labels.
#[derive(Debug)]
pub(super) struct Workload {
    pub(super) namespace: Namespace,
    /// The controller, or a pod without one, as `namespace/name`.
    pub(super) name: String,
    /// One of the pods.
    pub(super) pod: PodInfo,
    /// The TCP ports that the containers declare or that a Service targets, with their names.
    pub(super) ports: BTreeMap<u16, Option<String>>,
    /// The sidecar or worker once the checked namespace is meshed, or why the pods are not meshed then.
    pub(super) proxy: Result<MeshProxy, NotMeshedReason>,
    /// Whether `proxy` is a worker of the node proxy.
    pub(super) has_worker: bool,
}

impl Workload {
    /// Whether a sidecar or a worker captures its calls.
    pub(super) fn calls_through_mesh(&self) -> bool {
        self.proxy.as_ref().is_ok_and(|proxy| proxy.captures)
    }

    /// Whether it calls with an identity: through the mesh, or as the proxy of a Gateway.
    pub(super) fn calls_with_mtls(&self) -> bool {
        self.calls_through_mesh() || self.pod.labels.get(INGRESS_LABEL).is_some()
    }

    /// Whether meshed callers reach this port through the sidecar.
    pub(super) fn is_meshed_port(&self, port: u16) -> bool {
        self.proxy.as_ref().is_ok_and(|proxy| !proxy.excluded_inbound_ports.contains(&port))
    }
}

/// A cluster, and the namespace to check.
#[derive(Debug)]
pub(super) struct ClusterSnapshot {
    pub(super) namespace: Namespace,
    pub(super) mode: CheckedMode,
    pub(super) webhook: Webhook,
    pub(super) nodes: NodeSnapshot,
    /// The workloads of the checked namespace with a pod whose worker fails, by its error.
    pub(super) failing_workers: BTreeMap<String, BTreeSet<String>>,
    /// The same for workers that serve their pod without some feature.
    pub(super) degraded_workers: BTreeMap<String, BTreeSet<String>>,
    pub(super) differences: AffectedWorkloads,
    /// The nodes on which pods of the checked namespace need a worker.
    pub(super) worker_nodes: BTreeSet<String>,
    /// The workloads of the checked namespace with a pod in node mode that has no init container.
    pub(super) without_wait_container: BTreeSet<String>,
    /// The workloads in node mode with an annotation that counts as not set, by its error.
    pub(super) invalid_annotations: BTreeMap<String, BTreeSet<String>>,
    /// Whether a pod of the agent is ready.
    pub(super) has_agent: bool,
    /// The cluster's name and trust domain, or why they are unknown.
    pub(super) identity: Result<(ClusterName, TrustDomain), ClusterIdentityError>,
    /// The Namespaces, Services and AccessPolicies.
    pub(super) index: ClusterIndex,
    pub(super) network_policies: Vec<NetworkPolicy>,
    /// The labels of each namespace. The checked one has the mesh label.
    namespaces: BTreeMap<Namespace, PodLabels>,
    service_specs: BTreeMap<Namespace, Vec<(ServiceName, core_v1::ServiceSpec)>>,
    workloads: BTreeMap<(String, Labels), Workload>,
}

impl ClusterSnapshot {
    /// Creates an empty snapshot. Add namespaces, Services and AccessPolicies before pods.
    pub(super) fn new(namespace: Namespace, mode: CheckedMode, system: Namespace, webhook: Webhook) -> Self {
        ClusterSnapshot {
            namespace,
            mode,
            webhook,
            nodes: NodeSnapshot::default(),
            failing_workers: BTreeMap::new(),
            degraded_workers: BTreeMap::new(),
            differences: BTreeMap::new(),
            worker_nodes: BTreeSet::new(),
            without_wait_container: BTreeSet::new(),
            invalid_annotations: BTreeMap::new(),
            has_agent: false,
            identity: Err(ClusterIdentityError::MissingName),
            index: ClusterIndex::with_system_namespace(system),
            network_policies: Vec::new(),
            namespaces: BTreeMap::new(),
            service_specs: BTreeMap::new(),
            workloads: BTreeMap::new(),
        }
    }

    pub(super) fn add_namespace(&mut self, object: &Value) -> Result<()> {
        let metadata = core_v1::Namespace::deserialize(object)?.metadata;
        let name = Namespace::parse(&metadata.name.unwrap_or_default())?;
        let (mut labels, annotations) =
            (metadata.labels.unwrap_or_default(), metadata.annotations.unwrap_or_default());
        if name == self.namespace {
            let value = if self.mode == CheckedMode::Node { "node" } else { "sidecar" };
            labels.insert(MESH_LABEL.to_owned(), value.to_owned());
        }
        self.namespaces.insert(name.clone(), labels.clone().into());
        self.index.namespaces.insert(name, NamespacePart { labels, annotations, terminating: false });
        Ok(())
    }

    /// Adds a Service. Like the agent, it skips derived Services and those that it cannot use.
    pub(super) fn add_service(&mut self, object: &Value) -> Result<()> {
        let parsed = core_v1::Service::deserialize(object)?;
        let (spec, has_unmapped) = (parsed.spec.clone(), ExternalFrontends::has_unmapped(&parsed));
        if object["metadata"]["labels"][MANAGED_BY] != MANAGER_NAME
            && let Ok((key, info)) = service::reduce(parsed, &mut FieldErrors::new())
        {
            self.service_specs
                .entry(key.namespace.clone())
                .or_default()
                .extend(spec.map(|spec| (key.name.clone(), spec)));
            if has_unmapped && key.namespace == self.namespace {
                self.differences.entry(Difference::PlaintextFrontend).or_default().insert(key.to_string());
            }
            self.index.services.insert(key, info);
        }
        Ok(())
    }

    pub(super) fn add_access_policy(&mut self, object: &Value) -> Result<()> {
        let header_flaws = header_errors(object.as_object().context("it is not an object")?);
        let object = AccessPolicyObject { header_flaws, ..AccessPolicyObject::deserialize(object)? };
        let (key, policy) = IndexedPolicy::reduce(object, &mut FieldErrors::new())?;
        self.index.policies.insert(key, policy);
        Ok(())
    }

    pub(super) fn add_network_policy(&mut self, object: &Value) -> Result<()> {
        self.network_policies.push(NetworkPolicy::deserialize(object)?);
        Ok(())
    }

    /// Adds a pod, unless it has ended or is terminating.
    pub(super) fn add_pod(&mut self, object: &Value) -> Result<()> {
        self.nodes.add_pod(object);
        let parsed = PodObject::deserialize(object)?;
        let labels = parsed.metadata.labels.clone().unwrap_or_default();
        let is_terminating = parsed.metadata.deletion_timestamp.is_some();
        let reduced = PodInfo::reduce(parsed, &mut FieldErrors::new())?;
        let Some((key, pod)) = reduced.filter(|_| !is_terminating) else { return Ok(()) };
        let name = format!("{}/{}", key.namespace, controller(object).unwrap_or(&key.name));
        let is_own = key.namespace == self.namespace;
        let has_worker =
            is_own && !pod.mesh.injected && self.index.mesh_mode(&key, &pod) == Ok(Some(MeshMode::Node));
        let proxy = self.proxy_of(object, &key, &pod, has_worker);
        if has_worker && proxy.is_ok() {
            let options = ProxyOptions::parse(|name| self.index.inherited_annotation(&key, &pod, name));
            if let Err(error) = options {
                self.invalid_annotations.entry(error).or_default().insert(name.clone());
            }
            self.worker_nodes.extend(pod.node.as_deref().map(str::to_owned));
            self.without_wait_container.extend((!pod.mesh.node.has_wait_container).then(|| name.clone()));
        }
        if has_worker && let Some(WorkerError::Reported(message)) = pod.worker_error() {
            self.failing_workers.entry(message.to_owned()).or_default().insert(name.clone());
        }
        if has_worker && let Some(warning) = pod.worker_warning() {
            self.degraded_workers.entry(warning.to_owned()).or_default().insert(name.clone());
        }
        let mut ports = container_ports(object);
        for (_, spec) in self.services_of(&key.namespace, &pod.labels) {
            for port in target_ports(spec, &ports) {
                ports.entry(port).or_default();
            }
        }
        let has_identity_header =
            !self.index.inherited_annotation(&key, &pod, IDENTITY_HEADER_PORTS).trim().is_empty();
        let workload =
            Workload { namespace: key.namespace, name: name.clone(), pod, ports, proxy, has_worker };
        if is_own {
            for (difference, part) in differences::of_pod(self, &workload, object, has_identity_header) {
                self.differences.entry(difference).or_default().insert(format!("{name} ({part})"));
            }
        }
        self.has_agent |= workload.pod.ready && self.is_agent(&workload);
        self.workloads.entry((name, labels)).or_insert(workload);
        Ok(())
    }

    /// A pod's proxy once the checked namespace is meshed.
    fn proxy_of(
        &self,
        object: &Value,
        key: &PodKey,
        pod: &PodInfo,
        has_worker: bool,
    ) -> Result<MeshProxy, NotMeshedReason> {
        let (index, state) = (&self.index, &pod.mesh.node);
        let worker = || MeshProxy {
            adds_first_empty_dir: false,
            captures: true,
            excluded_inbound_ports: index.worker_excluded_ports(key, pod).to_vec(),
        };
        if has_worker {
            ProxyOptions::parse_valid(|name| index.inherited_annotation(key, pod, name))
                .map_err(|message| NotMeshedReason::InvalidAnnotation { message })?;
            return pod.no_worker_reason().map_or_else(
                || Ok(worker()),
                |reason| Err(NotMeshedReason::NoWorker { message: reason.to_string() }),
            );
        }
        // In node mode, a pod that has a sidecar keeps it.
        let keeps_sidecar = index.mesh_mode(key, pod) == Ok(Some(MeshMode::Node));
        if let Some(own) =
            index.namespaces.get(&key.namespace).filter(|_| key.namespace == self.namespace && !keeps_sidecar)
        {
            return mesh_sidecar(object, &own.labels, &own.annotations)
                .map_err(|message| NotMeshedReason::InjectionSkipped { message });
        }
        if !index.is_meshed(key, pod, true) {
            return Err(NotMeshedReason::Unaffected);
        }
        if state.is_announced() {
            return Ok(worker());
        }
        let captures = pod.injection == PodInjectionState::Injected { bypass: None }
            && containers(object).any(|container| container["name"] == CAPTURE_CONTAINER);
        Ok(MeshProxy {
            captures,
            adds_first_empty_dir: false,
            excluded_inbound_ports: pod.mesh.excluded_inbound_ports.to_vec(),
        })
    }

    /// The Services that select a pod, with their names.
    pub(super) fn services_of(
        &self,
        namespace: &Namespace,
        labels: &PodLabels,
    ) -> Vec<&(ServiceName, core_v1::ServiceSpec)> {
        let selects = |spec: &core_v1::ServiceSpec| {
            let selector = spec.selector.as_ref().filter(|selector| !selector.is_empty());
            selector.is_some_and(|selector| {
                selector.iter().all(|(key, value)| labels.get(key) == Some(value.as_str()))
            })
        };
        self.service_specs.get(namespace).into_iter().flatten().filter(|(_, spec)| selects(spec)).collect()
    }

    pub(super) fn is_agent(&self, workload: &Workload) -> bool {
        let labels = &workload.pod.labels;
        self.index.is_system(workload.namespace.as_str())
            && labels.get("app.kubernetes.io/name") == Some("sealane")
            && labels.get("app.kubernetes.io/component") == Some("agent")
    }

    pub(super) fn labels_of(&self, namespace: &Namespace) -> Option<&PodLabels> {
        self.namespaces.get(namespace)
    }

    pub(super) fn workloads(&self) -> impl Iterator<Item = &Workload> {
        self.workloads.values()
    }

    /// The workloads of the checked namespace.
    pub(super) fn own_workloads(&self) -> impl Iterator<Item = &Workload> {
        self.workloads().filter(|workload| workload.namespace == self.namespace)
    }

    /// Each meshed workload with its possible mTLS callers. One side of each call is in the checked namespace.
    pub(super) fn meshed_calls(&self) -> impl Iterator<Item = (&Workload, Vec<&Workload>)> {
        let all: Vec<_> = self.workloads().filter(|caller| caller.calls_with_mtls()).collect();
        let own: Vec<_> = self.own_workloads().filter(|caller| caller.calls_with_mtls()).collect();
        let meshed = self.workloads().filter(|called| called.proxy.is_ok());
        meshed.map(move |called| {
            (called, if called.namespace == self.namespace { all.clone() } else { own.clone() })
        })
    }
}

/// The name of a pod's controller. For a ReplicaSet it is that of the Deployment.
fn controller(pod: &Value) -> Option<&str> {
    let owners = pod["metadata"]["ownerReferences"].as_array()?;
    let name = owners.iter().find(|owner| owner["controller"] == true)?["name"].as_str()?;
    let hash = pod["metadata"]["labels"]["pod-template-hash"].as_str();
    Some(hash.and_then(|hash| name.strip_suffix(hash)?.strip_suffix('-')).unwrap_or(name))
}

pub(super) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["containers", "initContainers"].into_iter().filter_map(|list| pod["spec"][list].as_array()).flatten()
}

fn container_ports(pod: &Value) -> BTreeMap<u16, Option<String>> {
    let applications = containers(pod).filter(|container| container["name"] != PROXY_CONTAINER);
    let ports = applications.filter_map(|container| container["ports"].as_array()).flatten();
    let entry = |port: &Value| {
        Some((u16::try_from(port["containerPort"].as_u64()?).ok()?, port["name"].as_str().map(str::to_owned)))
    };
    ports.filter(|port| is_tcp(port["protocol"].as_str())).filter_map(entry).collect()
}

/// The TCP ports that a Service targets in a pod with the ports `declared`.
pub(super) fn target_ports(
    spec: &core_v1::ServiceSpec,
    declared: &BTreeMap<u16, Option<String>>,
) -> Vec<u16> {
    let number = |port: &core_v1::ServicePort| match &port.target_port {
        Some(IntOrString::String(target)) => {
            declared.iter().find(|(_, name)| name.as_ref() == Some(target)).map(|(number, _)| *number)
        }
        Some(IntOrString::Int(target)) => u16::try_from(*target).ok(),
        None => u16::try_from(port.port).ok(),
    };
    spec.ports.iter().flatten().filter(|port| is_tcp(port.protocol.as_deref())).filter_map(number).collect()
}

/// Whether a `protocol` field means TCP, which is its default.
pub(super) fn is_tcp(protocol: Option<&str>) -> bool {
    protocol.is_none_or(|protocol| protocol == "TCP")
}

/// Formats a comma-separated list.
pub(super) fn join<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
