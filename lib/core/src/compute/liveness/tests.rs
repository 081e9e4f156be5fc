use super::*;
use crate::testing::{TestFederation, http, interest, lanes, name, put};

/// What an importing cluster (a witness) reports about the exporter's reachability.
#[derive(Debug, Clone, Copy, PartialEq)]
enum WitnessReport {
    Up,
    Down,
    Silent,
    /// The importing cluster reports the exporter as unreachable, but its own lease has expired.
    Lapsed,
}

const REPORTS: [WitnessReport; 4] =
    [WitnessReport::Up, WitnessReport::Down, WitnessReport::Silent, WitnessReport::Lapsed];
const WITNESSES: [&str; 3] = ["w1", "w2", "w3"];

/// A federation in which west exports a service, its lease is expired or live, and the importing clusters report these
/// health check results for it.
fn world_with_reports(reports: &[WitnessReport], lapsed: bool) -> TestFederation {
    let mut world = TestFederation::of(&["west"]);
    world.put("west", vec![put("shop/cart", http())]);
    for (witness, report) in WITNESSES.iter().zip(reports) {
        world.member(witness);
        match report {
            WitnessReport::Up => world.put(witness, vec![lanes(&[("west", LaneVerdict::Up)])]),
            WitnessReport::Down | WitnessReport::Lapsed => {
                world.put(witness, vec![lanes(&[("west", LaneVerdict::Down)])])
            }
            WitnessReport::Silent => {}
        }
        if *report == WitnessReport::Lapsed {
            world.lapse(witness);
        }
    }
    if lapsed {
        world.lapse("west");
    }
    world
}

fn verdict_of(world: &TestFederation) -> Liveness {
    verdict(&world.state, world.id("west"))
}

/// Every unordered combination of `n` reports, each in sorted order.
fn choices(n: usize) -> Vec<Vec<WitnessReport>> {
    let mut all = vec![vec![]];
    for _ in 0..n {
        let longer = all.iter().flat_map(|reports: &Vec<WitnessReport>| {
            let from = reports.last().map_or(0, |last| REPORTS.iter().position(|w| w == last).unwrap());
            REPORTS[from..].iter().map(|report| [&reports[..], &[*report]].concat()).collect::<Vec<_>>()
        });
        all = longer.collect();
    }
    all
}

/// One line per combination of the importers' health check reports: the reports, the up and down counts, and whether a
/// cluster with an expired lease is then suspect or withdrawn.
fn table() -> String {
    let mut text = String::new();
    for reports in (0..=3).flat_map(choices) {
        let found = verdict_of(&world_with_reports(&reports, true));
        let labels =
            reports.iter().map(|report| format!("{report:?}").to_lowercase()).collect::<Vec<_>>().join(" ");
        let line = format!("{labels:24} {} up {} down  {:?}", found.up, found.down, found.standing);
        text.push_str(&line);
        text.push('\n');
    }
    text
}

/// The full truth table for withdrawing a cluster, by its importers' health check reports. `silent` has not reported;
/// `lapsed` reports down with its own lease expired. One false report against two others neither withdraws nor keeps a
/// cluster.
#[test]
fn standing_truth_table() {
    assert_eq!(table(), include_str!("verdict.txt"));
}

#[test]
fn neither_order_nor_names_matter_and_a_live_lease_decides_alone() {
    for n in 0..=3u32 {
        for scene_number in 0..4usize.pow(n) {
            let reports: Vec<WitnessReport> =
                (0..n).map(|i| REPORTS[scene_number / 4usize.pow(i) % 4]).collect();
            let found = verdict_of(&world_with_reports(&reports, true));
            let count = |word| reports.iter().filter(|w| **w == word).count();
            assert_eq!(
                (found.up as usize, found.down as usize),
                (count(WitnessReport::Up), count(WitnessReport::Down)),
                "{reports:?}"
            );
            assert_eq!(
                found.standing == Standing::Withdrawn,
                count(WitnessReport::Down) > count(WitnessReport::Up),
                "{reports:?}"
            );
            assert_eq!(
                verdict_of(&world_with_reports(&reports, false)).standing,
                Standing::Live,
                "{reports:?}"
            );
        }
    }
}

