//! A spec's access to a cluster: a namespace at its API server, and a client pod.

use super::objects::REQUEST;
use super::wait::{SLICE_TIMEOUT, eventually};
use anyhow::{Context, Result, bail, ensure};
use http::{Method, Request};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config, Error};
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::Environment;
use sealane_tests::clusters::layout::{Plan, Topology};
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;

/// The timeout for one command in a pod.
const EXEC_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for one request to the API server.
const API_TIMEOUT: Duration = Duration::from_secs(10);

/// A Kubernetes object kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    Deployment,
    EndpointSlice,
    Pod,
    Service,
    ServiceExport,
    ServiceImport,
    StatefulSet,
}

impl ObjectKind {
    fn of(object: &Value) -> Result<Self> {
        Ok(match object["kind"].as_str() {
            Some("Deployment") => ObjectKind::Deployment,
            Some("EndpointSlice") => ObjectKind::EndpointSlice,
            Some("Pod") => ObjectKind::Pod,
            Some("Service") => ObjectKind::Service,
            Some("ServiceExport") => ObjectKind::ServiceExport,
            Some("ServiceImport") => ObjectKind::ServiceImport,
            Some("StatefulSet") => ObjectKind::StatefulSet,
            other => bail!("no specification uses objects of the kind {other:?}"),
        })
    }

    fn path(self, namespace: &str) -> String {
        let (group, plural) = match self {
            ObjectKind::Deployment => ("apis/apps/v1", "deployments"),
            ObjectKind::EndpointSlice => ("apis/discovery.k8s.io/v1", "endpointslices"),
            ObjectKind::Pod => ("api/v1", "pods"),
            ObjectKind::Service => ("api/v1", "services"),
            ObjectKind::ServiceExport => ("apis/multicluster.x-k8s.io/v1beta1", "serviceexports"),
            ObjectKind::ServiceImport => ("apis/multicluster.x-k8s.io/v1beta1", "serviceimports"),
            ObjectKind::StatefulSet => ("apis/apps/v1", "statefulsets"),
        };
        format!("/{group}/namespaces/{namespace}/{plural}")
    }
}

/// A cluster in which a conformance spec runs.
#[derive(Clone)]
pub(crate) struct SpecCluster {
    /// The name of the cluster's kubeconfig context.
    pub(crate) name: String,
    plan: Plan,
    pub(crate) namespace: String,
    client: Client,
    environment: Environment,
}

impl SpecCluster {
    /// Connects to a cluster's API server. Call this from a thread in the network namespace between the clusters.
    pub(crate) async fn of(environment: &Environment, plan: &Plan) -> Result<Self> {
        let file = Kubeconfig::read_from(environment.kubeconfig())?;
        let options = KubeConfigOptions { context: Some(plan.name.clone()), ..KubeConfigOptions::default() };
        let mut config = Config::from_custom_kubeconfig(file, &options).await?;
        // Bypass the machine's HTTP proxy, which cannot reach the test clusters' networks.
        config.proxy_url = None;
        let client = Client::try_from(config)?;
        let (plan, environment) = (plan.clone(), environment.clone());
        Ok(SpecCluster { name: plan.name.clone(), plan, namespace: String::new(), client, environment })
    }

    /// Whether the cluster has both IP families.
    pub(crate) fn is_dual_stack(&self) -> bool {
        self.plan.dual_stack
    }

    /// Whether the cluster's pods and those of other clusters reach each other directly.
    pub(crate) fn is_flat(&self) -> bool {
        self.plan.topology == Topology::Flat
    }

    /// The names of the cluster's nodes.
    pub(crate) fn nodes(&self) -> Vec<String> {
        self.plan.nodes().map(|node| node.name()).collect()
    }

    /// Returns the same cluster, scoped to a separate namespace.
    pub(crate) async fn in_namespace(&self, namespace: &str) -> Result<Self> {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        self.api_request(Method::POST, "/api/v1/namespaces", Some(&object))
            .await?
            .context("it was not made")?;
        Ok(SpecCluster { namespace: namespace.to_owned(), ..self.clone() })
    }

    /// Starts deleting the namespace, without waiting.
    pub(crate) async fn delete_namespace(&self) -> Result<()> {
        self.api_request(Method::DELETE, &format!("/api/v1/namespaces/{}", self.namespace), None)
            .await
            .map(drop)
    }

