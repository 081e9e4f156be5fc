//! Selects a cluster by kubeconfig and context, as kubectl does.

use anyhow::Result;
use clap::Args;
use kube::Client;
use sealane_agent_k8s::kubeconfig::KubeconfigFiles;
use std::path::PathBuf;

/// The options that select a cluster's API server.
#[derive(Debug, Clone, Default, Args)]
pub struct KubeconfigArgs {
    /// The kubeconfig file for access to the cluster [default: the files that KUBECONFIG lists, or ~/.kube/config].
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The context of the kubeconfig to use [default: its current context].
    #[arg(long, value_name = "CONTEXT")]
    pub kube_context: Option<String>,
}

impl KubeconfigArgs {
    /// Whether an option names a cluster.
    pub(crate) fn names_cluster(&self) -> bool {
        self.kubeconfig.is_some() || self.kube_context.is_some()
    }

    /// Whether this process runs in a pod, and has no kubeconfig.
    pub(crate) fn is_in_cluster(&self) -> bool {
        let has_file = KubeconfigFiles::find(None).paths().iter().any(|path| path.exists());
        !self.names_cluster() && !has_file && std::env::var_os("KUBERNETES_SERVICE_HOST").is_some()
    }

    /// Creates a client of the API server, without connecting yet.
    ///
    /// # Errors
    /// Fails if the kubeconfig is unusable.
    pub async fn client(&self) -> Result<Client> {
        let files = KubeconfigFiles::find(self.kubeconfig.clone());
        Ok(sealane_agent_k8s::client_from(&files, self.kube_context.as_deref()).await?)
    }

    /// Like [`Self::client`], for a command that the charts also run in a pod.
    pub(crate) async fn client_or_in_cluster(&self) -> Result<Client> {
        if self.is_in_cluster() { Ok(sealane_agent_k8s::in_cluster_client()?) } else { self.client().await }
    }
}
