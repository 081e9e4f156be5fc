//! The trace of a simulation run: a hash of all events, and the last events as text.

use super::random::SimRng;
use std::collections::VecDeque;
use std::fmt;

/// The number of trace lines that are kept.
const TAIL_LINES: usize = 80;

/// The event trace of one simulation run.
#[derive(Debug)]
pub(super) struct SimTrace {
    hash: u64,
    tail: VecDeque<String>,
}

/// A hash of bytes that is the same on every machine and in every build (FNV-1a).
pub(super) fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |h, byte| (h ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Mixes a value so that every output bit depends on every input bit.
pub(super) fn mix(value: u64) -> u64 {
    SimRng::new(value).next()
}

impl SimTrace {
    pub(super) fn new() -> Self {
        SimTrace { hash: 0, tail: VecDeque::new() }
    }

    /// Adds numbers to the hash of the simulation's event trace.
    pub(super) fn record(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.hash = mix(self.hash ^ number);
        }
    }

    /// Adds a line of text. `now` is in microseconds.
    pub(super) fn log(&mut self, now: u64, what: fmt::Arguments<'_>) {
        let line = format!("{:>6}.{:03} ms  {what}", now / 1000, now % 1000);
        self.record(&[digest(line.as_bytes())]);
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
        }
        self.tail.push_back(line);
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    pub(super) fn into_tail(self) -> Vec<String> {
        self.tail.into()
    }
}
