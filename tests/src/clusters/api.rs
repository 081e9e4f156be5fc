//! A client of a cluster's API server, for polling: each run of kubectl takes about 0.13 s of processor time.

use super::command::{COMMAND_TIMEOUT, run};
use super::{Environment, EnvironmentDir, Pod};
use crate::kubernetes::poll_backoff::{MAX_COMMAND_BACKOFF, MAX_REQUEST_BACKOFF, with_backoff};
use anyhow::{Context, Result, anyhow, bail};
use http::{Method, Request};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use sealane_demo::harness::wait::until;
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The timeout for one request on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A namespaced kind of Kubernetes object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[allow(missing_docs)] // each variant is the name of its kind
pub enum ObjectKind {
    AccessPolicy,
    Deployment,
    EndpointSlice,
    Event,
    Pod,
    Secret,
    Service,
    ServiceExport,
    ServiceImport,
    StatefulSet,
}

impl ObjectKind {
    /// The API path of this kind's objects in a namespace.
    #[must_use]
    pub fn path(self, namespace: &str) -> String {
        let (group, plural) = match self {
            ObjectKind::AccessPolicy => ("apis/sealane.dev/v1alpha1", "accesspolicies"),
            ObjectKind::Deployment => ("apis/apps/v1", "deployments"),
            ObjectKind::EndpointSlice => ("apis/discovery.k8s.io/v1", "endpointslices"),
            ObjectKind::Event => ("api/v1", "events"),
            ObjectKind::Pod => ("api/v1", "pods"),
            ObjectKind::Secret => ("api/v1", "secrets"),
            ObjectKind::Service => ("api/v1", "services"),
            ObjectKind::ServiceExport => ("apis/multicluster.x-k8s.io/v1beta1", "serviceexports"),
            ObjectKind::ServiceImport => ("apis/multicluster.x-k8s.io/v1beta1", "serviceimports"),
            ObjectKind::StatefulSet => ("apis/apps/v1", "statefulsets"),
        };
        format!("/{group}/namespaces/{namespace}/{plural}")
    }
}

/// An administrator's client of one cluster. Any thread can use it.
pub struct ApiClient {
    client: Client,
    /// Its thread is in the network between the clusters, and sends all requests.
    runtime: Option<Runtime>,
}

impl ApiClient {
    /// Connects only with the first request, so the API server need not run yet.
    pub(super) fn new(state_dir: &EnvironmentDir, cluster: &str) -> Result<Self> {
        let build = || {
            // The runtime's thread inherits the network namespace of this one.
            super::netns::enter_hub(state_dir)?;
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            let file = Kubeconfig::read_from(state_dir.cluster(cluster).join("admin.kubeconfig"))?;
            let client = runtime.block_on(async {
                let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
                // The machine's HTTP proxy cannot reach the clusters.
                config.proxy_url = None;
                anyhow::Ok(Client::try_from(config)?)
            })?;
            Ok(ApiClient { client, runtime: Some(runtime) })
        };
        std::thread::scope(|scope| scope.spawn(build).join()).map_err(|_| anyhow!("the client panicked"))?
    }

    /// Sends a request, and returns the body of the response, or `None` for status 404. A PATCH is a merge patch.
    ///
    /// # Errors
    /// Fails on timeout, or with any other error status.
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Option<String>> {
        let format =
            if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let description = format!("{method} {path}");
        let body = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let request =
            Request::builder().method(method).uri(path).header("Content-Type", format).body(body)?;
        let client = self.client.clone();
        let send = async move { tokio::time::timeout(REQUEST_TIMEOUT, client.request_text(request)).await };
        let response = self.runtime.as_ref().expect("only `drop` takes the runtime").spawn(send).await?;
        match response.with_context(|| format!("{description}: no response"))? {
            Ok(text) => Ok(Some(text)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(error).context(description),
        }
    }

    /// Sends a GET, after a delay if it repeats a recent one.
    pub(super) async fn poll(&self, path: &str) -> Result<Option<String>> {
        with_backoff(format!("{self:p} {path}"), MAX_REQUEST_BACKOFF, self.request(Method::GET, path, None))
            .await
    }
}

impl Drop for ApiClient {
    fn drop(&mut self) {
        // Dropping a runtime blocks, which panics in async code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl std::fmt::Debug for ApiClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiClient").finish_non_exhaustive()
    }
}

impl Environment {
    /// The client of a cluster's API server.
    ///
    /// # Errors
    /// Fails if there is no such cluster.
    pub fn api(&self, cluster: &str) -> Result<std::sync::Arc<ApiClient>> {
        let mut clients = self.clients.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if !clients.contains_key(cluster) {
            let client = ApiClient::new(&self.state_dir, &self.cluster(cluster)?.plan.name)?;
            clients.insert(cluster.to_owned(), client.into());
        }
        Ok(clients[cluster].clone())
    }

