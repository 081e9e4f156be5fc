//! Minimal wire types with only the fields that the index needs. The parser skips everything else, above all managed fields
//! and the containers of thousands of pods.

use super::kind::{Kind, ObjectName};
use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::api::discovery::v1 as discovery_v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use sealane_agent_model::index::policy::{AccessPolicyObject, header_flaws};
use sealane_agent_model::index::{
    self, FieldError, Flaws, NamespaceObject, NodeObject, NodeSpec, NodeStatus, Part, PodObject, PodSpec,
    PodStatus, SERVICE_LABEL, ServiceExportObject, ServiceExportSpec, Sift,
};
use sealane_core::labels::{MANAGED_BY, MANAGER, SLICE_MANAGER};
use sealane_core::name::ServiceKey;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;

/// The minimal wire form of one kind.
pub(super) trait Thin: DeserializeOwned + Clone + Send + 'static {
    /// The Kubernetes kind of the object.
    const KIND: Kind;

    /// The object's metadata.
    fn metadata(&self) -> &Metadata;

    /// The service that it belongs to, if any.
    fn service(&self) -> Option<ServiceKey> {
        None
    }

    /// Converts it for the index and records dropped fields; `None` for an irrelevant object.
    fn part(self, flaws: &mut Flaws) -> Result<Option<Part>, FieldError>;
}

/// The metadata fields that the agent reads.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Metadata {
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

impl Metadata {
    pub(super) fn object_name(&self) -> ObjectName {
        let namespace = self.namespace.as_deref().unwrap_or_default();
        ObjectName { namespace: namespace.into(), name: self.name.as_str().into() }
    }

    fn service(&self, name: &str) -> Option<ServiceKey> {
        ServiceKey::parse(&format!("{}/{name}", self.namespace.as_deref()?)).ok()
    }

    fn is_ours(&self, label: &str) -> bool {
        // Objects that the sink labelled are imports, and must not be exported again.
        self.labels.as_ref().and_then(|labels| labels.get(label)).is_some_and(|by| by == MANAGER)
    }

    fn whole(self) -> ObjectMeta {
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
pub(super) struct Namespace {
    metadata: Metadata,
}

/// The Node fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Node {
    metadata: Metadata,
    #[serde(default)]
    spec: Option<NodeSpec>,
    #[serde(default)]
    status: Option<NodeStatus>,
}

/// The ServiceExport fields that the agent reads, in either API version.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Export {
    metadata: Metadata,
    /// Untyped, so that a schema violation affects only this object and does not break the watch.
    #[serde(default)]
    spec: Option<serde_json::Value>,
}

/// The Service fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Service {
    metadata: Metadata,
    #[serde(default)]
    spec: Option<core_v1::ServiceSpec>,
}

/// The EndpointSlice fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Slice {
    metadata: Metadata,
    #[serde(default)]
    address_type: String,
    #[serde(default)]
    endpoints: Option<Vec<discovery_v1::Endpoint>>,
    #[serde(default)]
    ports: Option<Vec<discovery_v1::EndpointPort>>,
}

/// The Pod fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Pod {
    metadata: Metadata,
    #[serde(default)]
    spec: Option<PodSpec>,
    #[serde(default)]
    status: Option<PodStatus>,
}

/// The AccessPolicy fields that the agent reads.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Policy {
    metadata: Metadata,
    #[serde(default)]
    spec: Option<serde_json::Value>,
    /// The CRD preserves unknown fields: one may be a misplaced part of the spec.
    #[serde(flatten)]
    rest: serde_json::Map<String, serde_json::Value>,
}

impl Thin for Namespace {
    const KIND: Kind = Kind::Namespace;

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn part(self, _: &mut Flaws) -> Result<Option<Part>, FieldError> {
        let object = NamespaceObject { metadata: self.metadata.whole() };
        index::NamespacePart::reduce(object).map(|(key, part)| Some(Part::Namespace(key, part)))
    }
}

impl Thin for Node {
    const KIND: Kind = Kind::Node;

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn part(self, flaws: &mut Flaws) -> Result<Option<Part>, FieldError> {
        let object = NodeObject { metadata: self.metadata.whole(), spec: self.spec, status: self.status };
        index::Node::reduce(object, flaws).map(|(key, part)| Some(Part::Node(key, part)))
    }
}

impl Thin for Export {
    const KIND: Kind = Kind::Export;

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn service(&self) -> Option<ServiceKey> {
        self.metadata.service(&self.metadata.name)
    }

    fn part(self, flaws: &mut Flaws) -> Result<Option<Part>, FieldError> {
        let typed = |spec: serde_json::Value| {
            ServiceExportSpec::deserialize(&spec).ok().or_else(|| {
                let (export, sifted) = ServiceExportObject::sifted(json!({ "spec": spec }))?;
                flaws.extend(sifted.with(Flaws::new()));
                export.spec
            })
        };
        let spec = self.spec.and_then(typed);
        let object = ServiceExportObject { metadata: self.metadata.whole(), spec };
        index::ServiceExport::reduce(object).map(|(key, part)| Some(Part::Export(key, part)))
    }
}

impl Thin for Service {
    const KIND: Kind = Kind::Service;

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn service(&self) -> Option<ServiceKey> {
        self.metadata.service(&self.metadata.name)
    }

    fn part(self, flaws: &mut Flaws) -> Result<Option<Part>, FieldError> {
        if self.metadata.is_ours(MANAGED_BY) {
            return Ok(None);
        }
        let object =
            core_v1::Service { metadata: self.metadata.whole(), spec: self.spec, ..Default::default() };
        index::service::reduce(object, flaws).map(|(key, part)| Some(Part::Service(key, part)))
    }
}

