//! The simulation parameters that are chosen at random from the seed: network conditions, and the rate and severity of
//! faults.

use super::random::SimRng;
use sealane_federation_consensus::sim::NodeConfig;

/// Network conditions. Rates are per thousand, and delays in microseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct NetworkConditions {
    /// Lost messages per thousand.
    pub(super) loss_permille: u64,
    /// Duplicated messages per thousand.
    pub(super) duplicate_permille: u64,
    /// Messages per thousand that are delayed so long that many later messages overtake them.
    pub(super) late_permille: u64,
    /// The mean message delay, in microseconds.
    pub(super) delay: u64,
}

impl NetworkConditions {
    /// Network conditions without lost, duplicated or late messages.
    pub(super) const HEALTHY: NetworkConditions =
        NetworkConditions { loss_permille: 0, duplicate_permille: 0, late_permille: 0, delay: 500 };
}

/// The network and fault parameters of one simulation run.
#[derive(Debug, Clone)]
pub(super) struct FaultProfile {
    pub(super) conditions: NetworkConditions,
    /// The mean time between faults, in microseconds.
    pub(super) faults_every: u64,
    /// The maximum downtime of a crashed server, in microseconds.
    pub(super) max_downtime: u64,
    /// The relative probability of each kind of fault, in the order of the `NemesisFault` variants.
    pub(super) weights: [u64; 9],
    /// The number of recent raft driver loop iterations whose writes are not yet durable in the restart image (the on-disk
    /// copy of the applied state). A crash loses a random suffix of them.
    pub(super) image_behind: usize,
    pub(super) node: NodeConfig,
}

impl FaultProfile {
    pub(super) fn draw(random: &mut SimRng) -> Self {
        let conditions = NetworkConditions {
            loss_permille: random.pick(&[0, 5, 30, 150]),
            duplicate_permille: random.pick(&[0, 10, 100]),
            late_permille: random.pick(&[0, 5, 40]),
            delay: random.pick(&[300, 2_000, 15_000]),
        };
        let mut weights = [0; 9];
        for weight in &mut weights {
            *weight = random.pick(&[0, 1, 4]);
        }
        // Raise the probability weight of process crashes above zero, so that every simulation run can have them.
        weights[1] += 2;
        let node = NodeConfig {
            snapshot_entries: random.pick(&[8, 25, 120]),
            tail_entries: random.pick(&[0, 4, 30]),
            ..NodeConfig::default()
        };
        FaultProfile {
            conditions,
            faults_every: random.pick(&[100_000, 300_000, 1_000_000]),
            max_downtime: random.pick(&[30_000, 400_000, 3_000_000]),
            weights,
            image_behind: random.pick(&[1, 12, 400]),
            node,
        }
    }
}
