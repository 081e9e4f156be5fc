use super::*;
use std::collections::BTreeMap;

fn place(host: u8, program: Program) -> Place {
    Place { at: SocketAddr::from(([10, 0, 0, host], 3306)), program }
}

fn delicate(hosts: impl IntoIterator<Item = u8>) -> Vec<Place> {
    hosts.into_iter().map(|host| place(host, Program::Delicate)).collect()
}

/// The simulated state of a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fares {
    Well,
    /// All processes hang, but the kernels run.
    Hangs,
    /// The cluster has no power or no network path.
    Dark,
}

fn answer(question: &Question, fares: Fares) -> Answer {
    match (fares, question.address().port()) {
        (Fares::Dark, _) => Answer::Silence,
        (Fares::Well | Fares::Hangs, 0) => Answer::Refusal(50),
        (Fares::Well, _) => Answer::Speech(70),
        (Fares::Hangs, _) => Answer::Silence,
    }
}

/// A witness, its cluster's endpoints, and how often each delicate process was reached.
#[derive(Default)]
struct World {
    witness: Witness,
    offered: Vec<Place>,
    reached: BTreeMap<u8, usize>,
}

impl World {
    fn of(offered: Vec<Place>) -> Self {
        World { offered, ..World::default() }
    }

    /// Runs `count` rounds, one character each: `+` up, `-` down, `!` down with triple weight, `.` no evidence.
    fn rounds(&mut self, count: usize, lease: Lease, fares: Fares) -> String {
        (0..count).map(|_| self.round(lease, fares)).collect()
    }

    fn round(&mut self, lease: Lease, fares: Fares) -> char {
        if lease == Live {
            self.witness.begin_anew();
        }
        let questions = self.witness.ask(&self.offered, lease);
        for question in questions.iter().filter(|question| question.reaches_delicate()) {
            let [.., host] = match question.place.at.ip() {
                std::net::IpAddr::V4(ip) => ip.octets(),
                std::net::IpAddr::V6(_) => panic!(),
            };
            *self.reached.entry(host).or_default() += 1;
        }
        let answers: Vec<_> =
            questions.into_iter().map(|question| (question, answer(&question, fares))).collect();
        match self.witness.judge(lease, &answers) {
            None => '.',
            Some(Word { result: Ok(_), .. }) => '+',
            Some(Word { rounds: 1, .. }) => '-',
            Some(Word { .. }) => '!',
        }
    }
}

use Fares::{Dark, Hangs, Well};
use Lease::{Lapsed, Live};

#[test]
fn in_normal_times_no_delicate_program_is_reached() {
    let mut world = World::of(delicate(1..=20));
    assert_eq!(world.rounds(5, Live, Well), "+++++");
    // Not even when nothing responds and extra endpoints are probed.
    assert_eq!(world.rounds(5, Live, Dark), "-----");
    assert_eq!(world.rounds(5, Live, Hangs), "+++++", "kernels answer for programs that hang");
    assert_eq!(world.reached, BTreeMap::new());
}

#[test]
fn a_cluster_that_hangs_is_found_out_by_one_look_when_its_lease_lapses() {
    let mut world = World::of(delicate([1]));
    world.rounds(5, Live, Hangs);
    assert_eq!(world.rounds(3, Lapsed, Hangs), "!--");
    assert_eq!(world.reached, BTreeMap::from([(1, 1)]));
}

#[test]
fn a_cluster_without_power_is_found_out_before_and_its_programs_are_never_reached() {
    let mut world = World::of(delicate([1]));
    world.rounds(5, Live, Well);
    assert_eq!(world.rounds(3, Live, Dark), "---");
    assert_eq!(world.rounds(30, Lapsed, Dark), "-".repeat(30));
    assert_eq!(world.reached, BTreeMap::new());
}

#[test]
fn a_cluster_that_only_lost_its_servers_is_kept_and_asked_seldom() {
    let mut world = World::of(delicate([1]));
    world.rounds(5, Live, Well);
    assert_eq!(world.rounds(60, Lapsed, Well), "+".repeat(60));
    assert_eq!(world.reached, BTreeMap::from([(1, 1)]), "in the first minute");
    assert_eq!(world.rounds(100_000, Lapsed, Well), "+".repeat(100_000));
    assert_eq!(world.reached, BTreeMap::from([(1, 5)]), "in a day");
    assert_eq!(world.round(Live, Well), '+');
    world.rounds(10, Lapsed, Well);
    assert_eq!(world.reached, BTreeMap::from([(1, 6)]), "a new lapse begins anew");
}

#[test]
fn a_look_that_found_silence_is_repeated_soon() {
    let mut world = World::of(delicate([1]));
    world.rounds(5, Live, Hangs);
    assert_eq!(world.rounds(2, Lapsed, Hangs), "!-");
    assert_eq!(world.rounds(4, Lapsed, Well), "-+++", "it had but paused");
    assert_eq!(world.reached, BTreeMap::from([(1, 2)]));
    let mut world = World::of(delicate([1]));
    world.rounds(5, Live, Hangs);
    let looks = world.rounds(100_000, Lapsed, Hangs);
    assert_eq!((looks.matches('!').count(), looks.matches('+').count()), (5, 0));
    assert_eq!(world.reached, BTreeMap::from([(1, 5)]));
}

