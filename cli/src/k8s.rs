//! Access to a Kubernetes cluster from the operator's machine: by the API, or by running kubectl and Helm.

pub mod hub;
mod kubeconfig;
pub(crate) mod tools;

pub use kubeconfig::KubeconfigArgs;

use anyhow::{Context, Result};
use sealane_agent_k8s::API_REQUEST_TIMEOUT;
use tokio::time::timeout;

/// Awaits a request to the API server, with a timeout.
///
/// # Errors
/// Fails on a timeout.
pub(crate) async fn with_api_timeout<T>(
    request: impl Future<Output = Result<T, kube::Error>>,
) -> anyhow::Result<Result<T, kube::Error>> {
    timeout(API_REQUEST_TIMEOUT, request).await.context("the API server request timed out")
}

/// Awaits an API request; `None` on a conflict.
pub(crate) async fn unless_conflict<T>(
    what: &str,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<Option<T>> {
    match with_api_timeout(request).await.with_context(|| format!("cannot {what}"))? {
        Ok(answer) => Ok(Some(answer)),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
        Err(error) => Err(error).with_context(|| format!("can not {what}")),
    }
}
