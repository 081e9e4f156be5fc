//! Sets the same TCP congestion control in all pods of a run, as the loopback run does in its network namespace. Pods would
//! otherwise inherit the machine's setting.

use anyhow::Result;
use sealane_tests::clusters::{Pod, PodNetwork};

/// The TCP congestion control algorithm of every socket in a run.
pub(super) const CONGESTION_CONTROL: &str = "reno";
/// The sysctl that selects the TCP congestion control algorithm.
const CONGESTION_SYSCTL: &str = "tcp_congestion_control";

/// Overrides a pod's congestion control for new connections, and restores it on drop.
#[derive(Debug)]
pub(super) struct CongestionOverride {
    network: PodNetwork,
    previous: String,
}

impl CongestionOverride {
    pub(super) fn begin(pod: &Pod) -> Result<Self> {
        let network = pod.network()?;
        let previous = network.set_sysctl(CONGESTION_SYSCTL, CONGESTION_CONTROL)?;
        Ok(CongestionOverride { network, previous })
    }
}

impl Drop for CongestionOverride {
    fn drop(&mut self) {
        if let Err(error) = self.network.set_sysctl(CONGESTION_SYSCTL, &self.previous) {
            eprintln!("warning: a pod keeps the congestion control {CONGESTION_CONTROL}: {error:#}");
        }
    }
}