#[test]
fn where_the_way_comes_back_but_not_the_lease_the_cluster_comes_back() {
    let mut world = World::of(delicate([1]));
    world.rounds(5, Live, Well);
    world.rounds(3, Live, Dark);
    assert_eq!(world.rounds(3, Lapsed, Dark), "---");
    // The cluster is withdrawn, so no endpoint is eligible.
    world.offered.clear();
    assert_eq!(world.rounds(2, Lapsed, Dark), "--");
    assert_eq!(world.rounds(3, Lapsed, Well), ".++", "first a kernel answers, then a program is asked");
}

#[test]
fn programs_that_may_be_asked_at_any_time_spare_the_others() {
    let mut offered = vec![place(9, Program::Robust)];
    offered.extend(delicate(1..=8));
    let mut world = World::of(delicate(1..=8));
    world.rounds(2, Live, Well);
    // The robust endpoint appears after the known ones.
    world.offered = offered;
    world.rounds(2, Live, Well);
    assert_eq!(world.rounds(30, Lapsed, Well), "+".repeat(30));
    assert_eq!(world.reached, BTreeMap::new());
    // Then all processes hang.
    assert_eq!(world.rounds(3, Lapsed, Hangs), "+!-");
    assert_eq!(world.reached.values().copied().collect::<Vec<_>>(), [1; 8]);
}

#[test]
fn a_refusal_of_a_program_s_own_port_is_no_life_either() {
    let mut witness = Witness::default();
    let offered = delicate([1]);
    let refuse = |witness: &mut Witness, lease| {
        let asked = witness.ask(&offered, lease);
        let answers: Vec<_> = asked.into_iter().map(|question| (question, Answer::Refusal(50))).collect();
        witness.judge(lease, &answers).unwrap().result
    };
    assert_eq!(refuse(&mut witness, Live), Ok(50));
    let said = refuse(&mut witness, Lapsed).unwrap_err();
    assert_eq!(said, "no application responds (10.0.0.1, 10.0.0.1:3306)");
    let said = refuse(&mut witness, Lapsed).unwrap_err();
    assert_eq!(said, "no application responded to the last probe (10.0.0.1)");
}

#[test]
fn silence_counts_only_where_there_was_an_answer() {
    let mut world = World::of(delicate([1, 2]));
    assert_eq!(world.rounds(9, Live, Dark), ".........", "a policy may always have hidden them");
    assert_eq!(world.rounds(9, Lapsed, Dark), ".........");
    assert_eq!(world.rounds(1, Live, Well), "+");
    // The endpoints were replaced by hidden ones, which is no evidence.
    world.offered = delicate([3]);
    assert_eq!(world.rounds(2, Live, Dark), "..");
    world.offered = delicate([1, 3]);
    assert_eq!(world.rounds(2, Live, Dark), "--");
}

#[test]
fn three_pods_that_went_away_are_not_their_cluster() {
    let offered = delicate(1..=20);
    let mut witness = Witness::default();
    // Only the `alive` hosts respond.
    let mut round = |alive: &[u8]| {
        let asked = witness.ask(&offered, Live);
        let alive = delicate(alive.iter().copied());
        let one = |question: Question| {
            let answer = if alive.contains(&question.place) { Answer::Refusal(50) } else { Answer::Silence };
            (question, answer)
        };
        let answers: Vec<_> = asked.iter().copied().map(one).collect();
        let lives = witness.judge(Live, &answers).map(|word| word.result.is_ok());
        (asked.into_iter().map(|question| question.place).collect::<Vec<_>>(), lives)
    };
    assert_eq!(round(&[1, 2, 3]), (delicate(1..=3), Some(true)));
    assert_eq!(round(&[20]), (delicate(1..=3), Some(false)));
    // Extra endpoints rotate each round, and only one of them responds.
    assert_eq!(round(&[20]), (delicate(1..=15), Some(false)));
    assert_eq!(round(&[20]), (delicate((1..=3).chain(16..=20).chain(4..=10)), Some(true)));
    assert_eq!(round(&[20]), (delicate([20, 1, 2]), Some(true)), "what is silent is forgotten");
}

#[test]
fn the_next_run_goes_on_where_the_last_one_ended() {
    let mut world = World::of(delicate([1]));
    world.rounds(5, Live, Hangs);
    world.rounds(5, Lapsed, Hangs);
    let kept = serde_json::to_string(world.witness.memory()).unwrap();
    assert_eq!(
        kept,
        r#"{"known":[{"at":"10.0.0.1:3306","program":"delicate"}],"looks":2,"found":"silence"}"#
    );
    let memory: Memory = serde_json::from_str(&kept).unwrap();
    assert_eq!(&memory, world.witness.memory());
    // The cluster was withdrawn during the restart.
    let mut next = World { witness: Witness::new(memory), ..World::default() };
    let looks = next.rounds(100_000, Lapsed, Hangs);
    assert_eq!((looks.matches('!').count(), looks.matches('-').count()), (3, 99_997));
    assert_eq!(next.reached, BTreeMap::from([(1, 3)]));
}
