//! Reads a cluster's DNS state, and applies plans to it.
//!
//! Invariant: a ConfigMap is written with the resourceVersion that was read. After a conflict, the state is read and planned
//! again.

use super::observed::{
    CorednsDeployment, CorednsVersion, Distribution, DnsConfigMap, DnsNodeInfo, ObservedDns, cloud_dns,
};
use super::plan::{self, ConfigMapWrite, DnsChange, DnsMethod, DnsPlan, DnsPlanError};
use crate::k8s::unless_conflict;
use anyhow::{Context, Result, bail};
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams,
    Preconditions,
};
use kube::core::ObjectMeta;
use kube::{Api, Client};
use sealane_agent_k8s::API_REQUEST_TIMEOUT;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_k8s::ownership::has_label;
use sealane_core::labels::MANAGED_BY;
use sealane_core::name::Namespace;
use serde_json::{Value, json};
use std::net::IpAddr;
use tokio::time::timeout;
use tokio::try_join;

/// The namespace of the cluster's DNS server.
const KUBE_SYSTEM: &str = "kube-system";
/// The field manager, the managed-by label, and the name of CoreDNS's additional RBAC objects.
const OWNER: &str = "sealane-dns";
/// The Service of the agents' DNS server.
const AGENT_DNS_SERVICE: &str = "sealane-dns";
/// The maximum number of attempts after write conflicts.
const MAX_ATTEMPTS: usize = 5;

/// A cluster, and Sealane's namespace in it.
pub struct DnsCluster {
    client: Client,
    namespace: Namespace,
}

impl DnsCluster {
    /// Creates a handle for a cluster whose agents run in this namespace.
    #[must_use]
    pub fn new(client: Client, namespace: Namespace) -> Self {
        DnsCluster { client, namespace }
    }

    /// Plans [`DnsCluster::apply`] without changing anything.
    ///
    /// # Errors
    /// Fails if the API server refuses a read, or the cluster's DNS server is not supported.
    pub async fn plan(&self, method: Option<DnsMethod>) -> Result<DnsPlan> {
        Ok(plan::apply(&self.observe().await?, method)?)
    }

    /// Makes the names of `clusterset.local` resolve. Idempotent.
    ///
    /// # Errors
    /// Fails like [`DnsCluster::plan`], or if a write is refused.
    pub async fn apply(&self, method: Option<DnsMethod>) -> Result<DnsPlan> {
        self.execute(|observed| plan::apply(observed, method)).await
    }

    /// Plans [`DnsCluster::undo`] without changing anything.
    ///
    /// # Errors
    /// Fails if the API server refuses a read, or another writer changed the part to remove.
    pub async fn plan_undo(&self) -> Result<DnsPlan> {
        Ok(plan::undo(&self.observe().await?)?)
    }

    /// Removes exactly what [`DnsCluster::apply`] added.
    ///
    /// # Errors
    /// Fails like [`DnsCluster::plan_undo`], or if a write is refused.
    pub async fn undo(&self) -> Result<DnsPlan> {
        self.execute(plan::undo).await
    }

