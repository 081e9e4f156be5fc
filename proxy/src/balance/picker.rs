//! Load balancing: a pure function of the candidates' state and one random number, or the client's address with ClientIP
//! affinity.

use crate::balance::Standing;
use sealane_core::model::service::Turn;

/// The load balancer's input for one candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    /// The priority; lower values are used first.
    pub(crate) turn: Turn,
    /// The weight within its priority; 0 gets no traffic.
    pub(crate) weight: u32,
    /// The ejection state.
    pub(crate) standing: Standing,
    /// Whether this connection has already tried the candidate.
    pub(crate) tried: bool,
    /// Its hash for session affinity: see [`stable_hash`].
    pub(crate) mark: u64,
}

/// The input that selects one candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lot {
    /// A random number, for a weighted random choice.
    Roll(u64),
    /// A client's hash. It selects the same endpoint each time, in every proxy.
    Client(u64),
}

/// A well-distributed hash that is the same in every process and version (FNV-1a, then mixed).
pub(crate) fn mark(bytes: &[u8]) -> u64 {
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    stir(hash)
}

/// The last step of SplitMix64: each bit of the result depends on every bit.
pub(crate) fn stir(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Picks the candidate for the next attempt: by weight, from the first priority that has one that is not ejected. If all are
/// ejected, picks the best of those.
pub(crate) fn pick(candidates: &[Seen], lot: Lot) -> Option<usize> {
    let open = |c: &Seen| !c.tried && c.weight > 0;
    weighted(candidates, lot, |c| open(c) && c.standing != Standing::Ejected)
        .or_else(|| weighted(candidates, lot, open))
}

fn weighted(candidates: &[Seen], lot: Lot, eligible: impl Fn(&Seen) -> bool) -> Option<usize> {
    let turn = candidates.iter().filter(|c| eligible(c)).map(|c| c.turn).min()?;
    let of_turn = || candidates.iter().enumerate().filter(|(_, c)| eligible(c) && c.turn == turn);
    let roll = match lot {
        Lot::Roll(roll) => roll,
        Lot::Client(client) => {
            // All routes to one endpoint have the same hash. Spread clients over them.
            let way = |at: usize| stir(client ^ at as u64);
            let nearest = of_turn().min_by(|(at, a), (bt, b)| {
                distance(client, a).total_cmp(&distance(client, b)).then_with(|| way(*at).cmp(&way(*bt)))
            });
            return nearest.map(|(at, _)| at);
        }
    };
    let total: u64 = of_turn().map(|(_, c)| u64::from(c.weight)).sum();
    let mut left = roll % total;
    of_turn().find_map(|(at, c)| {
        let weight = u64::from(c.weight);
        if left < weight {
            return Some(at);
        }
        left -= weight;
        None
    })
}

/// The distance in weighted rendezvous hashing. A client goes to the nearest candidate, so adding or removing one moves only
/// its own clients. The distance is exponentially distributed with the weight as its rate, so each candidate is nearest in
/// proportion to its weight.
fn distance(client: u64, candidate: &Seen) -> f64 {
    // The upper 53 bits, which a float holds exactly, as a number above 0 and up to 1.
    let uniform = ((stir(client ^ candidate.mark) >> 11) + 1) as f64 / (1u64 << 53) as f64;
    -uniform.ln() / f64::from(candidate.weight)
}

/// The load balancer's input for one backend of the proxy's own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    /// The ejection state.
    pub(crate) standing: Standing,
    /// The number of open connections from this proxy.
    pub(crate) load: u32,
    /// Whether this connection has already tried the backend.
    pub(crate) tried: bool,
}

/// Picks the backend for the next attempt by power of two choices (P2C): the less loaded of two random ones. Ejected
/// backends count only if all are ejected.
pub(crate) fn pick_place(places: &[Place], roll: u64) -> Option<usize> {
    let candidates = |ejected: bool| -> Vec<usize> {
        let open = |p: &Place| !p.tried && (ejected || p.standing != Standing::Ejected);
        places.iter().enumerate().filter(|(_, p)| open(p)).map(|(at, _)| at).collect()
    };
    let mut open = candidates(false);
    if open.is_empty() {
        open = candidates(true);
    }
    let n = open.len() as u64;
    let (first, second) = match n {
        0 => return None,
        1 => return open.first().copied(),
        _ => {
            let first = roll % n;
            // The second choice always differs from the first.
            (first, (first + 1 + (roll >> 32) % (n - 1)) % n)
        }
    };
    let at = |i: u64| usize::try_from(i).ok().and_then(|i| open.get(i).copied());
    let (first, second) = (at(first)?, at(second)?);
    Some(if places[second].load < places[first].load { second } else { first })
}

#[cfg(test)]
mod tests {
    use super::*;
    use Standing::{Ejected, HalfOpen, Healthy};
    use Turn::{First, Last, Next};
    use proptest::prelude::*;

    fn seen(turn: Turn, weight: u32, standing: Standing, tried: bool) -> Seen {
        Seen { turn, weight, standing, tried, mark: 0 }
    }

