use super::*;
use std::collections::BTreeMap;

fn target(host: u8, program: ProbeTolerance) -> ProbeEndpoint {
    ProbeEndpoint { at: SocketAddr::from(([10, 0, 0, host], 3306)), program }
}

fn delicate(hosts: impl IntoIterator<Item = u8>) -> Vec<ProbeEndpoint> {
    hosts.into_iter().map(|host| target(host, ProbeTolerance::Delicate)).collect()
}

/// The simulated health of the probed peer cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SimulatedHealth {
    Healthy,
    /// All processes in the peer cluster hang, but its kernels still answer.
    Hangs,
    /// The cluster has no power or no network path.
    Unreachable,
}

fn answer(probe: &EndpointProbe, health: SimulatedHealth) -> ProbeResponse {
    match (health, probe.address().port()) {
        (SimulatedHealth::Unreachable, _) => ProbeResponse::NoResponse,
        (SimulatedHealth::Healthy | SimulatedHealth::Hangs, 0) => ProbeResponse::Refused(50),
        (SimulatedHealth::Healthy, _) => ProbeResponse::Responded(70),
        (SimulatedHealth::Hangs, _) => ProbeResponse::NoResponse,
    }
}

/// The probe state under test, the peer cluster's endpoints, and how often a probe connected to each process that an empty
/// connection may harm.
#[derive(Default)]
struct WitnessFixture {
    witness: ClusterWitness,
    eligible: Vec<ProbeEndpoint>,
    reached: BTreeMap<u8, usize>,
}

impl WitnessFixture {
    fn of(eligible: Vec<ProbeEndpoint>) -> Self {
        WitnessFixture { eligible, ..WitnessFixture::default() }
    }

    /// Runs `count` rounds, one character each: `+` up, `-` down, `!` down with triple weight, `.` no evidence.
    fn rounds(&mut self, count: usize, lease: PeerLeaseState, health: SimulatedHealth) -> String {
        (0..count).map(|_| self.round(lease, health)).collect()
    }

    fn round(&mut self, lease: PeerLeaseState, health: SimulatedHealth) -> char {
        if lease == Live {
            self.witness.reset_checks();
        }
        let questions = self.witness.next_probes(&self.eligible, lease);
        for probe in questions.iter().filter(|probe| probe.reaches_delicate()) {
            let [.., host] = match probe.target.at.ip() {
                std::net::IpAddr::V4(ip) => ip.octets(),
                std::net::IpAddr::V6(_) => panic!(),
            };
            *self.reached.entry(host).or_default() += 1;
        }
        let answers: Vec<_> = questions.into_iter().map(|probe| (probe, answer(&probe, health))).collect();
        match self.witness.evaluate(lease, &answers) {
            None => '.',
            Some(RoundVerdict { result: Ok(_), .. }) => '+',
            Some(RoundVerdict { rounds: 1, .. }) => '-',
            Some(RoundVerdict { .. }) => '!',
        }
    }
}

use PeerLeaseState::{Lapsed, Live};
use SimulatedHealth::{Hangs, Healthy, Unreachable};

#[test]
fn delicate_endpoints_are_not_reached_while_lease_is_live() {
    let mut fixture = WitnessFixture::of(delicate(1..=20));
    assert_eq!(fixture.rounds(5, Live, Healthy), "+++++");
    // No probe connects to a process that an empty connection may harm, even when nothing responds and extra endpoints are
    // probed.
    assert_eq!(fixture.rounds(5, Live, Unreachable), "-----");
    assert_eq!(fixture.rounds(5, Live, Hangs), "+++++", "kernels answer for programs that hang");
    assert_eq!(fixture.reached, BTreeMap::new());
}

#[test]
fn hung_cluster_is_detected_by_one_decisive_check_after_lease_expiry() {
    let mut fixture = WitnessFixture::of(delicate([1]));
    fixture.rounds(5, Live, Hangs);
    assert_eq!(fixture.rounds(3, Lapsed, Hangs), "!--");
    assert_eq!(fixture.reached, BTreeMap::from([(1, 1)]));
}