    /// Observes, plans and applies, with retries on conflicts. The returned plan lists the changes that were made.
    async fn execute(
        &self,
        decide: impl Fn(&ObservedDns) -> Result<DnsPlan, DnsPlanError>,
    ) -> Result<DnsPlan> {
        let mut done = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let mut plan = decide(&self.observe().await?)?;
            let mut has_conflict = false;
            for change in std::mem::take(&mut plan.changes) {
                if !self.apply_change(&change).await? {
                    has_conflict = true;
                    break;
                }
                done.push(change);
            }
            if !has_conflict {
                plan.changes = done;
                return Ok(plan);
            }
        }
        bail!("the DNS server's configuration was modified concurrently {MAX_ATTEMPTS} times: try again")
    }

    async fn observe(&self) -> Result<ObservedDns> {
        let deployments = kind("apps", "Deployment", "deployments");
        let (node, version, kubeadm, coredns) = try_join!(
            self.node(None),
            unless_conflict("get the API server's version", self.client.apiserver_version()),
            self.config_map("kubeadm-config"),
            self.get(&deployments, Some(KUBE_SYSTEM), "coredns"),
        )?;
        let node = node.unwrap_or_default();
        let version = version.map(|info| info.git_version).unwrap_or_default();
        let distribution = Distribution::of(&version, &node, kubeadm.is_some());
        let (corefile, custom, kube_dns, node_local) = try_join!(
            self.config_map("coredns"),
            self.config_map("coredns-custom"),
            self.config_map("kube-dns"),
            self.config_map("node-local-dns"),
        )?;
        let services = kind("", "Service", "services");
        let crds = kind("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions");
        let (roles, bindings) = (roles(), bindings());
        let (service, imports, role, binding) = try_join!(
            self.get(&services, Some(self.namespace.as_str()), AGENT_DNS_SERVICE),
            self.get(&crds, None, "serviceimports.multicluster.x-k8s.io"),
            self.get(&roles, None, OWNER),
            self.get(&bindings, None, OWNER),
        )?;
        let mut observed = ObservedDns {
            distribution,
            coredns: coredns.map(|deployment| coredns_deployment(&deployment)),
            corefile,
            custom,
            kube_dns,
            node_local,
            service: service.and_then(|service| addresses(&service).first().copied()),
            has_import_crd: imports.is_some(),
            has_role: role.is_some_and(|role| is_managed(&role.metadata)),
            bound_account: binding
                .filter(|binding| is_managed(&binding.metadata))
                .map(|b| text(&b.data["subjects"][0]["name"])),
            ..ObservedDns::default()
        };
        if distribution == Distribution::Eks {
            observed.auto_mode = self.node(Some("eks.amazonaws.com/compute-type=auto")).await?.is_some();
        }
        if distribution == Distribution::Gke && observed.coredns.is_none() {
            let kube_dns = self.get(&services, Some(KUBE_SYSTEM), "kube-dns").await?;
            let kube_dns = kube_dns.map(|service| addresses(&service)).unwrap_or_default();
            observed.cloud_dns =
                cloud_dns(&node.name, self.kubelet_cluster_dns(&node.name).await.as_deref(), &kube_dns);
        }
        Ok(observed)
    }

    /// Fetches any one Kubernetes node, optionally one that matches a label selector.
    async fn node(&self, label: Option<&str>) -> Result<Option<DnsNodeInfo>> {
        let nodes: Api<LenientObject> = Api::all_with(self.client.clone(), &kind("", "Node", "nodes"));
        let one = ListParams { label_selector: label.map(str::to_owned), ..ListParams::default().limit(1) };
        let listed = unless_conflict("list the nodes", nodes.list(&one)).await?;
        Ok(listed.and_then(|list| list.items.into_iter().next()).map(|node| DnsNodeInfo {
            name: node.metadata.name.unwrap_or_default(),
            provider: text(&node.data["spec"]["providerID"]),
            labels: node.metadata.labels.unwrap_or_default(),
        }))
    }

    /// The DNS servers that a node's kubelet gives its pods; `None` if its config cannot be read.
    async fn kubelet_cluster_dns(&self, node: &str) -> Option<Vec<IpAddr>> {
        let path = format!("/api/v1/nodes/{node}/proxy/configz");
        let request = http::Request::get(path).body(Vec::new()).ok()?;
        let answer: Value = timeout(API_REQUEST_TIMEOUT, self.client.request(request)).await.ok()?.ok()?;
        serde_json::from_value(answer["kubeletconfig"]["clusterDNS"].clone()).ok()
    }

    async fn config_map(&self, name: &str) -> Result<Option<DnsConfigMap>> {
        let observed = self.get(&config_maps(), Some(KUBE_SYSTEM), name).await?;
        Ok(observed.map(|map| DnsConfigMap {
            data: serde_json::from_value(map.data["data"].clone()).unwrap_or_default(),
            is_managed: is_managed(&map.metadata),
            is_managed_by_eks: is_managed_by_eks(&map.metadata),
            annotations: map.metadata.annotations.unwrap_or_default(),
            version: map.metadata.resource_version.unwrap_or_default(),
        }))
    }

    async fn get(
        &self,
        kind: &ApiResource,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<LenientObject>> {
        let api: Api<LenientObject> = match namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, kind),
            None => Api::all_with(self.client.clone(), kind),
        };
        Ok(unless_conflict(&format!("read the {} {name}", kind.kind), api.get_opt(name)).await?.flatten())
    }

    /// Applies one DNS configuration change to the cluster. Returns false on a write conflict.
    async fn apply_change(&self, change: &DnsChange) -> Result<bool> {
        match change {
            DnsChange::ConfigMap(write) => self.write(write).await,
            DnsChange::Grant { service_account } => self.grant(service_account).await.map(|()| true),
            DnsChange::Revoke => self.revoke().await.map(|()| true),
        }
    }

    async fn write(&self, write: &ConfigMapWrite) -> Result<bool> {
        let what = format!("change the ConfigMap {KUBE_SYSTEM}/{}", write.name);
        let (kind, data) = (config_maps(), json!({write.key: write.value}));
        let Some(version) = &write.version else {
            let metadata = json!({
                "name": write.name, "labels": {MANAGED_BY: OWNER}, "annotations": write.annotations,
            });
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
            let map: DynamicObject = serde_json::from_value(map).context("not a Kubernetes object")?;
            let api: Api<DynamicObject> = Api::namespaced_with(self.client.clone(), KUBE_SYSTEM, &kind);
            let params = PostParams { field_manager: Some(OWNER.to_owned()), ..PostParams::default() };
            return Ok(unless_conflict(&what, api.create(&params, &map)).await?.is_some());
        };
        let api: Api<LenientObject> = Api::namespaced_with(self.client.clone(), KUBE_SYSTEM, &kind);
        if write.last {
            let this = Preconditions { uid: None, resource_version: Some(version.clone()) };
            let params = DeleteParams { preconditions: Some(this), ..DeleteParams::default() };
            return Ok(unless_conflict(&what, api.delete(write.name, &params)).await?.is_some());
        }
        let metadata = json!({"resourceVersion": version, "annotations": write.annotations});
        let change = Patch::Merge(json!({"metadata": metadata, "data": data}));
        let params = PatchParams { field_manager: Some(OWNER.to_owned()), ..PatchParams::default() };
        Ok(unless_conflict(&what, api.patch(write.name, &params, &change)).await?.is_some())
    }

    async fn grant(&self, account: &str) -> Result<()> {
        for (kind, object) in [(roles(), role()), (bindings(), binding(account))] {
            let api: Api<LenientObject> = Api::all_with(self.client.clone(), &kind);
            let what = format!("apply the {} {OWNER}", kind.kind);
            let applied =
                unless_conflict(&what, api.patch(OWNER, &PatchParams::apply(OWNER), &Patch::Apply(object)))
                    .await?;
            applied.with_context(|| {
                format!(
                    "the {} {OWNER} is managed by someone else: delete it, and run the command again",
                    kind.kind
                )
            })?;
        }
        Ok(())
    }

    async fn revoke(&self) -> Result<()> {
        for kind in [bindings(), roles()] {
            let Some(object) = self.get(&kind, None, OWNER).await? else { continue };
            if is_managed(&object.metadata) {
                let api: Api<LenientObject> = Api::all_with(self.client.clone(), &kind);
                let this = Preconditions { uid: object.metadata.uid, resource_version: None };
                let params = DeleteParams { preconditions: Some(this), ..DeleteParams::default() };
                unless_conflict(&format!("delete the {} {OWNER}", kind.kind), api.delete(OWNER, &params))
                    .await?;
            }
        }
        Ok(())
    }
}

