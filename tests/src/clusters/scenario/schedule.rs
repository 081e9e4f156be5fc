//! Decides which scenarios run, and when each may start.

use std::collections::BTreeSet;

/// A scenario's place in the order. It may name only scenarios that are declared before it.
#[derive(Debug, Clone, Copy)]
pub struct ScenarioOrder {
    /// The name of its test function.
    pub name: &'static str,
    /// The scenarios that must have passed before it. Selecting it also runs them.
    pub needs: &'static [&'static str],
    /// The scenarios of its stage that must have ended before it, if they run at all.
    pub after: &'static [&'static str],
}

/// The selected scenarios, and all that they need.
pub(super) fn with_prerequisites(
    all: &[ScenarioOrder],
    mut selected: BTreeSet<&'static str>,
) -> BTreeSet<&'static str> {
    for (at, scenario) in all.iter().enumerate().rev() {
        for name in scenario.needs.iter().chain(scenario.after) {
            assert!(
                all[..at].iter().any(|earlier| earlier.name == *name),
                "declare {name} before {}",
                scenario.name
            );
        }
        if selected.contains(scenario.name) {
            selected.extend(scenario.needs);
        }
    }
    selected
}

/// The index of the first pending scenario of a stage that may start now.
pub(super) fn next(pending: &[ScenarioOrder], running: &BTreeSet<&str>, max_running: usize) -> Option<usize> {
    let has_ended = |name: &&str| !running.contains(name) && pending.iter().all(|other| other.name != *name);
    let ready =
        pending.iter().position(|scenario| scenario.needs.iter().chain(scenario.after).all(has_ended));
    ready.filter(|_| running.len() < max_running)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [ScenarioOrder; 4] = [
        ScenarioOrder { name: "deploy", needs: &[], after: &[] },
        ScenarioOrder { name: "call", needs: &["deploy"], after: &[] },
        ScenarioOrder { name: "probe", needs: &[], after: &[] },
        ScenarioOrder { name: "crash", needs: &["call"], after: &["probe"] },
    ];

    #[test]
    fn a_selection_includes_what_it_needs_but_not_what_it_follows() {
        assert_eq!(with_prerequisites(&ALL, ["crash"].into()), ["deploy", "call", "crash"].into());
    }

    #[test]
    #[should_panic(expected = "declare deploy before call")]
    fn an_unknown_prerequisite_is_refused() {
        with_prerequisites(&ALL[1..], BTreeSet::new());
    }

    #[test]
    fn independent_scenarios_overlap_up_to_the_limit() {
        assert_eq!(next(&ALL[1..], &["deploy"].into(), 4), Some(1));
        assert_eq!(next(&ALL[3..], &["probe"].into(), 4), None);
        assert_eq!(next(&ALL[3..], &BTreeSet::new(), 4), Some(0));
        assert_eq!(next(&ALL, &["a", "b", "c", "d"].into(), 4), None);
    }
}
