use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

const LIFE: u64 = 10;

fn holders(sequence: u64, missing: &[&str]) -> Holders {
    Holders { sequence, missing: missing.iter().map(ToString::to_string).collect() }
}

fn facts(holders: Option<&Holders>) -> Facts<'_> {
    Facts {
        now: Millis(100),
        sequence: 2,
        rest: None,
        end: Millis(1_000_000),
        life: Duration::from_millis(LIFE),
        wish: None,
        is_offered: false,
        holders,
    }
}

#[test]
fn a_former_root_stays_until_its_certificates_have_expired_and_all_who_live_have_the_next() {
    let (all, one, older) = (holders(2, &[]), holders(2, &["west"]), holders(1, &[]));
    let trusted =
        |until, holders| next(&Facts { rest: Some(Rest::Trusted(Millis(until))), ..facts(holders) });
    assert_eq!(trusted(101, Some(&all)), Step::Wait(Awaited::Expiry(Millis(101))));
    assert_eq!(trusted(100, Some(&one)), Step::Wait(Awaited::Clusters(vec!["west".to_owned()])));
    for nothing in [None, Some(&older)] {
        assert_eq!(trusted(100, nothing), Step::Wait(Awaited::Servers));
    }
    assert_eq!(trusted(100, Some(&all)), Step::Withdraw);
    let grace = clock::millis(RENEW_GRACE);
    let withdrawn =
        |now| next(&Facts { now: Millis(now), rest: Some(Rest::Withdrawn(Millis(5))), ..facts(None) });
    assert_eq!((withdrawn(4 + grace), withdrawn(5 + grace)), (Step::Rest, Step::Forget));
}

#[test]
fn a_wish_waits_for_nobody_where_a_root_was_stolen_or_ends() {
    let (all, one) = (holders(2, &[]), holders(2, &["west"]));
    let wishes = |wish, holders| Facts { wish: Some(wish), ..facts(holders) };
    assert_eq!(next(&wishes(Wish::Another, Some(&all))), Step::Replace);
    assert!(matches!(next(&wishes(Wish::Another, Some(&one))), Step::Wait(Awaited::Clusters(_))));
    assert_eq!(next(&Facts { end: Millis(110), ..wishes(Wish::Another, None) }), Step::Replace);
    let under_way = Some(Rest::Trusted(Millis(200)));
    assert_eq!(next(&Facts { rest: under_way, ..wishes(Wish::Another, Some(&all)) }), Step::GoOn);
    assert_eq!(next(&Facts { rest: under_way, ..wishes(Wish::Now, None) }), Step::Drop);
}

#[test]
fn a_root_that_is_given_waits_for_the_exchange_before_it_unless_the_present_one_ends() {
    let all = holders(2, &[]);
    let offered = Facts { is_offered: true, ..facts(Some(&all)) };
    assert_eq!(next(&offered), Step::Replace);
    assert_eq!(next(&Facts { holders: None, ..offered }), Step::Wait(Awaited::Servers));
    let trusted = Facts { rest: Some(Rest::Trusted(Millis(200))), ..offered };
    assert_eq!(next(&trusted), Step::Wait(Awaited::Expiry(Millis(200))));
    assert_eq!(next(&Facts { end: Millis(105), ..trusted }), Step::Replace);
}

/// Events of the model, applied in any order.
#[derive(Debug, Clone)]
enum Event {
    /// The simulated clock advances.
    Pass(u64),
    /// An operator requests a rotation.
    Wish,
    /// The external CA is replaced.
    Offer,
    /// A proxy gets a certificate.
    Issue,
    /// An importer receives the published roots, if it is connected.
    Hear(usize),
    /// An importer loses its connection and its lease.
    Leave(usize),
    /// An importer reconnects with its old roots.
    Return(usize),
}

struct Importer {
    live: bool,
    /// Whether it has received the published roots since it last reconnected.
    heard: bool,
    roots: BTreeSet<u64>,
    sequence: u64,
}