#[test]
fn powerless_cluster_is_detected_early_without_reaching_processes() {
    let mut fixture = WitnessFixture::of(delicate([1]));
    fixture.rounds(5, Live, Healthy);
    assert_eq!(fixture.rounds(3, Live, Unreachable), "---");
    assert_eq!(fixture.rounds(30, Lapsed, Unreachable), "-".repeat(30));
    assert_eq!(fixture.reached, BTreeMap::new());
}

#[test]
fn cluster_cut_off_from_servers_stays_up_and_is_checked_rarely() {
    let mut fixture = WitnessFixture::of(delicate([1]));
    fixture.rounds(5, Live, Healthy);
    assert_eq!(fixture.rounds(60, Lapsed, Healthy), "+".repeat(60));
    assert_eq!(fixture.reached, BTreeMap::from([(1, 1)]), "in the first minute");
    assert_eq!(fixture.rounds(100_000, Lapsed, Healthy), "+".repeat(100_000));
    assert_eq!(fixture.reached, BTreeMap::from([(1, 5)]), "in a day");
    assert_eq!(fixture.round(Live, Healthy), '+');
    fixture.rounds(10, Lapsed, Healthy);
    assert_eq!(fixture.reached, BTreeMap::from([(1, 6)]), "a new lapse begins anew");
}

#[test]
fn failed_decisive_check_is_repeated_soon() {
    let mut fixture = WitnessFixture::of(delicate([1]));
    fixture.rounds(5, Live, Hangs);
    assert_eq!(fixture.rounds(2, Lapsed, Hangs), "!-");
    assert_eq!(fixture.rounds(4, Lapsed, Healthy), "-+++", "it had but paused");
    assert_eq!(fixture.reached, BTreeMap::from([(1, 2)]));
    let mut fixture = WitnessFixture::of(delicate([1]));
    fixture.rounds(5, Live, Hangs);
    let trace = fixture.rounds(100_000, Lapsed, Hangs);
    assert_eq!((trace.matches('!').count(), trace.matches('+').count()), (5, 0));
    assert_eq!(fixture.reached, BTreeMap::from([(1, 5)]));
}

#[test]
fn cluster_recovers_when_network_returns_without_lease() {
    let mut fixture = WitnessFixture::of(delicate([1]));
    fixture.rounds(5, Live, Healthy);
    fixture.rounds(3, Live, Unreachable);
    assert_eq!(fixture.rounds(3, Lapsed, Unreachable), "---");
    // The peer cluster is withdrawn, so the view has none of its endpoints to probe.
    fixture.eligible.clear();
    assert_eq!(fixture.rounds(2, Lapsed, Unreachable), "--");
    assert_eq!(fixture.rounds(3, Lapsed, Healthy), ".++", "first a kernel answers, then a program is asked");
}

#[test]
fn robust_endpoints_spare_delicate_ones() {
    let mut offered = vec![target(9, ProbeTolerance::Robust)];
    offered.extend(delicate(1..=8));
    let mut fixture = WitnessFixture::of(delicate(1..=8));
    fixture.rounds(2, Live, Healthy);
    // An endpoint that is safe to probe (robust) appears after others have already responded.
    fixture.eligible = offered;
    fixture.rounds(2, Live, Healthy);
    assert_eq!(fixture.rounds(30, Lapsed, Healthy), "+".repeat(30));
    assert_eq!(fixture.reached, BTreeMap::new());
    // Now all processes in the peer cluster hang, while its lease is expired.
    assert_eq!(fixture.rounds(3, Lapsed, Hangs), "+!-");
    assert_eq!(fixture.reached.values().copied().collect::<Vec<_>>(), [1; 8]);
}