#[test]
fn the_evidence_is_shown_whole() {
    let world = world_with_reports(&[WitnessReport::Up, WitnessReport::Silent, WitnessReport::Lapsed], true);
    let found = verdict_of(&world);
    let since = world.state.cluster_named(&name("w1")).unwrap().lanes[&world.id("west")].since;
    let lease = world.state.cluster_named(&name("west")).unwrap().lease;
    assert!(matches!(lease, Lease::Lapsed { .. }));
    let witness = |cluster: &str, report| Witness { cluster: name(cluster), report };
    assert_eq!(
        found,
        Liveness {
            standing: Standing::Suspect,
            lease,
            witnesses: vec![
                witness("w1", Ok((LaneVerdict::Up, since))),
                witness("w2", Err(WitnessExclusion::NoReport)),
                witness("w3", Err(WitnessExclusion::NoLease)),
            ],
            up: 1,
            down: 0,
        }
    );
}

#[test]
fn only_importers_are_witnesses() {
    let mut world = world_with_reports(&[WitnessReport::Down], true);
    assert_eq!(verdict_of(&world).standing, Standing::Withdrawn);
    world.put("w1", vec![interest(&["elsewhere"])]);
    let found = verdict_of(&world);
    assert_eq!((found.standing, found.witnesses), (Standing::Suspect, vec![]));
}

#[test]
fn cluster_returns_on_renewed_lease_or_changed_reports() {
    let mut world = world_with_reports(&[WitnessReport::Down, WitnessReport::Silent], true);
    assert_eq!(verdict_of(&world).standing, Standing::Withdrawn);
    world.put("w2", vec![lanes(&[("west", LaneVerdict::Up)])]);
    assert_eq!(verdict_of(&world).standing, Standing::Suspect);
    world.put("w2", vec![lanes(&[("west", LaneVerdict::Down)])]);
    assert_eq!(verdict_of(&world).standing, Standing::Withdrawn);
    world.revive("west");
    assert_eq!(verdict_of(&world).standing, Standing::Live);
}

#[test]
fn new_agent_instance_has_no_witness_report() {
    let mut world = world_with_reports(&[WitnessReport::Down], true);
    world.open("w1", crate::testing::instance(1)).unwrap();
    assert_eq!(verdict_of(&world).standing, Standing::Withdrawn, "a new connection is no news");
    world.lapse("w1");
    world.open("w1", crate::testing::instance(201)).unwrap();
    assert_eq!(verdict_of(&world).standing, Standing::Suspect);
}

#[test]
fn cluster_without_session_is_neither_live_nor_withdrawn() {
    let mut world = TestFederation::new();
    world.join("west");
    assert_eq!(verdict_of(&world).standing, Standing::Suspect);
    assert_eq!(verdict(&world.state, ClusterId(99)).lease, Lease::Never);
}

/// After an importer's last gateway dies, its last health check report (up) must not prevent the exporting cluster's
/// withdrawal forever.
#[test]
fn retracted_report_does_not_prevent_withdrawal() {
    let mut world = world_with_reports(&[WitnessReport::Down, WitnessReport::Up], true);
    assert_eq!(verdict_of(&world).standing, Standing::Suspect, "a tie");
    let targets = [name("west"), name("gone")].into();
    world.put("w2", vec![crate::command::CatalogChange::RemoveLanes { targets }]);
    let found = verdict_of(&world);
    assert_eq!((found.standing, found.up, found.down), (Standing::Withdrawn, 0, 1));
    assert_eq!(found.witnesses[1].report, Err(WitnessExclusion::NoReport));
}