fn kind(group: &str, kind: &str, plural: &str) -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, "v1", kind), plural)
}

fn config_maps() -> ApiResource {
    kind("", "ConfigMap", "configmaps")
}

fn roles() -> ApiResource {
    kind("rbac.authorization.k8s.io", "ClusterRole", "clusterroles")
}

fn bindings() -> ApiResource {
    kind("rbac.authorization.k8s.io", "ClusterRoleBinding", "clusterrolebindings")
}

fn role() -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": {"name": OWNER, "labels": {MANAGED_BY: OWNER}},
        "rules": [{
            "apiGroups": ["multicluster.x-k8s.io"], "resources": ["serviceimports"], "verbs": ["list", "watch"],
        }],
    })
}

fn binding(account: &str) -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": OWNER, "labels": {MANAGED_BY: OWNER}},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": OWNER},
        "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": KUBE_SYSTEM}],
    })
}

fn is_managed(meta: &ObjectMeta) -> bool {
    has_label(meta, MANAGED_BY, OWNER)
}

/// Whether EKS manages the Corefile, as it does for its CoreDNS add-on.
fn is_managed_by_eks(meta: &ObjectMeta) -> bool {
    meta.managed_fields.iter().flatten().any(|entry| {
        let fields = entry.fields_v1.as_ref().map(|fields| &fields.0);
        entry.manager.as_deref() == Some("eks")
            && fields.is_some_and(|fields| !fields["f:data"]["f:Corefile"].is_null())
    })
}

