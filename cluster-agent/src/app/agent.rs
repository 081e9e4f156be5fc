//! What all subsystems share and no task changes: the arguments, the agent's identity, and the task supervisor.

use super::bootstrap::AgentEnrollment;
use super::shutdown::AgentShutdown;
use super::tasks::TaskSupervisor;
use crate::args::RunArgs;
use anyhow::Context;
use sealane_agent_identity::ca::ClusterCa;
use sealane_agent_identity::enroll::{self, JoinTokenSource};
use sealane_agent_identity::federation_client::FederationClient;
use sealane_agent_identity::key_store::{AgentCredentials, AgentKeyStore};
use sealane_agent_identity::state_dir::StateDir;
use sealane_agent_model::catalog::LocalCluster;
use sealane_core::identity::InstanceId;
use sealane_core::name::{ClusterUid, NetworkName};
use sealane_trust::tls::TlsIdentity;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);

/// An agent that has joined the federation.
pub(super) struct Agent {
    pub(super) args: RunArgs,
    pub(super) uid: Option<ClusterUid>,
    pub(super) instance: InstanceId,
    pub(super) state: StateDir,
    pub(super) key_store: AgentKeyStore,
    pub(super) credentials: AgentCredentials,
    pub(super) join_token: Option<JoinTokenSource>,
    pub(super) store: Arc<FederationClient>,
    pub(super) own: Arc<LocalCluster>,
    pub(super) ca: Arc<ClusterCa>,
    /// The identity that the agent presents to its proxies.
    pub(super) serving: TlsIdentity,
    pub(super) tasks: TaskSupervisor,
    /// The tasks that write under the Lease. It is released after they have ended.
    pub(super) writers: TaskTracker,
    pub(super) shutdown_requested: CancellationToken,
    pub(super) stop: CancellationToken,
}

impl Agent {
    pub(super) fn new(
        args: RunArgs,
        state: StateDir,
        enrollment: AgentEnrollment,
        tasks: TaskSupervisor,
        shutdown: AgentShutdown,
    ) -> anyhow::Result<Self> {
        let AgentEnrollment { uid, key_store, credentials, ca, join_token } = enrollment;
        let (identity, roots) = enroll::load(&credentials).context(
            "the agent's identity is damaged (agent.pem and federation.pem in --dir, or the Secret sealane-agent-identity): \
             restore it from a backup, or remove the cluster and let it join again",
        )?;
        let (membership, ca) = (credentials.membership.clone(), Arc::new(ca));
        let own = Arc::new(LocalCluster {
            cluster: membership.cluster.clone(),
            trust_domain: membership.trust_domain.clone(),
            network: args.network.clone().unwrap_or_else(|| NetworkName::of_cluster(&membership.cluster)),
            locality: args.locality(),
            gateways: args.gateways.clone(),
            allowed: args.allowed.clone(),
            allowed_external: args.allow_external_hosts.clone(),
            on_kubernetes: uid.is_some(),
            traffic: args.traffic,
            selector: args.interest_selector.clone(),
            bundle: ca.record(),
        });
        Ok(Agent {
            serving: ca.own_identity(args.svid_ttl)?,
            // Generate the instance ID per process, not per state directory: an agent that runs on a copy of the directory
            // must not be mistaken for this one.
            instance: InstanceId(sealane_trust::random()?),
            store: Arc::new(FederationClient::new(membership, identity, roots)),
            args,
            uid,
            state,
            key_store,
            credentials,
            join_token,
            own,
            ca,
            tasks,
            writers: TaskTracker::new(),
            shutdown_requested: shutdown.requested,
            stop: shutdown.stop,
        })
    }

    /// The address at which proxies in pods reach the agents, as HOST:PORT.
    pub(super) fn address_for_pods(&self) -> String {
        self.args.advertise.clone().unwrap_or_else(|| self.args.listen.to_string())
    }

    /// Spawns a task that writes under the Lease.
    #[track_caller]
    pub(super) fn spawn_writer(&self, task: impl Future + Send + 'static) {
        self.tasks.spawn(self.writers.track_future(task));
    }

    /// Waits for the cancelled tasks to end. Fails if one has panicked.
    pub(super) async fn wait_for_tasks(&self) -> anyhow::Result<()> {
        self.tasks.close();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!(open = self.tasks.len(), "shutdown timed out: some tasks are still running");
        }
        self.tasks.outcome()
    }
}