    /// Creates a namespace, and waits for its default ServiceAccount, without which a pod is refused.
    ///
    /// # Errors
    /// Fails if the namespace exists, or on timeout.
    pub async fn create_namespace(&self, cluster: &str, name: &str) -> Result<()> {
        let (api, object) = (
            self.api(cluster)?,
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
        );
        api.request(Method::POST, "/api/v1/namespaces", Some(&object)).await?;
        let account = format!("/api/v1/namespaces/{name}/serviceaccounts/default");
        until(&format!("{cluster} has {account}"), crate::WAIT_TIMEOUT, async || api.poll(&account).await)
            .await
            .map(drop)
    }

    /// Access to one namespace of a cluster, without kubectl.
    #[must_use]
    pub fn namespace<'a>(&'a self, cluster: &'a str, name: &'a str) -> NamespaceClient<'a> {
        NamespaceClient { environment: self, cluster, name }
    }
}

/// Reads the objects and logs of a namespace, and runs scripts in its pods. Each method fails if the API server does not respond.
#[derive(Debug, Clone, Copy)]
pub struct NamespaceClient<'a> {
    environment: &'a Environment,
    cluster: &'a str,
    name: &'a str,
}

impl NamespaceClient<'_> {
    async fn read(self, kind: ObjectKind, suffix: &str) -> Result<Option<String>> {
        let path = format!("{}{suffix}", kind.path(self.name));
        self.environment.api(self.cluster)?.poll(&path).await.with_context(|| format!("in {}", self.cluster))
    }

    /// An object, if it exists.
    pub async fn find(self, kind: ObjectKind, name: &str) -> Result<Option<Value>> {
        Ok(self.read(kind, &format!("/{name}")).await?.as_deref().map(serde_json::from_str).transpose()?)
    }

    /// An object that must exist.
    pub async fn get(self, kind: ObjectKind, name: &str) -> Result<Value> {
        let found = self.find(kind, name).await?;
        found.with_context(|| format!("{} has no {kind:?} {}/{name}", self.cluster, self.name))
    }

    /// The text of the field at a JSON pointer, such as `/status/podIP`. It is empty if the field is absent.
    pub async fn field(self, kind: ObjectKind, name: &str, pointer: &str) -> Result<String> {
        Ok(self.get(kind, name).await?.pointer(pointer).map(text).unwrap_or_default())
    }

    /// A field, such as `status` or `message`, of one of an object's conditions. It is empty if the condition is absent.
    pub async fn condition(
        self,
        kind: ObjectKind,
        name: &str,
        condition: &str,
        field: &str,
    ) -> Result<String> {
        Ok(condition_field(&self.get(kind, name).await?, condition, field))
    }

    /// The objects that match a label selector. An empty selector matches all.
    pub async fn list(self, kind: ObjectKind, labels: &str) -> Result<Vec<Value>> {
        let list = self.read(kind, &format!("?labelSelector={}", labels.replace('=', "%3D"))).await?;
        let list = list.with_context(|| format!("{} does not have the kind {kind:?}", self.cluster))?;
        match serde_json::from_str::<Value>(&list)?["items"].take() {
            Value::Array(items) => Ok(items),
            other => bail!("no list of {kind:?}: {other}"),
        }
    }

    /// The text of one field of each matching object that has it.
    pub async fn fields(self, kind: ObjectKind, labels: &str, pointer: &str) -> Result<Vec<String>> {
        Ok(self
            .list(kind, labels)
            .await?
            .iter()
            .filter_map(|object| object.pointer(pointer))
            .map(text)
            .collect())
    }

    /// The text of one field of each endpoint in the matching EndpointSlices.
    pub async fn endpoint_fields(self, labels: &str, pointer: &str) -> Result<Vec<String>> {
        let slices = self.list(ObjectKind::EndpointSlice, labels).await?;
        let endpoints = slices.iter().filter_map(|slice| slice["endpoints"].as_array()).flatten();
        Ok(endpoints.filter_map(|endpoint| endpoint.pointer(pointer)).map(text).collect())
    }

    /// A container's log. `options` are query parameters, such as `tailLines=50`.
    pub async fn log(self, pod: &str, container: &str, options: &str) -> Result<String> {
        let log = self.read(ObjectKind::Pod, &format!("/{pod}/log?container={container}&{options}")).await?;
        log.with_context(|| format!("{} has no pod {}/{pod}", self.cluster, self.name))
    }

    /// A pod with its processes.
    pub async fn pod(self, name: &str) -> Result<Pod> {
        self.environment.pod(self.cluster, &self.get(ObjectKind::Pod, name).await?)
    }

    /// Runs a script in a container, and returns its stdout. Fails if the script does.
    pub async fn shell(self, pod: &str, container: &str, script: &str) -> Result<String> {
        let execute = async {
            let mut command = self.pod(pod).await?.shell(container, script)?;
            command.stdin(Stdio::null());
            run(&mut command.into(), COMMAND_TIMEOUT).await
        };
        with_backoff(format!("{} {} {pod} {script}", self.cluster, self.name), MAX_COMMAND_BACKOFF, execute)
            .await
    }
}

pub(super) fn condition_field(object: &Value, condition: &str, field: &str) -> String {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .find(|found| found["type"] == condition)
        .and_then(|found| found.get(field))
        .map(text)
        .unwrap_or_default()
}

/// A string without quotes, or any other value as JSON.
fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