#[test]
fn refusal_on_real_port_is_not_proof_of_life() {
    let mut witness = ClusterWitness::default();
    let offered = delicate([1]);
    let refuse = |witness: &mut ClusterWitness, lease| {
        let probes = witness.next_probes(&offered, lease);
        let answers: Vec<_> = probes.into_iter().map(|probe| (probe, ProbeResponse::Refused(50))).collect();
        witness.evaluate(lease, &answers).unwrap().result
    };
    assert_eq!(refuse(&mut witness, Live), Ok(50));
    let message = refuse(&mut witness, Lapsed).unwrap_err();
    assert_eq!(message, "no application responds (10.0.0.1, 10.0.0.1:3306)");
    let message = refuse(&mut witness, Lapsed).unwrap_err();
    assert_eq!(message, "no application responded to the last probe (10.0.0.1)");
}

#[test]
fn timeout_counts_only_for_previously_responsive_endpoints() {
    let mut fixture = WitnessFixture::of(delicate([1, 2]));
    assert_eq!(fixture.rounds(9, Live, Unreachable), ".........", "a policy may always have hidden them");
    assert_eq!(fixture.rounds(9, Lapsed, Unreachable), ".........");
    assert_eq!(fixture.rounds(1, Live, Healthy), "+");
    // The endpoints are replaced by ones that never responded, so their timeouts prove nothing.
    fixture.eligible = delicate([3]);
    assert_eq!(fixture.rounds(2, Live, Unreachable), "..");
    fixture.eligible = delicate([1, 3]);
    assert_eq!(fixture.rounds(2, Live, Unreachable), "--");
}

#[test]
fn three_deleted_pods_do_not_mark_cluster_down() {
    let offered = delicate(1..=20);
    let mut witness = ClusterWitness::default();
    // Runs one probe round in which only the `alive` hosts respond.
    let mut round = |alive: &[u8]| {
        let probes = witness.next_probes(&offered, Live);
        let alive = delicate(alive.iter().copied());
        let one = |probe: EndpointProbe| {
            let answer = if alive.contains(&probe.target) {
                ProbeResponse::Refused(50)
            } else {
                ProbeResponse::NoResponse
            };
            (probe, answer)
        };
        let answers: Vec<_> = probes.iter().copied().map(one).collect();
        let lives = witness.evaluate(Live, &answers).map(|report| report.result.is_ok());
        (probes.into_iter().map(|probe| probe.target).collect::<Vec<_>>(), lives)
    };
    assert_eq!(round(&[1, 2, 3]), (delicate(1..=3), Some(true)));
    assert_eq!(round(&[20]), (delicate(1..=3), Some(false)));
    // While no known endpoint responds, each round probes a different set of extra endpoints. Only host 20 responds.
    assert_eq!(round(&[20]), (delicate(1..=15), Some(false)));
    assert_eq!(round(&[20]), (delicate((1..=3).chain(16..=20).chain(4..=10)), Some(true)));
    assert_eq!(round(&[20]), (delicate([20, 1, 2]), Some(true)), "what is silent is forgotten");
}

#[test]
fn probe_history_survives_restart() {
    let mut fixture = WitnessFixture::of(delicate([1]));
    fixture.rounds(5, Live, Hangs);
    fixture.rounds(5, Lapsed, Hangs);
    let saved = serde_json::to_string(fixture.witness.history()).unwrap();
    assert_eq!(
        saved,
        r#"{"known":[{"at":"10.0.0.1:3306","program":"delicate"}],"looks":2,"found":"silence"}"#
    );
    let memory: ProbeHistory = serde_json::from_str(&saved).unwrap();
    assert_eq!(&memory, fixture.witness.history());
    // The peer cluster was withdrawn while the agent restarted, so only the saved history has endpoints to probe.
    let mut next = WitnessFixture { witness: ClusterWitness::new(memory), ..WitnessFixture::default() };
    let trace = next.rounds(100_000, Lapsed, Hangs);
    assert_eq!((trace.matches('!').count(), trace.matches('-').count()), (3, 99_997));
    assert_eq!(next.reached, BTreeMap::from([(1, 3)]));
}
