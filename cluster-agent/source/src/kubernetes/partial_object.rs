//! Minimal wire types with only the fields that the index needs. The parser skips everything else, above all managed fields
//! and most of the containers of thousands of pods.

use super::collection::ObjectName;
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::api::discovery::v1 as discovery_v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use sealane_agent_model::index::policy::{AccessPolicyObject, header_errors};
use sealane_agent_model::index::{
    self, FieldError, FieldErrors, IndexedObject, LenientDeserialize, NamespaceObject, NodeObject, NodeSpec,
    NodeStatus, PodObject, PodSpec, PodStatus, SERVICE_LABEL, ServiceExportObject, ServiceExportSpec,
};
use sealane_core::kind::Kind;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME, SLICE_MANAGER};
use sealane_core::name::ServiceKey;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;

/// A Kubernetes object type that deserializes only the fields that the agent reads.
pub(super) trait SlimObject: DeserializeOwned + Clone + Send + 'static {
    /// The Kubernetes kind of the object.
    const KIND: Kind;

    /// The object's metadata.
    fn metadata(&self) -> &SlimMetadata;

    /// The service that the object belongs to, if any.
    fn service(&self) -> Option<ServiceKey> {
        None
    }

    /// Converts the object for the index and records dropped fields; `None` for an object that the agent ignores.
    fn into_indexed(self, flaws: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError>;
}

/// The metadata fields that the agent reads.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SlimMetadata {
    name: String,
    namespace: Option<String>,
    uid: Option<String>,
    pub(super) resource_version: String,
    generation: Option<i64>,
    creation_timestamp: Option<Time>,
    deletion_timestamp: Option<Time>,
    labels: Option<BTreeMap<String, String>>,
    annotations: Option<BTreeMap<String, String>>,
}

impl SlimMetadata {
    pub(super) fn object_name(&self) -> ObjectName {
        ObjectName::new(self.namespace.as_deref().unwrap_or_default(), &self.name)
    }

    fn service(&self, name: &str) -> Option<ServiceKey> {
        ServiceKey::parse(&format!("{}/{name}", self.namespace.as_deref()?)).ok()
    }

    fn is_managed(&self, label: &str) -> bool {
        // Objects with the agent's managed-by label were written for imports, and must not be exported again.
        self.labels.as_ref().and_then(|labels| labels.get(label)).is_some_and(|by| by == MANAGER_NAME)
    }

    pub(super) fn into_object_meta(self) -> ObjectMeta {
        ObjectMeta {
            name: Some(self.name),
            namespace: self.namespace,
            uid: self.uid,
            generation: self.generation,
            creation_timestamp: self.creation_timestamp,
            deletion_timestamp: self.deletion_timestamp,
            labels: self.labels,
            annotations: self.annotations,
            ..ObjectMeta::default()
        }
    }
}

/// The Namespace fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimNamespace {
    metadata: SlimMetadata,
}

/// The Node fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimNode {
    metadata: SlimMetadata,
    #[serde(default)]
    spec: Option<NodeSpec>,
    #[serde(default)]
    status: Option<NodeStatus>,
}

/// The ServiceExport fields that the agent reads, in either API version.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimServiceExport {
    metadata: SlimMetadata,
    /// The spec, untyped so that a schema violation affects only this object and does not break the watch.
    #[serde(default)]
    spec: Option<serde_json::Value>,
}

/// The Service fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimService {
    metadata: SlimMetadata,
    #[serde(default)]
    spec: Option<core_v1::ServiceSpec>,
    #[serde(default)]
    status: Option<core_v1::ServiceStatus>,
}

/// The EndpointSlice fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SlimEndpointSlice {
    metadata: SlimMetadata,
    #[serde(default)]
    address_type: String,
    #[serde(default)]
    endpoints: Option<Vec<discovery_v1::Endpoint>>,
    #[serde(default)]
    ports: Option<Vec<discovery_v1::EndpointPort>>,
}

/// The Pod fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimPod {
    metadata: SlimMetadata,
    #[serde(default)]
    spec: Option<PodSpec>,
    #[serde(default)]
    status: Option<PodStatus>,
}

/// The AccessPolicy fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct SlimAccessPolicy {
    metadata: SlimMetadata,
    #[serde(default)]
    spec: Option<serde_json::Value>,
    /// All other top-level fields. The CRD preserves unknown fields, and one may be a misplaced part of the spec.
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

impl SlimAccessPolicy {
    fn into_object(self) -> AccessPolicyObject {
        let header_flaws = header_errors(&self.rest);
        AccessPolicyObject { metadata: self.metadata.into_object_meta(), spec: self.spec, header_flaws }
    }
}

/// An EgressPolicy has the same top-level fields.
#[derive(Debug, Clone, Deserialize)]
#[serde(transparent)]
pub(super) struct SlimEgressPolicy(SlimAccessPolicy);

