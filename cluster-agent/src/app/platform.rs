//! The platform that the agent runs on: manifest directories or a Kubernetes cluster.

use super::tasks::TaskSupervisor;
use crate::args::SourceConfig;
use crate::health::gateways::{
    ExternalAddressChannels, GatewayLivenessSource, SystemWorkloads, watch_external_addresses,
};
use crate::proxy_api::registry::ProxyRegistry;
use crate::route_queries::ObjectSource;
use crate::status::startup::StartupStatus;
use anyhow::{Context, ensure};
use sealane_agent_identity::enroll::JoinCredential;
use sealane_agent_identity::key_store::{AgentKeyStore, SecretKeyStore};
use sealane_agent_identity::state_dir::{ApiServerAccess, StateDir, StateError};
use sealane_agent_ingress::inputs::{IngressNamespaces, IngressOptions};
use sealane_agent_k8s::{AgentEventRecorder, Kubernetes, RelistSignal, TokenReviewClient};
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_sink::files::OutputWriter;
use sealane_agent_sink::kubernetes::check_unclaimed;
use sealane_agent_source::SourceEvent;
use sealane_agent_source::manifests::ManifestDirectory;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::name::{ClusterName, ClusterUid, PodKey};
use sealane_runtime::backoff::Backoff;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The platform where the agent reads the cluster's objects and writes its imports.
pub(super) enum AgentPlatform {
    /// A manifest directory for input and an output directory.
    Files { manifests: PathBuf, recursive: bool, out: PathBuf, writer: OutputWriter },
    /// A Kubernetes API server.
    Kubernetes { client: kube::Client, args: Kubernetes, restored: RelistSignal },
}

/// Whether `one` is `other` or an ancestor of it, after resolving symlinks.
fn contains_dir(one: &Path, other: &Path) -> bool {
    resolve_path(other).starts_with(resolve_path(one))
}

/// Canonicalizes a path, even one that does not exist yet.
fn resolve_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let found = path.ancestors().find_map(|above| Some((above, above.canonicalize().ok()?)));
    found.map_or_else(
        || path.clone(),
        |(above, real)| path.strip_prefix(above).map_or_else(|_| real.clone(), |rest| real.join(rest)),
    )
}

impl AgentPlatform {
    /// Opens the agent's platform: its manifest and output directories, or the Kubernetes API server. `state` is the agent's
    /// state directory.
    pub(super) async fn open(source: SourceConfig, state: &Path) -> anyhow::Result<Self> {
        Ok(match source {
            SourceConfig::Manifests { manifests, recursive, out } => {
                let advice = "give the agent another directory to write to";
                ensure!(
                    !contains_dir(&out, &manifests),
                    "--out {} contains the --manifests directory: {advice}",
                    out.display()
                );
                ensure!(
                    !(recursive && contains_dir(&manifests, &out)),
                    "--out {} is inside the --manifests directory, which --recursive reads entirely: {advice}",
                    out.display()
                );
                ensure!(
                    !(recursive && contains_dir(&manifests, state)),
                    "--dir {} is inside the --manifests directory, which --recursive reads entirely: give \
                     the agent another directory for its state",
                    state.display()
                );
                let writer = OutputWriter::open(&out).context("--out")?;
                AgentPlatform::Files { manifests, recursive, out, writer }
            }
            SourceConfig::Kubernetes(args) => {
                let client = sealane_agent_k8s::client(&args).await?;
                AgentPlatform::Kubernetes { client, args, restored: RelistSignal::default() }
            }
        })
    }

