//! Numbered slots: load balancing by a caller over pods that it does not know, through a gateway that does not decrypt.
//!
//! A caller knows how many endpoints there are, and asks in the SNI for slot i of n. The gateway assigns slots to its ready
//! endpoints: each endpoint has one before any has two, and adding or removing an endpoint moves few slots besides its own.
//! The caller's n is only informative; a slot keeps its endpoint when n changes.

use super::DEFAULT_SLOTS;
use sealane_balance::hash::mix;
use sealane_core::net::sni::EndpointSlot;

/// The maximum number of gateway slots (endpoint selectors) that have a session at once. These sessions and their
/// replacements together fill a caller's pool.
const MAX_ACTIVE_SLOTS: usize = 32;

/// A caller's connections and session for one gateway slot: a number in the SNI that selects an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SlotState {
    /// The number of the caller's connections through this gateway slot (endpoint selector), including those in expired
    /// sessions or outside sessions.
    pub(crate) connections: u32,
    /// Whether a session is being opened for this gateway slot (endpoint selector).
    pub(crate) is_opening: bool,
    /// The best pooled session of this gateway slot (endpoint selector) that accepts new streams.
    pub(crate) session: Option<SlotSession>,
}

/// A pooled session of a gateway slot (endpoint selector). Sessions sort by preference: not expiring first, then by latency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SlotSession {
    /// Whether the session is about to expire and needs a replacement.
    pub(crate) is_expiring: bool,
    /// The session's response time for a new stream, in microseconds.
    pub(crate) latency_us: u32,
    /// The session's index in the pool.
    pub(crate) index: usize,
}

/// The gateway slot (endpoint selector) chosen for a new connection, and whether to reuse, open or await a session for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotDecision {
    /// Reuse the pooled session of the chosen gateway slot (endpoint selector).
    Reuse(usize, SlotSession),
    /// Open a new session for the chosen gateway slot (endpoint selector).
    Open(usize),
    /// Wait briefly for the session that is being opened, and open another one if it takes longer.
    Wait(usize),
}

/// The index of the endpoint to which the gateway maps a slot number from the SNI, given the endpoints' hashes in any order.
///
/// Rendezvous hashing without replacement: in slot order, each slot takes the endpoint with its highest score among those
/// not yet taken. When all endpoints are taken, a new round begins.
pub(crate) fn slot_owner(slot: EndpointSlot, hashes: &[u64]) -> Option<usize> {
    let number = usize::from(slot.number());
    let first = number - number.checked_rem(hashes.len())?;
    let mut left: Vec<usize> = (0..hashes.len()).collect();
    let mut owner = None;
    for chooser in first..=number {
        let score = |at: &usize| mix(hashes[*at] ^ mix(chooser as u64 + 1));
        let (position, at) = left.iter().copied().enumerate().max_by_key(|(_, at)| score(at))?;
        left.swap_remove(position);
        owner = Some(at);
    }
    owner
}

