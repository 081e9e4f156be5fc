//! Access to a Kubernetes cluster from the operator's machine: by the API, or by running kubectl and Helm.

pub mod hub;
mod kubeconfig;
pub(crate) mod tools;

pub use kubeconfig::Access;

use anyhow::{Context, Result};
use sealane_agent_k8s::REQUEST;
use tokio::time::timeout;

/// What the API server answers to a request.
///
/// # Errors
/// When it does not answer in time.
pub(crate) async fn in_time<T>(
    request: impl Future<Output = Result<T, kube::Error>>,
) -> anyhow::Result<Result<T, kube::Error>> {
    timeout(REQUEST, request).await.context("the API server did not answer in time")
}

/// What the API server answers; nothing where somebody else was faster.
pub(crate) async fn ask<T>(
    what: &str,
    request: impl Future<Output = Result<T, kube::Error>>,
) -> Result<Option<T>> {
    match in_time(request).await.with_context(|| format!("can not {what}"))? {
        Ok(answer) => Ok(Some(answer)),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
        Err(error) => Err(error).with_context(|| format!("can not {what}")),
    }
}
