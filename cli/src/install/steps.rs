//! The progress output of an installation's steps, and the step that every installation has.

use crate::k8s::tools::{KubectlCluster, NAMESPACE, ProgramFailure};
use anyhow::{Context, Result};
use sealane_client::output::print_progress;

/// Runs a step. Its name goes to standard error, and into the error if it fails.
pub(super) async fn step<T>(what: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    print_progress(what);
    work.await.with_context(|| format!("cannot {what}"))
}

/// Creates Sealane's namespace if it is missing.
pub(super) async fn ensure_namespace(cluster: &KubectlCluster) -> Result<()> {
    ensure_named_namespace(cluster, NAMESPACE).await
}

/// Creates a namespace if it is missing.
pub(super) async fn ensure_named_namespace(cluster: &KubectlCluster, name: &str) -> Result<()> {
    let namespace = format!("namespace/{name}");
    let kubectl_args = ["get", &namespace, "--ignore-not-found", "--output=name"];
    if !cluster.kubectl(&kubectl_args, b"").await?.is_empty() {
        return Ok(());
    }
    let already_exists = |refused: &ProgramFailure| refused.stderr.contains("(AlreadyExists)");
    match cluster.kubectl(&["create", "namespace", name], b"").await {
        // Ignore "already exists": a concurrent command created the namespace first.
        Err(error) if error.downcast_ref().is_some_and(already_exists) => Ok(()),
        made => made.map(drop),
    }
}
