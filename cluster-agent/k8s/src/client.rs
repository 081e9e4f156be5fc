//! The Kubernetes API client.
//!
//! Every request has connect, write and read timeouts, set here for all users of the client. A watch lasts
//! [`WATCH_TIMEOUT`], so an unresponsive API server is detected.

use super::error_text::{self, describe_api_error};
use super::kubeconfig::KubeconfigFiles;
use super::token_file::BearerTokenFile;
use http::Request;
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::core::v1::Namespace as K8sNamespace;
use kube::api::{Api, ListParams};
use kube::client::{Body, ConfigExt};
use kube::config::{InClusterError, KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use sealane_core::name::{ClusterUid, NameError, Namespace};
use sealane_runtime::egress::{Egress, EgressConnector, ProxyUrlError};
use sealane_trust::tls;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;
use tower::ServiceBuilder;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout that callers apply to one request other than a watch.
pub const API_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one watch lasts. The next one resumes where it ended.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(50);
/// The read timeout of API server connections. It exceeds the duration of a watch, because a watch sends at least a bookmark
/// event by its end.
const READ_TIMEOUT: Duration = WATCH_TIMEOUT.saturating_add(API_REQUEST_TIMEOUT);

/// The agent's settings for a Kubernetes cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kubernetes {
    /// The kubeconfig file; `None` for in-cluster configuration.
    pub kubeconfig: Option<PathBuf>,
    /// The kubeconfig context; `None` for the current one.
    pub context: Option<String>,
    /// The namespace of the agent's own Lease and Secrets, and of the AccessPolicies that apply to the whole cluster.
    pub namespace: Namespace,
    /// The name of this replica.
    pub replica: String,
}

/// No API client could be created.
#[derive(Debug, thiserror::Error)]
pub enum KubeClientError {
    /// The kubeconfig cannot be used.
    #[error("{files}: {}", error_text::describe_kubeconfig_error(.cause))]
    Kubeconfig {
        /// The kubeconfig's files.
        files: KubeconfigFiles,
        /// Why the kubeconfig cannot be used.
        cause: KubeconfigError,
    },
    /// The kubeconfig's proxy cannot be used.
    #[error("{files}: {source}")]
    Proxy {
        /// The kubeconfig's files.
        files: KubeconfigFiles,
        /// Why the proxy address is invalid.
        source: ProxyUrlError,
    },
    /// No kubeconfig was given, and in-cluster configuration is unavailable.
    #[error("{}", error_text::describe_in_cluster_error(.0))]
    InCluster(#[from] InClusterError),
    /// The client could not be built from the configuration.
    #[error("cannot create the Kubernetes API client: {}", describe_api_error(.0))]
    Client(#[from] kube::Error),
}

/// Whether a write conflicted: another writer changed, created or deleted the object since it was read.
pub fn is_conflict(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 409 || status.is_not_found())
}

/// Creates a client from a kubeconfig, or else from the in-cluster configuration. It does not connect yet.
///
/// It uses a forward proxy where kubectl would: the kubeconfig's `proxy-url`, else the environment's.
///
/// # Errors
/// Fails if the kubeconfig, or the pod's token and root certificate, cannot be read.
pub async fn client(args: &Kubernetes) -> Result<Client, KubeClientError> {
    match &args.kubeconfig {
        Some(path) => client_from(&KubeconfigFiles::Flag(path.clone()), args.context.as_deref()).await,
        None => in_cluster_client(),
    }
}

/// Creates a client from the pod's ServiceAccount.
///
/// # Errors
/// Fails outside a pod, or if its token and root certificate cannot be read.
pub fn in_cluster_client() -> Result<Client, KubeClientError> {
    configured_client(Config::incluster()?, Egress::from_env_like_kubectl())
}

/// Creates a client for a context of a kubeconfig, or for its current one.
///
/// # Errors
/// Fails if the kubeconfig cannot be used.
pub async fn client_from(files: &KubeconfigFiles, context: Option<&str>) -> Result<Client, KubeClientError> {
    let merged = files.read().map_err(|(files, cause)| KubeClientError::Kubeconfig { files, cause })?;
    let egress = match proxy_of(&merged, context) {
        Some(address) => Egress::always("proxy-url", address)
            .map_err(|source| KubeClientError::Proxy { files: files.clone(), source })?,
        None => Egress::from_env_like_kubectl(),
    };
    let options = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    let config = Config::from_custom_kubeconfig(merged, &options).await;
    configured_client(
        config.map_err(|cause| KubeClientError::Kubeconfig { files: files.clone(), cause })?,
        egress,
    )
}

fn configured_client(mut config: Config, egress: Egress) -> Result<Client, KubeClientError> {
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.write_timeout = Some(API_REQUEST_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    // Do not count a connection's idle time towards the read timeout.
    config.reset_reader_on_write = true;
    // The `kube` crate uses the process-wide TLS crypto provider. Ignore the error if one is already installed: Sealane uses
    // only one kind.
    let _ = rustls::crypto::CryptoProvider::clone(&tls::provider()).install_default();
    Ok(build_client(&config, egress)?)
}

/// The proxy URL that a kubeconfig sets for a context's cluster.
fn proxy_of<'a>(file: &'a Kubeconfig, context: Option<&str>) -> Option<&'a str> {
    let context = context.or(file.current_context.as_deref())?;
    let context = file.contexts.iter().find(|named| named.name == context)?.context.as_ref()?;
    let cluster = file.clusters.iter().find(|named| named.name == context.cluster)?.cluster.as_ref()?;
    cluster.proxy_url.as_deref().filter(|address| !address.is_empty())
}

