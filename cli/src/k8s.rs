//! Access to a Kubernetes cluster from the operator's machine: by the API, or by running kubectl and Helm.

pub mod hub;
mod kubeconfig;
pub(crate) mod tools;

pub use kubeconfig::Access;

use anyhow::{Context, Result};
use sealane_agent_k8s::REQUEST;
use tokio::time::timeout;

/// Awaits a request to the API server, with a timeout.
///
/// # Errors
/// Fails on a timeout.
pub(crate) async fn in_time<T>(
    request: impl Future<Output = Result<T, kube::Error>>,
) -> anyhow::Result<Result<T, kube::Error>> {
    timeout(REQUEST, request).await.context("the API server request timed out")
}

/// Awaits an API request; `None` on a conflict.
pub(crate) async fn ask<T>(
    what: &str,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<Option<T>> {
    match in_time(request).await.with_context(|| format!("cannot {what}"))? {
        Ok(answer) => Ok(Some(answer)),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
        Err(error) => Err(error).with_context(|| format!("can not {what}")),
    }
}