impl Thin for Slice {
    const KIND: Kind = Kind::Slice;

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn service(&self) -> Option<ServiceKey> {
        self.metadata.service(self.metadata.labels.as_ref()?.get(SERVICE_LABEL)?)
    }

    fn part(self, flaws: &mut Flaws) -> Result<Option<Part>, FieldError> {
        if self.metadata.is_ours(SLICE_MANAGER) {
            return Ok(None);
        }
        let object = discovery_v1::EndpointSlice {
            metadata: self.metadata.whole(),
            address_type: self.address_type,
            endpoints: self.endpoints,
            ports: self.ports,
        };
        Ok(index::Slice::reduce(object, flaws)?.map(|(key, part)| Part::Slice(key, part)))
    }
}

impl Thin for Pod {
    const KIND: Kind = Kind::Pod;

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn part(self, flaws: &mut Flaws) -> Result<Option<Part>, FieldError> {
        let Pod { metadata, spec, status } = self;
        let object = PodObject { metadata: metadata.whole(), spec, status, ..PodObject::default() };
        Ok(index::Pod::reduce(object, flaws)?.map(|(key, part)| Part::Pod(key, part)))
    }
}

impl Thin for Policy {
    const KIND: Kind = Kind::Policy;

    fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    fn part(self, flaws: &mut Flaws) -> Result<Option<Part>, FieldError> {
        let header_flaws = header_flaws(&self.rest);
        let object = AccessPolicyObject { metadata: self.metadata.whole(), spec: self.spec, header_flaws };
        index::Policy::reduce(object, flaws).map(|(key, part)| Some(Part::Policy(key, part)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::ServiceExport;
    use sealane_core::name::PodKey;
    use sealane_core::time::Millis;

    fn part<T: Thin>(value: serde_json::Value) -> Result<Option<Part>, FieldError> {
        serde_json::from_value::<T>(value).unwrap().part(&mut Flaws::new())
    }

    #[test]
    fn a_pod_is_reduced_to_what_endpoints_show_and_an_ended_one_is_none() {
        let pod = |phase: &str| {
            json!({
                "metadata": {"name": "cart-0", "namespace": "shop", "uid": "u-1", "resourceVersion": "7",
                    "managedFields": [{"manager": "kubelet", "fieldsV1": {"f:status": {}}}]},
                "spec": {"nodeName": "n1", "hostNetwork": true, "serviceAccountName": "cart", "containers": [{"name": "c", "image": "i"}]},
                "status": {"phase": phase, "startTime": "1970-01-01T00:00:01Z", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]},
            })
        };
        let key = PodKey { namespace: "shop".parse().unwrap(), name: "cart-0".to_owned() };
        let expected = index::Pod {
            uid: Some("u-1".to_owned()),
            account: Some("cart".parse().unwrap()),
            ips: ["10.0.0.1", "fd00::1"].map(|ip| ip.parse().unwrap()).to_vec(),
            on_host: true,
            ready: false,
            node: Some("n1".to_owned()),
            inbound_port: None,
            past_sidecar: Default::default(),
            injection: Default::default(),
            network: None,
            labels: Default::default(),
            started: Millis(1_000),
            notes: vec![],
        };
        assert_eq!(part::<Pod>(pod("Running")), Ok(Some(Part::Pod(key, expected))));
        for ended in ["Succeeded", "Failed"] {
            assert_eq!(part::<Pod>(pod(ended)), Ok(None));
        }
    }

    #[test]
    fn a_pod_is_not_ready_when_its_own_node_says_so_or_it_is_deleted() {
        let ready = |deleted: Option<&str>, ready: (&str, Option<&str>), containers: &str| {
            let conditions = json!([{"type": "Ready", "status": ready.0, "reason": ready.1},
                {"type": "ContainersReady", "status": containers}]);
            let pod = json!({"metadata": {"name": "cart-0", "namespace": "shop", "deletionTimestamp": deleted},
                "status": {"phase": "Running", "conditions": conditions}});
            matches!(part::<Pod>(pod), Ok(Some(Part::Pod(_, index::Pod { ready: true, .. }))))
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
        assert_eq!(part::<Slice>(slice), Ok(None));
        let labels = json!({"app.kubernetes.io/managed-by": "sealane-agent"});
        let service =
            json!({"metadata": {"name": "derived-x", "namespace": "shop", "labels": labels}, "spec": {}});
        assert_eq!(part::<Service>(service), Ok(None));
    }

    #[test]
    fn an_export_is_read_without_what_breaks_the_schema() {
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
            part::<Export>(export(json!({"exportedLabels": {"team": "a"}}))),
            Ok(Some(Part::Export(key.clone(), good.clone())))
        );
        let bad = json!({"exportedLabels": {"team": "a", "size": [1]}, "exportedAnnotations": 1});
        let mut flaws = Flaws::new();
        let read = serde_json::from_value::<Export>(export(bad)).unwrap().part(&mut flaws);
        assert_eq!(read, Ok(Some(Part::Export(key, good))));
        let fields: Vec<&str> = flaws.iter().map(|flaw| flaw.field.as_str()).collect();
        assert_eq!(fields, ["spec.exportedLabels[size]", "spec.exportedAnnotations"]);
        assert!(part::<Export>(export(json!(5))).is_ok());
    }
}
