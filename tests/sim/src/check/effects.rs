//! Idempotency: a command takes effect once, however often or late it is delivered.

use super::{Observation, Property};
use crate::machine::ClientOp;
use std::collections::BTreeMap;

/// Checks that no command takes effect twice.
#[derive(Debug, Default)]
pub(super) struct OneEffect {
    effects: BTreeMap<ClientOp, u64>,
}

impl Property for OneEffect {
    fn name(&self) -> &'static str {
        "one-effect"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied { noted, .. } = seen else { return Ok(()) };
        if noted.op == ClientOp::Other || !noted.effect {
            return Ok(());
        }
        let first = *self.effects.entry(noted.op).or_insert(noted.index);
        if first == noted.index {
            return Ok(());
        }
        Err(format!("{:?} had an effect at entry {first} and again at entry {}", noted.op, noted.index))
    }
}
