//! Sets the same TCP congestion control in all pods of a run, as the loopback run does in its network namespace. Pods would
//! otherwise inherit the machine's setting.

use anyhow::Result;
use sealane_tests::clusters::{Network, Pod};

/// The TCP congestion control algorithm of every socket in a run.
pub(super) const CONGESTION_CONTROL: &str = "reno";
/// The name of the sysctl.
const SETTING: &str = "tcp_congestion_control";

/// Overrides a pod's congestion control for new connections, and restores it on drop.
#[derive(Debug)]
pub(super) struct Alike {
    network: Network,
    former: String,
}

impl Alike {
    pub(super) fn begin(pod: &Pod) -> Result<Self> {
        let network = pod.network()?;
        let former = network.set(SETTING, CONGESTION_CONTROL)?;
        Ok(Alike { network, former })
    }
}

impl Drop for Alike {
    fn drop(&mut self) {
        if let Err(error) = self.network.set(SETTING, &self.former) {
            eprintln!("warning: a pod keeps the congestion control {CONGESTION_CONTROL}: {error:#}");
        }
    }
}
