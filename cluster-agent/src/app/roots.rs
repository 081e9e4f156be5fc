//! The cluster's root certificates: their rotation, and the warnings before a certificate expires.

use super::agent::Agent;
use super::handles::Handles;
use super::platform::AgentPlatform;
use crate::args::RootRenewalMode;
use sealane_agent_identity::ca::ProxyAuthenticator;
use sealane_agent_identity::expiry_warning::{ExpiryMonitor, run_expiry_monitor};
use sealane_agent_identity::root_rotation::reconciler::{
    PublishedRoots, RootReport, RootRotator, run_root_rotator,
};
use sealane_agent_identity::root_rotation::renewal::RenewalWatches;
use sealane_agent_identity::workload::PodAttestor;
use tokio::sync::watch;

pub(super) struct Roots {
    published: watch::Sender<PublishedRoots>,
    rotation: watch::Sender<RootReport>,
}

pub(super) struct RootsHandle {
    /// The root certificates, for the servers and the proxies.
    pub(super) published: watch::Receiver<PublishedRoots>,
    /// The progress of their rotation.
    pub(super) rotation: watch::Receiver<RootReport>,
}

impl Roots {
    pub(super) fn new(agent: &Agent) -> (Self, RootsHandle) {
        let published =
            watch::Sender::new(PublishedRoots { bundle: agent.ca.record(), track_holders: false });
        let roots = Roots { published, rotation: watch::Sender::default() };
        let handle =
            RootsHandle { published: roots.published.subscribe(), rotation: roots.rotation.subscribe() };
        (roots, handle)
    }

    pub(super) fn start_rotator(
        &self,
        agent: &Agent,
        handles: &Handles,
        authenticator: &ProxyAuthenticator,
        pods: &PodAttestor,
    ) {
        let rotator = RootRotator {
            ca: agent.ca.clone(),
            key_store: agent.key_store.clone(),
            state: agent.state.clone(),
            leadership: handles.election.leadership.clone(),
            authenticator: authenticator.clone(),
            serving: agent.serving.clone(),
            svid_ttl: agent.args.svid_ttl,
            external_ca: agent.args.external_ca(),
            renewal: (agent.args.root_renewal == RootRenewalMode::Automatic).then(|| RenewalWatches {
                sync_state: handles.source.status.sync_state(),
                catalog: handles.source.catalog.clone(),
            }),
            pods: pods.clone(),
            proxies: handles.proxies.registry.subscribe(),
            cached_view: handles.uplink.cached_view.clone(),
            holders: handles.uplink.holders.clone(),
            published: self.published.clone(),
            report: self.rotation.clone(),
        };
        agent.tasks.spawn(run_root_rotator(rotator, agent.stop.clone()));
    }
}

pub(super) fn start_expiry_monitor(agent: &Agent, handles: &Handles, platform: &AgentPlatform) {
    let monitor = ExpiryMonitor {
        store: agent.store.clone(),
        serving: agent.serving.clone(),
        ca: agent.ca.clone(),
        has_external_ca: agent.args.root_dir.is_some(),
        federation: handles.uplink.expiring.clone(),
        leadership: handles.election.leadership.clone(),
        recorder: platform.event_recorder(),
    };
    agent.tasks.spawn(run_expiry_monitor(monitor, agent.stop.clone()));
}