fn coredns_deployment(deployment: &LenientObject) -> CorednsDeployment {
    let pod = &deployment.data["spec"]["template"]["spec"];
    let account = text(&pod["serviceAccountName"]);
    let mut volumes = pod["volumes"].as_array().into_iter().flatten();
    CorednsDeployment {
        version: CorednsVersion::of(&text(&pod["containers"][0]["image"])),
        account: if account.is_empty() { "default".to_owned() } else { account },
        custom: volumes.any(|volume| volume["configMap"]["name"] == "coredns-custom"),
    }
}

/// The cluster IPs of a Service, primary family first.
fn addresses(service: &LenientObject) -> Vec<IpAddr> {
    let addresses = service.data["spec"]["clusterIPs"].as_array().into_iter().flatten();
    addresses.filter_map(|address| address.as_str()?.parse().ok()).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(value: Value) -> LenientObject {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn coredns_is_read_from_its_deployment() {
        let volume = |name: &str| json!({"name": name, "configMap": {"name": name}});
        let deployment = |account: &str, volumes: &[Value]| {
            let containers = json!([{"name": "coredns", "image": "registry.k8s.io/coredns/coredns:v1.12.2"}]);
            let pod = json!({"serviceAccountName": account, "containers": containers, "volumes": volumes});
            object(json!({"metadata": {"name": "coredns"}, "spec": {"template": {"spec": pod}}}))
        };
        let version = Some(CorednsVersion([1, 12, 2]));
        let own = CorednsDeployment { version, account: "dns".to_owned(), custom: false };
        assert_eq!(coredns_deployment(&deployment("dns", &[volume("coredns")])), own);
        let of_aks = CorednsDeployment { version, account: "default".to_owned(), custom: true };
        assert_eq!(
            coredns_deployment(&deployment("", &[volume("coredns"), volume("coredns-custom")])),
            of_aks
        );
    }

    #[test]
    fn eks_is_detected_by_its_managed_field() {
        let map = |manager: &str, key: &str| {
            let entry = json!({"manager": manager, "operation": "Apply", "fieldsV1": {"f:data": {key: {}}}});
            object(json!({"metadata": {"name": "coredns", "managedFields": [entry]}})).metadata
        };
        assert!(is_managed_by_eks(&map("eks", "f:Corefile")));
        assert!(
            !is_managed_by_eks(&map("eks", "f:other")) && !is_managed_by_eks(&map("kubectl", "f:Corefile"))
        );
    }

    #[test]
    fn a_service_without_an_address_has_none() {
        let service = |ips: Value| object(json!({"metadata": {}, "spec": {"clusterIPs": ips}}));
        assert_eq!(addresses(&service(json!(["None"]))), Vec::<IpAddr>::new());
        let both = addresses(&service(json!(["10.96.0.53", "fd00::53"])));
        assert_eq!(both.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.96.0.53", "fd00::53"]);
    }
}
