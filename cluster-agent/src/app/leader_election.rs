//! The election of the replica that writes. Outside Kubernetes this process is always the leader.

mod lease_holder;

use super::agent::Agent;
use super::platform::AgentPlatform;
use sealane_agent_k8s::leader_election::{
    LeaderElector, Leadership, LeaseStatus, ReplicaRole, run_leader_election,
};
use tokio::sync::watch;

pub(super) struct LeaderElection {
    role: watch::Sender<ReplicaRole>,
    lease: watch::Sender<Option<LeaseStatus>>,
}

pub(super) struct LeaderElectionHandle {
    pub(super) leadership: Leadership,
    pub(super) lease: watch::Receiver<Option<LeaseStatus>>,
}

impl LeaderElection {
    pub(super) fn new(platform: &AgentPlatform) -> (Self, LeaderElectionHandle) {
        let election = LeaderElection {
            role: watch::Sender::new(ReplicaRole::Follower),
            lease: watch::Sender::default(),
        };
        let leadership = match platform {
            AgentPlatform::Files { .. } => Leadership::single_replica(),
            AgentPlatform::Kubernetes { .. } => Leadership::new(election.role.subscribe()),
        };
        let handle = LeaderElectionHandle { leadership, lease: election.lease.subscribe() };
        (election, handle)
    }

    /// Joins the election. The role's channel closes when the election ends.
    pub(super) fn start(self, agent: &Agent, platform: &AgentPlatform) {
        let AgentPlatform::Kubernetes { client, args, restored } = platform else { return };
        let elector = LeaderElector {
            // The Lease holder name is unique per process: a force-deleted pod may still run on an unreachable node.
            name: lease_holder::take(&agent.state, &args.replica),
            role: self.role,
            status: self.lease,
            writers: agent.writers.clone(),
            relist: restored.clone(),
        };
        agent.tasks.spawn(run_leader_election(
            client.clone(),
            args.namespace.clone(),
            elector,
            agent.stop.clone(),
        ));
    }
}