    /// Preflight checks to run before a join token is consumed.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if let AgentPlatform::Files { manifests, .. } = self {
            let found = manifests.metadata();
            let found = found.with_context(|| format!("--manifests {}", manifests.display()))?;
            ensure!(found.is_dir(), "--manifests {} is not a directory", manifests.display());
        }
        Ok(())
    }

    /// Waits while the cluster belongs to another ClusterSet or its membership is unknown, so that the join credential is
    /// not wasted.
    pub(super) async fn wait_until_unclaimed(&self, ticket: &JoinCredential, waiting: &StartupStatus) {
        let AgentPlatform::Kubernetes { client, .. } = self else { return };
        let (cluster, federation) = (ticket.cluster(), ticket.federation().to_string());
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            match check_unclaimed(client, cluster.map(ClusterName::as_str), &federation).await {
                Ok(()) => return,
                Err(error) if error.is_ownership_conflict() => {
                    waiting.set_reason(format!("this cluster cannot join: {error}"));
                }
                Err(error) => waiting.set_reason(format!(
                    "cannot yet determine whether this cluster belongs to another ClusterSet: {error}"
                )),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns the key store for the agent's keys and certificates.
    pub(super) fn key_store(&self, state: &StateDir) -> AgentKeyStore {
        match self {
            AgentPlatform::Files { .. } => AgentKeyStore::Directory(state.clone()),
            AgentPlatform::Kubernetes { client, args, .. } => {
                AgentKeyStore::Secrets(SecretKeyStore::new(client.clone(), &args.namespace))
            }
        }
    }

    /// The API server settings with which other processes reach the Secrets that hold the agent's keys; `None` if the keys
    /// are in a directory.
    pub(super) fn api_server(&self) -> anyhow::Result<Option<ApiServerAccess>> {
        let AgentPlatform::Kubernetes { args, .. } = self else { return Ok(None) };
        let kubeconfig = args.kubeconfig.as_ref().map(std::path::absolute).transpose();
        let (context, namespace) = (args.context.clone(), args.namespace.to_string());
        Ok(Some(ApiServerAccess { kubeconfig: kubeconfig.context("--kubeconfig")?, context, namespace }))
    }

    /// The UID of the Kubernetes cluster, retried until it is known; `None` outside Kubernetes.
    pub(super) async fn uid(&self, waiting: &StartupStatus) -> Option<ClusterUid> {
        let AgentPlatform::Kubernetes { client, .. } = self else { return None };
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            match sealane_agent_k8s::cluster_uid(client).await {
                Ok(uid) => return Some(uid),
                Err(error) => {
                    waiting.set_reason(format!(
                        "cannot yet determine the UID of this Kubernetes cluster: {error}"
                    ));
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    pub(super) fn kube_client(&self) -> Option<kube::Client> {
        if let AgentPlatform::Kubernetes { client, .. } = self { Some(client.clone()) } else { None }
    }

    /// The TokenReview client that authenticates ServiceAccount tokens.
    pub(super) fn reviews(&self) -> Option<TokenReviewClient> {
        let AgentPlatform::Kubernetes { client, .. } = self else { return None };
        Some(TokenReviewClient::new(client.clone()))
    }

    pub(super) fn object_source(&self) -> ObjectSource {
        match self {
            AgentPlatform::Files { .. } => ObjectSource::Manifests,
            AgentPlatform::Kubernetes { client, .. } => ObjectSource::ApiServer(client.clone()),
        }
    }

    /// The recorder for Events about the agent itself; `None` outside Kubernetes.
    pub(super) fn event_recorder(&self) -> Option<AgentEventRecorder> {
        let AgentPlatform::Kubernetes { client, .. } = self else { return None };
        self.pod().map(|pod| AgentEventRecorder::new(client.clone(), pod))
    }

    /// Whether this process runs in a pod of its cluster, and so uses the cluster's DNS server.
    pub(super) fn is_in_cluster(&self) -> bool {
        matches!(self, AgentPlatform::Kubernetes { args, .. } if args.kubeconfig.is_none())
    }

    /// The pod of this process, assuming that it is named like the replica.
    pub(super) fn pod(&self) -> Option<PodKey> {
        let AgentPlatform::Kubernetes { args, .. } = self else { return None };
        Some(PodKey { namespace: args.namespace.clone(), name: args.replica.as_str().into() })
    }

    /// The source of information about which gateways are alive: their Service on Kubernetes, else their connections to this
    /// agent.
    pub(super) fn gateway_liveness(
        &self,
        index: &Arc<RwLock<ClusterIndex>>,
        proxies: &ProxyRegistry,
    ) -> GatewayLivenessSource {
        match self.system_workloads() {
            None => GatewayLivenessSource::of(proxies),
            Some(home) => GatewayLivenessSource::Service(index.clone(), home.service),
        }
    }

    /// Sealane's own objects in the cluster; `None` outside Kubernetes.
    pub(super) fn system_workloads(&self) -> Option<SystemWorkloads> {
        let AgentPlatform::Kubernetes { args, .. } = self else { return None };
        Some(SystemWorkloads::of(&args.namespace))
    }

    /// Publishes the gateways' external addresses: the configured ones, or else those of their Service.
    pub(super) fn watch_external_addresses(
        &self,
        tasks: &TaskSupervisor,
        configured: &[GatewayAddress],
        channels: ExternalAddressChannels,
        stop: &CancellationToken,
    ) {
        match self {
            AgentPlatform::Kubernetes { client, args, .. } if configured.is_empty() => {
                let service = SystemWorkloads::of(&args.namespace).service;
                tasks.spawn(watch_external_addresses(client.clone(), service, channels, stop.clone()));
            }
            _ => drop(channels.addresses.send_replace(Some(configured.to_vec()))),
        }
    }

    /// The settings for Gateways; `None` if the agent runs none.
    pub(super) fn ingress_options(&self, namespaces: Option<IngressNamespaces>) -> Option<IngressOptions> {
        Some(match self {
            AgentPlatform::Files { .. } => {
                IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None }
            }
            AgentPlatform::Kubernetes { args, .. } => {
                IngressOptions { namespaces: namespaces?, own_namespace: Some(args.namespace.clone()) }
            }
        })
    }

    /// Starts watching the cluster. The task ends when the receiver is dropped.
    pub(super) fn spawn_source(
        &self,
        tasks: &TaskSupervisor,
        state: &StateDir,
        ingress: Option<IngressOptions>,
        events: mpsc::Sender<SourceEvent>,
    ) -> Result<(), StateError> {
        match self {
            AgentPlatform::Files { manifests, recursive, .. } => {
                let path = state.manifests();
                let files = ManifestDirectory::new(manifests.clone());
                let files = if *recursive { files.with_subfolders() } else { files };
                let files = files.with_backups(path.clone());
                let files = files.map_err(|source| StateError::Io { what: "use", path, source })?;
                tasks.spawn(sealane_agent_source::manifests::run(files, events));
            }
            AgentPlatform::Kubernetes { client, args, restored } => {
                tasks.spawn(sealane_agent_source::kubernetes::run(
                    client.clone(),
                    SecretKeyStore::new(client.clone(), &args.namespace),
                    restored.subscribe(),
                    ingress,
                    events,
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_among_the_manifests_is_refused_before_anything_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let manifests = directory.path().join("manifests");
        std::fs::create_dir(&manifests).unwrap();
        let take = |out: &str, recursive| {
            let (manifests, out) = (manifests.clone(), directory.path().join(out));
            AgentPlatform::open(SourceConfig::Manifests { manifests, recursive, out }, Path::new("/state"))
        };
        for (out, recursive) in
            [("manifests", false), ("manifests/../manifests", false), (".", false), ("manifests/out", true)]
        {
            let refused = take(out, recursive).await.err().unwrap().to_string();
            assert!(refused.contains("give the agent another directory"), "{refused}");
        }
        assert_eq!(std::fs::read_dir(&manifests).unwrap().count(), 0);
        take("manifests/out", false).await.ok().unwrap();
        take("out", true).await.ok().unwrap();

        let state = manifests.join("state");
        let (manifests, out) = (manifests.clone(), directory.path().join("out"));
        let refused =
            AgentPlatform::open(SourceConfig::Manifests { manifests, recursive: true, out }, &state).await;
        assert!(refused.err().unwrap().to_string().starts_with("--dir "));
    }

    #[test]
    fn nonexistent_directory_resolves_through_its_ancestors() {
        let directory = tempfile::tempdir().unwrap();
        let manifests = directory.path().join("manifests");
        std::fs::create_dir(&manifests).unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(&manifests, &link).unwrap();
        assert!(contains_dir(&manifests, &link.join("later/out")));
        assert!(!contains_dir(&manifests, &directory.path().join("later")));
        let here = std::env::current_dir().unwrap();
        assert!(contains_dir(&here, Path::new("later/out")), "a relative path is one of this directory");
    }
}
