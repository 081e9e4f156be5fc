//! A spec's access to a cluster: a namespace at its API server, and a client pod.

use super::objects::REQUEST;
use super::wait::{SLICE_TIMEOUT, eventually};
use anyhow::{Context, Result, ensure};
use http::Method;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::layout::{Plan, Topology};
use sealane_tests::clusters::{Environment, ObjectKind};
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;

/// The timeout for one command in a pod, on a busy machine.
const EXEC_TIMEOUT: Duration = Duration::from_secs(8);

/// A cluster in which a conformance spec runs.
#[derive(Clone)]
pub(crate) struct SpecCluster {
    /// The name of the cluster's kubeconfig context.
    pub(crate) name: String,
    plan: Plan,
    pub(crate) namespace: String,
    environment: Environment,
}

impl SpecCluster {
    pub(crate) async fn in_new_namespace(
        environment: &Environment,
        plan: &Plan,
        namespace: &str,
    ) -> Result<Self> {
        environment.create_namespace(&plan.name, namespace).await?;
        let (plan, environment) = (plan.clone(), environment.clone());
        Ok(SpecCluster { name: plan.name.clone(), plan, namespace: namespace.to_owned(), environment })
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

    /// Starts deleting the spec's exports and pods. In temporary clusters the namespace stays, because deleting it lists every kind several times.
    pub(crate) async fn clean_up(&self) -> Result<()> {
        if std::env::var_os(super::EXISTING_CLUSTERS_ENV_VAR).is_some() {
            return self.delete_namespace().await;
        }
        for kind in
            [ObjectKind::ServiceExport, ObjectKind::Deployment, ObjectKind::StatefulSet, ObjectKind::Pod]
        {
            self.api_request(Method::DELETE, &kind.path(&self.namespace), None).await?;
        }
        Ok(())
    }

    async fn delete_namespace(&self) -> Result<()> {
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
        let path = serde_json::from_value::<ObjectKind>(object["kind"].clone())?.path(&self.namespace);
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
        self.environment.namespace(&self.name, &self.namespace).list(kind, labels).await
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
        let response = self.environment.api(&self.name)?.request(method, path, body).await;
        Ok(response
            .with_context(|| format!("in {}", self.name))?
            .as_deref()
            .map(serde_json::from_str)
            .transpose()?)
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