/// A model in which roots are numbers and each cross-signs the next.
struct World {
    now: u64,
    root: u64,
    rest: Option<Rest>,
    sequence: u64,
    wish: bool,
    is_offered: bool,
    /// For each certificate: its root, the cross-signing root, and its expiry.
    certificates: Vec<(u64, Option<u64>, u64)>,
    importers: Vec<Importer>,
}

impl World {
    fn new() -> Self {
        let importer = || Importer { live: true, heard: true, roots: [0].into(), sequence: 0 };
        World {
            now: 0,
            root: 0,
            rest: None,
            sequence: 0,
            wish: false,
            is_offered: false,
            certificates: vec![(0, None, LIFE)],
            importers: (0..3).map(|_| importer()).collect(),
        }
    }

    fn published(&self) -> BTreeSet<u64> {
        let former = matches!(self.rest, Some(Rest::Trusted(_))).then(|| self.root - 1);
        former.into_iter().chain([self.root]).collect()
    }

    fn happen(&mut self, event: &Event) {
        let (published, sequence) = (self.published(), self.sequence);
        match event {
            Event::Pass(time) => self.now += time,
            Event::Wish => self.wish = true,
            Event::Offer => self.is_offered = true,
            Event::Issue => {
                let word = self.rest.map(|_| self.root - 1);
                self.certificates.push((self.root, word, self.now + LIFE));
            }
            Event::Hear(at) => {
                let importer = &mut self.importers[*at];
                if importer.live {
                    (importer.roots, importer.sequence, importer.heard) = (published, sequence, true);
                }
            }
            Event::Leave(at) => (self.importers[*at].live, self.importers[*at].heard) = (false, false),
            Event::Return(at) => self.importers[*at].live = true,
        }
        self.step();
    }

    /// One reconcile of the agent.
    fn step(&mut self) {
        let missing = self.importers.iter().filter(|i| i.live && i.sequence < self.sequence);
        let missing = missing.map(|_| "one of them".to_owned()).collect();
        let holders = Holders { sequence: self.sequence, missing };
        let facts = Facts {
            now: Millis(self.now),
            sequence: self.sequence,
            rest: self.rest,
            end: Millis(u64::MAX),
            life: Duration::from_millis(LIFE),
            wish: self.wish.then_some(Wish::Another),
            is_offered: self.is_offered,
            holders: Some(&holders),
        };
        match next(&facts) {
            Step::Replace => {
                (self.root, self.sequence) = (self.root + 1, self.sequence + 1);
                (self.wish, self.is_offered) = (false, false);
                self.rest = Some(Rest::Trusted(Millis(self.now + LIFE)));
            }
            Step::GoOn => self.wish = false,
            Step::Withdraw => {
                self.sequence += 1;
                self.rest = Some(Rest::Withdrawn(Millis(self.now)));
            }
            Step::Forget => self.rest = None,
            Step::Drop => panic!("nobody wished that"),
            Step::Rest | Step::Wait(_) => {}
        }
    }

    /// Checks that each importer that is connected or knows the previous root can verify every valid certificate.
    fn check(&self) {
        for Importer { live, heard, roots, .. } in &self.importers {
            let knows_enough = roots.last().is_some_and(|newest| newest + 1 >= self.root);
            assert!(knows_enough || !(*live && *heard), "one that is connected has only {roots:?}");
            for (signer, word, end) in self.certificates.iter().filter(|(.., end)| self.now < *end) {
                let verifies = roots.contains(signer) || word.is_some_and(|word| roots.contains(&word));
                assert!(verifies || !knows_enough, "signed by {signer}, ends at {end}: {roots:?}");
            }
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        (1u64..2 * LIFE).prop_map(Event::Pass),
        Just(Event::Wish),
        Just(Event::Offer),
        Just(Event::Issue),
        (0usize..3).prop_map(Event::Hear),
        (0usize..3).prop_map(Event::Leave),
        (0usize..3).prop_map(Event::Return),
    ]
}

proptest! {
    #[test]
    fn no_valid_certificate_is_refused_whenever_roots_change(events in prop::collection::vec(event(), 0..60)) {
        let mut world = World::new();
        for event in &events {
            world.happen(event);
            world.check();
        }
    }
}
