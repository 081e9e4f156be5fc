//! The platform that the agent runs on: manifest directories or a Kubernetes cluster.

use super::lease_holder;
use super::tasks::Tasks;
use crate::args::Source;
use crate::health::gateways::{Home, Outlook, Witness, follow_outside};
use crate::proxy_api::registry::Proxies;
use crate::status::startup::Waiting;
use anyhow::{Context, ensure};
use sealane_agent_identity::enroll::Ticket;
use sealane_agent_identity::key_store::{Secrets, Vault};
use sealane_agent_identity::state_dir::{ApiServer, StateDir, StateError};
use sealane_agent_k8s;
use sealane_agent_k8s::leader_election::{self, Keeper, Leadership, LeaseStatus, Standing};
use sealane_agent_k8s::{Bell, Kubernetes, Restored, Reviews};
use sealane_agent_model::index::Index;
use sealane_agent_sink::files::Writer;
use sealane_agent_sink::kubernetes::unclaimed;
use sealane_agent_source;
use sealane_agent_source::SourceEvent;
use sealane_agent_source::manifests::Files;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::name::{ClusterName, ClusterUid, PodKey};
use sealane_runtime::backoff::Backoff;
use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The platform where the agent reads the cluster's objects and writes its imports.
pub(super) enum Place {
    /// A manifest directory for input and an output directory.
    Files { manifests: PathBuf, recursive: bool, out: PathBuf, writer: Writer },
    /// A Kubernetes API server.
    Kubernetes { client: kube::Client, args: Kubernetes, restored: Restored },
}

/// Whether `one` is `other` or an ancestor of it, after resolving symlinks.
fn holds(one: &Path, other: &Path) -> bool {
    real(other).starts_with(real(one))
}

/// Canonicalizes a path, even one that does not exist yet.
fn real(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let found = path.ancestors().find_map(|above| Some((above, above.canonicalize().ok()?)));
    found.map_or_else(
        || path.clone(),
        |(above, real)| path.strip_prefix(above).map_or_else(|_| real.clone(), |rest| real.join(rest)),
    )
}

impl Place {
    /// Opens the platform for an agent that keeps its state in `state`.
    pub(super) async fn take(source: Source, state: &Path) -> anyhow::Result<Self> {
        Ok(match source {
            Source::Manifests { manifests, recursive, out } => {
                let advice = "give the agent another directory to write to";
                ensure!(
                    !holds(&out, &manifests),
                    "--out {} contains the --manifests directory: {advice}",
                    out.display()
                );
                ensure!(
                    !(recursive && holds(&manifests, &out)),
                    "--out {} is inside the --manifests directory, which --recursive reads entirely: {advice}",
                    out.display()
                );
                ensure!(
                    !(recursive && holds(&manifests, state)),
                    "--dir {} is inside the --manifests directory, which --recursive reads entirely: give \
                     the agent another directory for its state",
                    state.display()
                );
                let writer = Writer::open(&out).context("--out")?;
                Place::Files { manifests, recursive, out, writer }
            }
            Source::Kubernetes(args) => {
                let client = sealane_agent_k8s::client(&args).await?;
                Place::Kubernetes { client, args, restored: Restored::default() }
            }
        })
    }