impl SlimObject for SlimNamespace {
    const KIND: Kind = Kind::Namespace;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let object = NamespaceObject { metadata: self.metadata.into_object_meta() };
        let (key, part) = index::NamespacePart::reduce(object)?;
        field_errors.extend(part.mesh_label_error());
        field_errors.extend(part.local_name_errors());
        Ok(Some(IndexedObject::Namespace(key, part)))
    }
}

impl SlimObject for SlimNode {
    const KIND: Kind = Kind::Node;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let object =
            NodeObject { metadata: self.metadata.into_object_meta(), spec: self.spec, status: self.status };
        index::NodeInfo::reduce(object, field_errors).map(|(key, part)| Some(IndexedObject::Node(key, part)))
    }
}

impl SlimObject for SlimServiceExport {
    const KIND: Kind = Kind::ServiceExport;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn service(&self) -> Option<ServiceKey> {
        self.metadata.service(&self.metadata.name)
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let typed = |spec: serde_json::Value| {
            ServiceExportSpec::deserialize(&spec).ok().or_else(|| {
                let (export, dropped) = ServiceExportObject::deserialize_lenient(json!({ "spec": spec }))?;
                field_errors.extend(dropped.merge_errors(FieldErrors::new()));
                export.spec
            })
        };
        let spec = self.spec.and_then(typed);
        let object = ServiceExportObject { metadata: self.metadata.into_object_meta(), spec };
        index::ServiceExport::reduce(object).map(|(key, part)| Some(IndexedObject::Export(key, part)))
    }
}

impl SlimObject for SlimService {
    const KIND: Kind = Kind::Service;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn service(&self) -> Option<ServiceKey> {
        self.metadata.service(&self.metadata.name)
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        if self.metadata.is_managed(MANAGED_BY) {
            return Ok(None);
        }
        let object = core_v1::Service {
            metadata: self.metadata.into_object_meta(),
            spec: self.spec,
            status: self.status,
        };
        index::service::reduce(object, field_errors)
            .map(|(key, part)| Some(IndexedObject::Service(key, part)))
    }
}

impl SlimObject for SlimEndpointSlice {
    const KIND: Kind = Kind::EndpointSlice;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn service(&self) -> Option<ServiceKey> {
        self.metadata.service(self.metadata.labels.as_ref()?.get(SERVICE_LABEL)?)
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        if self.metadata.is_managed(SLICE_MANAGER) {
            return Ok(None);
        }
        let object = discovery_v1::EndpointSlice {
            metadata: self.metadata.into_object_meta(),
            address_type: self.address_type,
            endpoints: self.endpoints,
            ports: self.ports,
        };
        Ok(index::SliceInfo::reduce(object, field_errors)?.map(|(key, part)| IndexedObject::Slice(key, part)))
    }
}

impl SlimObject for SlimPod {
    const KIND: Kind = Kind::Pod;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        let SlimPod { metadata, spec, status } = self;
        let object =
            PodObject { metadata: metadata.into_object_meta(), spec, status, ..PodObject::default() };
        Ok(index::PodInfo::reduce(object, field_errors)?.map(|(key, part)| IndexedObject::Pod(key, part)))
    }
}

impl SlimObject for SlimAccessPolicy {
    const KIND: Kind = Kind::AccessPolicy;

    fn metadata(&self) -> &SlimMetadata {
        &self.metadata
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        index::IndexedPolicy::reduce(self.into_object(), field_errors)
            .map(|(key, part)| Some(IndexedObject::Policy(key, part)))
    }
}

impl SlimObject for SlimEgressPolicy {
    const KIND: Kind = Kind::EgressPolicy;

    fn metadata(&self) -> &SlimMetadata {
        &self.0.metadata
    }