    /// Candidates with these weights and distinct hashes.
    fn places(weights: &[u32]) -> Vec<Seen> {
        let place = |(at, weight): (usize, &u32)| Seen {
            mark: mark(format!("west gateway 192.0.2.{at}:15443").as_bytes()),
            ..seen(Next, *weight, Healthy, false)
        };
        weights.iter().enumerate().map(place).collect()
    }

    fn client(number: u32) -> Lot {
        Lot::Client(mark(&number.to_be_bytes()))
    }

    #[test]
    fn clients_that_keep_their_place_are_spread_by_weight() {
        let places = places(&[1, 1, 2]);
        let mut chosen = [0u32; 3];
        for number in 0..8_000 {
            chosen[pick(&places, client(number)).unwrap()] += 1;
        }
        for (chosen, expected) in chosen.into_iter().zip([2_000u32, 2_000, 4_000]) {
            assert!(chosen.abs_diff(expected) < 400, "{chosen} of {expected}");
        }
    }

    #[test]
    fn a_client_keeps_its_endpoint_by_whichever_gateway() {
        let end = |name: &str, tried| Seen { mark: mark(name.as_bytes()), ..seen(Next, 1, Healthy, tried) };
        let mut by = [0u32; 4];
        for number in 0..1_000 {
            let ways = [end("a", false), end("b", false), end("a", false), end("b", false)];
            let first = pick(&ways, client(number)).unwrap();
            by[first] += 1;
            let mut left = ways;
            left[first].tried = true;
            assert_eq!(
                pick(&left, client(number)),
                Some((first + 2) % 4),
                "the other way to the same endpoint"
            );
        }
        assert!(by.iter().all(|count| *count > 150), "{by:?}");
    }

    proptest! {
        #[test]
        fn a_place_that_fails_moves_its_own_clients_alone(
            weights in proptest::collection::vec(1u32..100, 2..9),
            lost in 0usize..9,
            from in any::<u32>(),
        ) {
            let before = places(&weights);
            let lost = lost % before.len();
            let mut after = before.clone();
            after[lost].standing = Ejected;
            let mut gone = before.clone();
            gone.remove(lost);
            for number in (0..50).map(|n| from.wrapping_add(n)) {
                let (was, is) = (pick(&before, client(number)).unwrap(), pick(&after, client(number)).unwrap());
                prop_assert_eq!(pick(&before, client(number)), Some(was), "it is the same each time");
                prop_assert!(is != lost);
                prop_assert!(was == lost || is == was);
                let left = pick(&gone, client(number)).unwrap();
                prop_assert_eq!(gone[left], before[is], "one that is gone is as one that fails");
            }
        }
    }

    #[test]
    fn the_first_turn_with_a_working_candidate_is_taken() {
        let local = seen(First, 1, Healthy, false);
        let remote = seen(Next, 3, Healthy, false);
        let avoided = seen(Last, 1, Healthy, false);
        let ejected = |c: Seen| Seen { standing: Ejected, ..c };
        let tried = |c: Seen| Seen { tried: true, ..c };
        for (name, candidates, expected) in [
            ("local first", vec![remote, local], Some(1)),
            ("remote when local is ejected", vec![ejected(local), remote], Some(1)),
            ("remote when local was tried", vec![tried(local), remote], Some(1)),
            ("half-open counts as working", vec![Seen { standing: HalfOpen, ..local }, remote], Some(0)),
            ("avoided rather than ejected", vec![ejected(remote), avoided], Some(1)),
            ("ejected rather than nothing", vec![tried(avoided), ejected(remote)], Some(1)),
            ("the best of the ejected", vec![ejected(remote), ejected(local)], Some(1)),
            ("no weight takes nothing", vec![Seen { weight: 0, ..local }], None),
            ("all tried", vec![tried(local), tried(remote)], None),
            ("none", vec![], None),
        ] {
            assert_eq!(pick(&candidates, Lot::Roll(0)), expected, "{name}");
        }
    }

    #[test]
    fn shares_follow_weights() {
        let candidates = [seen(Next, 3, Healthy, false), seen(Next, 1, Healthy, false)];
        let chosen: Vec<_> = (0..8).map(|roll| pick(&candidates, Lot::Roll(roll))).collect();
        assert_eq!(chosen, [0, 0, 0, 1, 0, 0, 0, 1].map(Some));
    }

    #[test]
    fn the_less_loaded_of_two_is_taken() {
        let place = |load, standing, tried| Place { standing, load, tried };
        let places = [place(5, Healthy, false), place(1, Healthy, false)];
        assert!((0..20).all(|roll| pick_place(&places, roll) == Some(1)));
        let places = [place(0, Ejected, false), place(9, Healthy, false), place(0, Healthy, true)];
        assert_eq!(pick_place(&places, 7), Some(1));
        let places = [place(0, Ejected, false), place(0, Healthy, true)];
        assert_eq!(pick_place(&places, 7), Some(0), "ejected rather than none");
        assert_eq!(pick_place(&[], 7), None);
        let three = [place(0, Healthy, false); 3];
        let mut taken: Vec<_> = (0..9u64).filter_map(|r| pick_place(&three, r)).collect();
        taken.sort_unstable();
        taken.dedup();
        assert_eq!(taken, [0, 1, 2], "each of three is taken at times");
    }
}