/// Chooses the gateway slot (endpoint selector) with the fewest connections. Among equals it prefers one with a session, so
/// sequential calls need only [`DEFAULT_SLOTS`] sessions.
pub(crate) fn choose(slots: &[SlotState], roll: usize) -> Option<SlotDecision> {
    let start = roll.checked_rem(slots.len())?;
    let all = || (start..slots.len()).chain(0..start).map(|at| (at, &slots[at]));
    let active = slots.iter().filter(|slot| slot.session.is_some() || slot.is_opening).count();
    let vacant = all()
        .filter(|(_, slot)| slot.session.is_none() && (slot.is_opening || active < MAX_ACTIVE_SLOTS))
        .min_by_key(|(_, slot)| (slot.connections, slot.is_opening));
    let pooled = all().filter_map(|(at, slot)| Some((at, slot, slot.session?)));
    let open = |(at, slot): (usize, &SlotState)| match slot.is_opening {
        true => SlotDecision::Wait(at),
        false => SlotDecision::Open(at),
    };
    let Some((at, best, session)) = pooled.min_by_key(|(_, slot, session)| (slot.connections, *session))
    else {
        return vacant.map(open);
    };
    let fresh = slots.iter().filter(|slot| slot.session.is_some_and(|session| !session.is_expiring)).count();
    let needs_session = fresh < DEFAULT_SLOTS && !slots.iter().any(|slot| slot.is_opening);
    Some(match vacant {
        // Balance the load over the gateway's endpoints, but do not wait for a new session just to correct an imbalance of
        // one connection.
        Some(vacant) if vacant.1.connections + u32::from(vacant.1.is_opening) < best.connections => {
            open(vacant)
        }
        Some(vacant) if needs_session && vacant.1.connections <= best.connections => open(vacant),
        _ if session.is_expiring && !best.is_opening && (needs_session || best.connections > 0) => {
            SlotDecision::Open(at)
        }
        _ => SlotDecision::Reuse(at, session),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sealane_balance::hash::stable_hash;

    fn slot(number: u16) -> EndpointSlot {
        EndpointSlot::new(number, EndpointSlot::MAX_SLOTS).unwrap()
    }

    fn marks(endpoints: u16, seed: u32) -> Vec<u64> {
        (0..endpoints).map(|at| stable_hash(format!("{seed} e-{at}").as_bytes())).collect()
    }

    #[test]
    fn slot_has_no_owner_without_endpoints() {
        assert_eq!(slot_owner(slot(0), &[]), None);
        assert_eq!(choose(&[], 7), None);
    }

    fn session(is_expiring: bool, latency_us: u32) -> Option<SlotSession> {
        Some(SlotSession { is_expiring, latency_us, index: 0 })
    }

    #[test]
    fn a_connection_takes_the_least_loaded_slot_and_opens_what_is_missing() {
        use SlotDecision::{Open, Reuse, Wait};
        let vacant = |connections| SlotState { connections, ..SlotState::default() };
        let pooled =
            |connections, latency| SlotState { session: session(false, latency), ..vacant(connections) };
        let expiring = |connections| SlotState { session: session(true, 1), ..vacant(connections) };
        let opening = |slot| SlotState { is_opening: true, ..slot };
        let reuse = |at, slot: SlotState| Reuse(at, slot.session.unwrap());
        let (idle, slow) = (pooled(0, 1), pooled(0, 9));
        for (name, slots, expected) in [
            ("too few sessions", vec![idle, vacant(0)], Open(1)),
            ("enough for short calls; the fastest", vec![slow, idle, slow, vacant(0)], reuse(1, idle)),
            ("load before latency", vec![pooled(1, 1), slow], reuse(1, slow)),
            ("all busy", vec![pooled(1, 1), pooled(1, 1), pooled(1, 1), vacant(0)], Open(3)),
            ("connections of expired sessions count", vec![vacant(5), vacant(4)], Open(1)),
            ("a small imbalance", vec![pooled(2, 1), opening(vacant(1))], reuse(0, pooled(2, 1))),
            ("a burst", vec![pooled(3, 1), opening(vacant(1))], Wait(1)),
            ("a successor", vec![pooled(3, 1), expiring(2)], Open(1)),
            ("one successor only", vec![pooled(3, 1), opening(expiring(2))], reuse(1, expiring(2))),
        ] {
            assert_eq!(choose(&slots, 0), Some(expected), "{name}");
        }
    }

    #[test]
    fn an_endpoint_that_goes_moves_few_slots_of_others() {
        let all = marks(20, 0);
        let mut moved = 0;
        for lost in 0..all.len() {
            let mut left = all.clone();
            let lost = left.remove(lost);
            for slot in (0..19).map(slot) {
                let (was, is) =
                    (all[slot_owner(slot, &all).unwrap()], left[slot_owner(slot, &left).unwrap()]);
                moved += u32::from(was != lost && was != is);
            }
        }
        assert!(moved < 20 * 5, "{moved} in twenty times");
    }

    proptest! {
        #[test]
        fn each_endpoint_has_a_slot_before_any_has_two(endpoints in 1u16..30, rounds in 1u16..4, seed: u32) {
            let marks = marks(endpoints, seed);
            let mut slots = vec![0u16; marks.len()];
            for number in 0..endpoints * rounds {
                slots[slot_owner(slot(number), &marks).unwrap()] += 1;
            }
            prop_assert!(slots.iter().all(|count| *count == rounds), "{slots:?}");
        }

        #[test]
        fn slot_assignment_is_independent_of_endpoint_order(
            endpoints in 1u16..30, number in 0u16..60, turn in 0usize..30, seed: u32
        ) {
            let marks = marks(endpoints, seed);
            let mut other = marks.clone();
            other.rotate_left(turn % marks.len());
            let (one, another) = (slot_owner(slot(number), &marks), slot_owner(slot(number), &other));
            prop_assert_eq!(one.map(|at| marks[at]), another.map(|at| other[at]));
        }

        #[test]
        fn long_lived_connections_spread_evenly(
            endpoints in 2..=MAX_ACTIVE_SLOTS,
            steps in proptest::collection::vec((any::<usize>(), 0u32..9_999, 0u8..20), 1..200),
        ) {
            let mut slots = vec![SlotState::default(); endpoints];
            for (roll, latency_us, expiry) in steps {
                if expiry == 0 {
                    slots.iter_mut().for_each(|slot| slot.session = None);
                }
                let (SlotDecision::Reuse(at, _) | SlotDecision::Open(at) | SlotDecision::Wait(at)) =
                    choose(&slots, roll).unwrap();
                slots[at].connections += 1;
                slots[at].session = session(false, latency_us);
            }
            let counts = || slots.iter().map(|slot| slot.connections);
            prop_assert!(counts().max().unwrap() - counts().min().unwrap() <= 1, "{slots:?}");
        }
    }
}
