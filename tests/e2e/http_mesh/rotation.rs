//! Rotates a cluster's root certificate, and observes the rotation at a proxy.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalLab, http, wait};
use sealane_lab::WAIT_TIMEOUT;
use serde::Deserialize;
use std::net::SocketAddr;

/// A rotation lasts until the last certificate of the previous root has expired. An agent restart takes less than half of
/// this TTL.
const SHORT_TTL_OPTION: &str = "--svid-ttl=16s";

/// Makes the cluster's agent issue short-lived certificates, until [`rotate_root`].
pub(super) fn with_short_ttl(mut spec: LabClusterSpec) -> LabClusterSpec {
    spec.agent.push(SHORT_TTL_OPTION.to_owned());
    spec
}

/// Starts a root rotation. Then restarts the agent with the default TTL, so that the renewed certificates outlast an outage
/// of the agent.
pub(super) async fn rotate_root(lab: &LocalLab, site: &mut LabCluster) -> Result<()> {
    site.launcher().run(&["agent", "rotate-root", "--dir", &site.state().to_string_lossy()]).await?;
    let mut spec = site.spec().clone();
    spec.agent.retain(|option| option != SHORT_TTL_OPTION);
    let mut restarted = LabCluster::stopped(lab, spec);
    site.kill_agent();
    restarted.start_agent().await?;
    site.agent = restarted.agent;
    Ok(())
}

/// A proxy's certificate and trusted roots, from its `/config`.
#[derive(Deserialize)]
pub(super) struct Credentials {
    identity: Identity,
    peers: Vec<TrustBundle>,
}

#[derive(Deserialize)]
struct Identity {
    not_before_ms: u64,
    not_after_ms: u64,
}

#[derive(Debug, Deserialize)]
struct TrustBundle {
    name: String,
    roots: usize,
    bundle_sequence: u64,
}

impl Credentials {
    pub(super) async fn of(admin: SocketAddr) -> Result<Self> {
        http::get(admin, "/config").await?.json()
    }

    fn lifetime_ms(&self) -> u64 {
        self.identity.not_after_ms - self.identity.not_before_ms
    }

    fn bundle(&self, cluster: &str) -> Result<&TrustBundle> {
        self.peers.iter().find(|peer| peer.name == cluster).with_context(|| format!("no peer {cluster}"))
    }

    /// Waits until a proxy has replaced this short-lived certificate with one from the restarted agent.
    pub(super) async fn wait_for_renewal(&self, admin: SocketAddr) -> Result<()> {
        let is_renewed = async || Ok(Self::of(admin).await?.lifetime_ms() > 2 * self.lifetime_ms());
        wait::until_true("the proxy has renewed its certificate", WAIT_TIMEOUT, is_renewed).await?;
        Ok(())
    }

    /// Waits until a proxy trusts one root of a cluster, from a newer bundle than this one.
    pub(super) async fn wait_for_new_root_alone(&self, admin: SocketAddr, cluster: &str) -> Result<()> {
        let before = self.bundle(cluster)?.bundle_sequence;
        wait::until_true(
            &format!("the proxy trusts only the new root of {cluster}"),
            WAIT_TIMEOUT,
            async || {
                let now = Self::of(admin).await?;
                let bundle = now.bundle(cluster)?;
                ensure!(bundle.roots == 1 && bundle.bundle_sequence > before, "it has {bundle:?}");
                Ok(true)
            },
        )
        .await?;
        Ok(())
    }
}