    /// The Service of Sealane's DNS servers.
    pub(crate) async fn sealane_dns(&self) -> Result<Value> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/services/sealane-dns");
        self.api_request(Method::GET, &path, None)
            .await?
            .with_context(|| format!("there is none in {}", self.name))
    }

    /// Creates a Kubernetes object.
    pub(crate) async fn create(&self, object: &Value) -> Result<()> {
        let path = ObjectKind::of(object)?.path(&self.namespace);
        self.api_request(Method::POST, &path, Some(object)).await?.context("there is nowhere to make it")?;
        Ok(())
    }

    /// Patches a Kubernetes object.
    pub(crate) async fn patch(&self, kind: ObjectKind, name: &str, patch: &Value) -> Result<()> {
        let path = format!("{}/{name}", kind.path(&self.namespace));
        self.api_request(Method::PATCH, &path, Some(patch)).await?.context("there is none")?;
        Ok(())
    }

    /// Gets a Kubernetes object, or `None` if it does not exist.
    pub(crate) async fn find(&self, kind: ObjectKind, name: &str) -> Result<Option<Value>> {
        self.api_request(Method::GET, &format!("{}/{name}", kind.path(&self.namespace)), None).await
    }

    /// Gets a Kubernetes object that must exist.
    pub(crate) async fn get(&self, kind: ObjectKind, name: &str) -> Result<Value> {
        let found = self.find(kind, name).await?;
        found.with_context(|| format!("there is no {kind:?} {name} in {}", self.name))
    }

    /// Lists the objects of a kind that match these labels.
    pub(crate) async fn list(&self, kind: ObjectKind, labels: &str) -> Result<Vec<Value>> {
        let labels = labels.replace('=', "%3D").replace(',', "%2C").replace('/', "%2F");
        let path = format!("{}?labelSelector={labels}", kind.path(&self.namespace));
        let mut list = self.api_request(Method::GET, &path, None).await?.context("no list")?;
        match list["items"].take() {
            Value::Array(items) => Ok(items),
            other => bail!("no list of {kind:?}: {other}"),
        }
    }

    /// Waits until a pod is running.
    pub(crate) async fn wait_for_pod(&self, pod: &str) -> Result<()> {
        eventually(&format!("{pod} runs in {}", self.name), SLICE_TIMEOUT, async || {
            let pod = self.get(ObjectKind::Pod, pod).await?;
            ensure!(pod["status"]["phase"] == "Running", "{}", pod["status"]);
            Ok(())
        })
        .await
    }

    /// Deletes a Kubernetes object that must exist.
    pub(crate) async fn delete(&self, kind: ObjectKind, name: &str) -> Result<()> {
        let path = format!("{}/{name}", kind.path(&self.namespace));
        self.api_request(Method::DELETE, &path, None).await?.context("there is none to remove")?;
        Ok(())
    }

    async fn api_request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Option<Value>> {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let description = format!("{method} {path} in {}", self.name);
        let body = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let request = Request::builder().method(method).uri(path).header("Content-Type", kind).body(body)?;
        let answer = tokio::time::timeout(API_TIMEOUT, self.client.request::<Value>(request)).await;
        match answer.with_context(|| format!("{description}: no answer"))? {
            Ok(object) => Ok(Some(object)),
            Err(Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(error).context(description),
        }
    }

    /// Runs a script in the client pod and returns its output, whatever its exit status.
    pub(crate) async fn shell(&self, script: &str) -> Result<String> {
        self.shell_in(REQUEST, script, EXEC_TIMEOUT).await
    }

    /// Runs a script in another client pod, with a timeout.
    pub(crate) async fn shell_in(&self, pod: &str, script: &str, limit: Duration) -> Result<String> {
        let pod = self.environment.pod(&self.name, &self.get(ObjectKind::Pod, pod).await?)?;
        let mut command = tokio::process::Command::from(pod.shell(REQUEST, script)?);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let output = tokio::time::timeout(limit, command.output()).await;
        let output = output.with_context(|| format!("`{script}` in {} took too long", self.name))??;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs kubectl in the spec's namespace and returns its output.
    pub(crate) async fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let namespace = ["--namespace", self.namespace.as_str()];
        self.environment.kubectl(&self.name, &[&namespace, arguments].concat()).await
    }
}