/// Builds kube's client with Sealane's connector, kubectl-style token files, and errors that name the server and the proxy.
/// It has no retries: each loop retries on its own schedule, because a write delayed here could start after the Lease
/// expired.
pub(super) fn build_client(config: &Config, egress: Egress) -> kube::Result<Client> {
    let connector =
        config.rustls_https_connector_with_connector(EgressConnector::new(egress, CONNECT_TIMEOUT))?;
    let mut connector = TimeoutConnector::new(connector);
    connector.set_connect_timeout(config.connect_timeout.map(|limit| limit + TLS_HANDSHAKE_TIMEOUT));
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    connector.set_reset_reader_on_write(config.reset_reader_on_write);
    let http = legacy::Client::builder(TokioExecutor::new()).build::<_, Body>(connector);
    let token = BearerTokenFile::of(&config.auth_info)?;
    let auth = if token.is_some() { None } else { config.auth_layer()? };
    let authorize = move |request: Request<Body>| match &token {
        Some(token) => token.authorize(request),
        None => request,
    };
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(auth)
        .map_request(authorize)
        .layer(config.extra_headers_layer()?)
        .map_err(error_text::with_server_url(config))
        .service(http);
    Ok(Client::new(service, config.default_namespace.clone()))
}

/// The cluster's UID could not be determined.
#[derive(Debug, thiserror::Error)]
pub enum ClusterUidError {
    /// The API server refused, or could not be reached.
    #[error("cannot list the namespace kube-system (the agent's role needs list): {}", describe_api_error(.0))]
    Call(#[from] kube::Error),
    /// The API server did not answer in time.
    #[error(
        "the API server did not respond within {API_REQUEST_TIMEOUT:?} to a request for the namespace kube-system"
    )]
    Timeout,
    /// kube-system does not exist yet. The API server creates it at startup.
    #[error("the namespace kube-system does not exist yet")]
    MissingNamespace,
    /// The UID of the namespace kube-system is not a valid cluster UID.
    #[error(transparent)]
    Name(#[from] NameError),
}