    fn into_indexed(self, field_errors: &mut FieldErrors) -> Result<Option<IndexedObject>, FieldError> {
        index::IndexedEgressPolicy::reduce(self.0.into_object(), field_errors)
            .map(|(key, policy)| Some(IndexedObject::EgressPolicy(key, policy)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::ServiceExport;
    use sealane_core::name::PodKey;
    use sealane_core::time::Millis;

    fn part<T: SlimObject>(value: serde_json::Value) -> Result<Option<IndexedObject>, FieldError> {
        serde_json::from_value::<T>(value).unwrap().into_indexed(&mut FieldErrors::new())
    }

    #[test]
    fn terminated_ephemeral_container_with_net_admin_is_read() {
        let debugger =
            json!({"name": "debugger", "securityContext": {"capabilities": {"add": ["NET_ADMIN"]}}});
        let terminated = json!({"name": "debugger", "state": {"terminated": {"exitCode": 0}}});
        let read = part::<SlimPod>(json!({
            "metadata": {"name": "cart-0", "namespace": "shop"},
            "spec": {"containers": [{"name": "c"}], "ephemeralContainers": [debugger]},
            "status": {"phase": "Running", "podIP": "10.0.0.1", "ephemeralContainerStatuses": [terminated]},
        }));
        assert!(matches!(&read, Ok(Some(IndexedObject::Pod(_, pod))) if pod.has_net_admin), "{read:?}");
    }

    #[test]
    fn pod_is_reduced_and_terminated_pod_is_skipped() {
        let pod = |phase: &str| {
            json!({
                "metadata": {"name": "cart-0", "namespace": "shop", "uid": "u-1", "resourceVersion": "7",
                    "managedFields": [{"manager": "kubelet", "fieldsV1": {"f:status": {}}}]},
                "spec": {"nodeName": "n1", "hostNetwork": true, "serviceAccountName": "cart", "containers": [{"name": "c", "image": "i"}]},
                "status": {"phase": phase, "startTime": "1970-01-01T00:00:01Z", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]},
            })
        };
        let key = PodKey { namespace: "shop".parse().unwrap(), name: "cart-0".into() };
        let mut expected = index::PodInfo {
            uid: Some("u-1".to_owned()),
            ips: ["10.0.0.1", "fd00::1"].map(|ip| ip.parse().unwrap()).to_vec(),
            ready: false,
            node: Some("n1".into()),
            labels: Default::default(),
            started: Millis(1_000),
            settings: index::PodSettings {
                account: Some("cart".parse().unwrap()),
                host_network: true,
                ..Default::default()
            }
            .into(),
        };
        std::sync::Arc::make_mut(&mut expected.mesh.node).unsupported =
            Some(index::NoWorkerReason::HostNetwork);
        assert_eq!(part::<SlimPod>(pod("Running")), Ok(Some(IndexedObject::Pod(key, expected))));
        for ended in ["Succeeded", "Failed"] {
            assert_eq!(part::<SlimPod>(pod(ended)), Ok(None));
        }
    }

    #[test]
    fn a_pod_is_not_ready_when_its_own_node_says_so_or_it_is_deleted() {
        let ready = |deleted: Option<&str>, ready: (&str, Option<&str>), containers: &str| {
            let conditions = json!([{"type": "Ready", "status": ready.0, "reason": ready.1},
                {"type": "ContainersReady", "status": containers}]);
            let pod = json!({"metadata": {"name": "cart-0", "namespace": "shop", "deletionTimestamp": deleted},
                "status": {"phase": "Running", "conditions": conditions}});
            matches!(
                part::<SlimPod>(pod),
                Ok(Some(IndexedObject::Pod(_, index::PodInfo { ready: true, .. })))
            )
        };
        assert!(ready(None, ("True", None), "True"));
        assert!(!ready(Some("2026-01-01T00:00:00Z"), ("True", None), "True"));
        assert!(!ready(None, ("False", Some("ContainersNotReady")), "False"));
        assert!(!ready(None, ("False", Some("ReadinessGatesNotReady")), "True"));
        assert!(
            ready(None, ("False", None), "True"),
            "the node controller marked it, which knows nothing of it"
        );
    }

    #[test]
    fn what_the_agent_wrote_itself_is_not_exported() {
        let labels = json!({"kubernetes.io/service-name": "derived-x", "endpointslice.kubernetes.io/managed-by": "sealane-agent"});
        let slice = json!({"metadata": {"name": "s", "namespace": "shop", "labels": labels}, "addressType": "IPv4",
            "endpoints": null, "ports": null});
        assert_eq!(part::<SlimEndpointSlice>(slice), Ok(None));
        let labels = json!({"app.kubernetes.io/managed-by": "sealane-agent"});
        let service =
            json!({"metadata": {"name": "derived-x", "namespace": "shop", "labels": labels}, "spec": {}});
        assert_eq!(part::<SlimService>(service), Ok(None));
    }

    #[test]
    fn export_is_read_without_its_invalid_fields() {
        let export = |spec| {
            json!({"metadata": {"name": "cart", "namespace": "shop", "generation": 2,
            "creationTimestamp": "1970-01-01T00:00:01Z"}, "spec": spec, "status": {"conditions": []}})
        };
        let good = ServiceExport {
            labels: BTreeMap::from([("team".to_owned(), "a".to_owned())]),
            created: Millis(1_000),
            generation: Some(2),
            ..ServiceExport::default()
        };
        let key = ServiceKey::parse("shop/cart").unwrap();
        assert_eq!(
            part::<SlimServiceExport>(export(json!({"exportedLabels": {"team": "a"}}))),
            Ok(Some(IndexedObject::Export(key.clone(), good.clone())))
        );
        let bad = json!({"exportedLabels": {"team": "a", "size": [1]}, "exportedAnnotations": 1});
        let mut field_errors = FieldErrors::new();
        let read =
            serde_json::from_value::<SlimServiceExport>(export(bad)).unwrap().into_indexed(&mut field_errors);
        assert_eq!(read, Ok(Some(IndexedObject::Export(key, good))));
        let fields: Vec<&str> = field_errors.iter().map(|flaw| flaw.field.as_str()).collect();
        assert_eq!(fields, ["spec.exportedLabels[size]", "spec.exportedAnnotations"]);
        assert!(part::<SlimServiceExport>(export(json!(5))).is_ok());
    }
}