    /// Preflight checks to run before a join token is consumed.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if let Place::Files { manifests, .. } = self {
            let found = manifests.metadata();
            let found = found.with_context(|| format!("--manifests {}", manifests.display()))?;
            ensure!(found.is_dir(), "--manifests {} is not a directory", manifests.display());
        }
        Ok(())
    }

    /// Waits while the cluster belongs to another ClusterSet or its membership is unknown, so that the join credential is
    /// not wasted.
    pub(super) async fn unclaimed(&self, ticket: &Ticket, waiting: &Waiting) {
        let Place::Kubernetes { client, .. } = self else { return };
        let (cluster, federation) = (ticket.cluster(), ticket.federation().to_string());
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            match unclaimed(client, cluster.map(ClusterName::as_str), &federation).await {
                Ok(()) => return,
                Err(error) if error.is_somebody_else() => {
                    waiting.tell(format!("this cluster cannot join: {error}"));
                }
                Err(error) => waiting.tell(format!(
                    "cannot yet determine whether this cluster belongs to another ClusterSet: {error}"
                )),
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    /// Returns the key store for the agent's keys and certificates.
    pub(super) fn vault(&self, state: &StateDir) -> Vault {
        match self {
            Place::Files { .. } => Vault::Directory(state.clone()),
            Place::Kubernetes { client, args, .. } => {
                Vault::Secrets(Secrets::new(client.clone(), &args.namespace))
            }
        }
    }

    /// How other processes reach the key store's Secrets; `None` if the key store is a directory.
    pub(super) fn api_server(&self) -> anyhow::Result<Option<ApiServer>> {
        let Place::Kubernetes { args, .. } = self else { return Ok(None) };
        let kubeconfig = args.kubeconfig.as_ref().map(std::path::absolute).transpose();
        let (context, namespace) = (args.context.clone(), args.namespace.to_string());
        Ok(Some(ApiServer { kubeconfig: kubeconfig.context("--kubeconfig")?, context, namespace }))
    }

    /// The UID of the Kubernetes cluster, retried until it is known; `None` outside Kubernetes.
    pub(super) async fn uid(&self, waiting: &Waiting) -> Option<ClusterUid> {
        let Place::Kubernetes { client, .. } = self else { return None };
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            match sealane_agent_k8s::cluster_uid(client).await {
                Ok(uid) => return Some(uid),
                Err(error) => {
                    waiting.tell(format!("cannot yet determine the UID of this Kubernetes cluster: {error}"));
                    tokio::time::sleep(backoff.pause()).await;
                }
            }
        }
    }

    /// The TokenReview client that authenticates ServiceAccount tokens.
    pub(super) fn reviews(&self) -> Option<Reviews> {
        let Place::Kubernetes { client, .. } = self else { return None };
        Some(Reviews::new(client.clone()))
    }

    /// Joins the leader election; outside Kubernetes this process is always the leader. `writers` tracks the tasks that
    /// write under the Lease.
    pub(super) fn leadership(
        &self,
        tasks: &Tasks,
        writers: &TaskTracker,
        (state, told): (&StateDir, watch::Sender<Option<LeaseStatus>>),
        stop: &CancellationToken,
    ) -> Result<Leadership, StateError> {
        let Place::Kubernetes { client, args, restored } = self else { return Ok(Leadership::alone()) };
        let standing = watch::Sender::new(Standing::Follower);
        let leadership = Leadership::new(standing.subscribe());
        // The holder name is unique per process: a force-deleted pod may still run on an unreachable node.
        let name = lease_holder::take(state, &args.replica)?;
        let keeper = Keeper { name, standing, told, writers: writers.clone(), restored: restored.clone() };
        tasks.spawn(leader_election::keep(client.clone(), args.namespace.clone(), keeper, stop.clone()));
        Ok(leadership)
    }

    /// The recorder for Events about the agent itself; `None` outside Kubernetes.
    pub(super) fn bell(&self) -> Option<Bell> {
        let Place::Kubernetes { client, .. } = self else { return None };
        self.pod().map(|pod| Bell::new(client.clone(), pod))
    }

    /// The pod of this process, assuming that it is named like the replica.
    pub(super) fn pod(&self) -> Option<PodKey> {
        let Place::Kubernetes { args, .. } = self else { return None };
        Some(PodKey { namespace: args.namespace.clone(), name: args.replica.clone() })
    }

    /// The source of gateway liveness.
    pub(super) fn gateways(&self, index: &Arc<RwLock<Index>>, proxies: &Proxies) -> Witness {
        match self.home() {
            None => Witness::of(proxies),
            Some(home) => Witness::Service(index.clone(), home.service),
        }
    }

    /// Sealane's own objects in the cluster; `None` outside Kubernetes.
    pub(super) fn home(&self) -> Option<Home> {
        let Place::Kubernetes { args, .. } = self else { return None };
        Some(Home::of(&args.namespace))
    }

    /// Publishes the gateways' external addresses: the configured ones, or else those of their Service.
    pub(super) fn look_outside(
        &self,
        tasks: &Tasks,
        given: &[GatewayAddress],
        outlook: Outlook,
        stop: &CancellationToken,
    ) {
        match self {
            Place::Kubernetes { client, args, .. } if given.is_empty() => {
                let service = Home::of(&args.namespace).service;
                tasks.spawn(follow_outside(client.clone(), service, outlook, stop.clone()));
            }
            _ => drop(outlook.told.send_replace(Some(given.to_vec()))),
        }
    }

    /// Starts watching the cluster. The task ends when the receiver is dropped.
    pub(super) fn follow(
        &self,
        tasks: &Tasks,
        state: &StateDir,
        events: mpsc::Sender<SourceEvent>,
    ) -> Result<(), StateError> {
        match self {
            Place::Files { manifests, recursive, .. } => {
                let path = state.manifests();
                let files = Files::new(manifests.clone());
                let files = if *recursive { files.with_subfolders() } else { files };
                let files = files.with_copies(path.clone());
                let files = files.map_err(|source| StateError::Io { what: "use", path, source })?;
                tasks.spawn(sealane_agent_source::manifests::run(files, events));
            }
            Place::Kubernetes { client, restored, .. } => {
                tasks.spawn(sealane_agent_source::kubernetes::run(
                    client.clone(),
                    restored.subscribe(),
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
            Place::take(Source::Manifests { manifests, recursive, out }, Path::new("/state"))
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
        let refused = Place::take(Source::Manifests { manifests, recursive: true, out }, &state).await;
        assert!(refused.err().unwrap().to_string().starts_with("--dir "));
    }

    #[test]
    fn a_directory_that_will_be_made_is_known_by_what_is_above_it() {
        let directory = tempfile::tempdir().unwrap();
        let manifests = directory.path().join("manifests");
        std::fs::create_dir(&manifests).unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(&manifests, &link).unwrap();
        assert!(holds(&manifests, &link.join("later/out")));
        assert!(!holds(&manifests, &directory.path().join("later")));
        let here = std::env::current_dir().unwrap();
        assert!(holds(&here, Path::new("later/out")), "a relative path is one of this directory");
    }
}