/// The cluster's UID: that of its namespace kube-system, which lives as long as the cluster.
///
/// # Errors
/// Fails if the API server does not return a valid UID for kube-system.
pub async fn cluster_uid(client: &Client) -> Result<ClusterUid, ClusterUidError> {
    // Use `list` instead of `get`: the agent's RBAC role already allows listing namespaces.
    let only = ListParams::default().fields("metadata.name=kube-system").limit(1);
    let namespaces: Api<K8sNamespace> = Api::all(client.clone());
    let found = timeout(API_REQUEST_TIMEOUT, namespaces.list_metadata(&only))
        .await
        .map_err(|_| ClusterUidError::Timeout)??;
    let uid = found.items.into_iter().next().and_then(|namespace| namespace.metadata.uid);
    Ok(uid.ok_or(ClusterUidError::MissingNamespace)?.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(kubeconfig: &std::path::Path, context: Option<&str>) -> Kubernetes {
        Kubernetes {
            kubeconfig: Some(kubeconfig.to_owned()),
            context: context.map(str::to_owned),
            namespace: "sealane-system".parse().unwrap(),
            replica: "agent-0".to_owned(),
        }
    }

    #[tokio::test]
    async fn a_kubeconfig_is_used_or_named_in_the_refusal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        let missing = client(&args(&path, None)).await.err().unwrap().to_string();
        assert!(missing.starts_with(&format!("--kubeconfig {}", path.display())), "{missing}");
        let config = "apiVersion: v1\nkind: Config\ncurrent-context: east\n\
            contexts: [{name: east, context: {cluster: east, user: me, namespace: here}}]\n\
            clusters: [{name: east, cluster: {server: 'https://127.0.0.1:1'}}]\n\
            users: [{name: me, user: {token: secret}}]\n";
        std::fs::write(&path, config).unwrap();
        assert_eq!(client(&args(&path, None)).await.unwrap().default_namespace(), "here");
        assert!(matches!(client(&args(&path, Some("west"))).await, Err(KubeClientError::Kubeconfig { .. })));
    }

    /// A mock forward proxy that refuses each CONNECT and reports the request to the test.
    async fn refusing_proxy() -> (std::net::SocketAddr, tokio::sync::mpsc::Receiver<String>) {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, requests) = tokio::sync::mpsc::channel(8);
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = vec![0; 1024];
                let length = stream.read(&mut request).await.unwrap();
                stream.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await.unwrap();
                sender.send(String::from_utf8_lossy(&request[..length]).into_owned()).await.unwrap();
            }
        });
        (address, requests)
    }

    #[tokio::test]
    async fn the_proxy_of_a_kubeconfig_is_used_and_named_when_it_refuses() {
        let (proxy, mut requests) = refusing_proxy().await;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        let write = |proxy: &str| {
            let config = format!(
                "apiVersion: v1\nkind: Config\ncurrent-context: east\n\
                contexts: [{{name: east, context: {{cluster: east, user: me}}}}]\n\
                clusters: [{{name: east, cluster: {{server: 'https://127.0.0.1:1', proxy-url: '{proxy}'}}}}]\n\
                users: [{{name: me, user: {{token: secret}}}}]\n"
            );
            std::fs::write(&path, config).unwrap();
        };
        write(&format!("http://me:secret@{proxy}"));
        let refused = cluster_uid(&client(&args(&path, None)).await.unwrap()).await.unwrap_err();
        let ClusterUidError::Call(error) = refused else { panic!("{refused}") };
        let message = error.to_string();
        let expected = format!("the HTTP proxy http://{proxy} refused CONNECT to 127.0.0.1:1: 403 Forbidden");
        assert!(message.ends_with(&expected), "{message}");
        let requests = requests.recv().await.unwrap();
        assert!(requests.contains("Proxy-Authorization: Basic bWU6c2VjcmV0\r\n"), "{requests}");

        write("socks4://me:secret@proxy.example");
        let message = client(&args(&path, None)).await.err().unwrap().to_string();
        assert!(message.contains("proxy-url names a proxy of the kind socks4://"), "{message}");
    }
}
