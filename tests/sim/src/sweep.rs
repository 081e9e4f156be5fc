//! Runs the simulation for many seeds on several threads, and reports the outcomes in seed order.

use super::{InjectedFault, SimOutcome, run};
use std::ops::{ControlFlow, Range};
use std::sync::mpsc::{Receiver, sync_channel};

/// Runs the simulation for each of these seeds, and passes each outcome to the callback in seed order, until the callback
/// returns `Break`.
///
/// Seeds are assigned to threads round-robin. Each thread is at most one simulation run ahead of the callback.
pub fn sweep(
    seeds: Range<u64>,
    fault: Option<InjectedFault>,
    threads: usize,
    mut report: impl FnMut(SimOutcome) -> ControlFlow<()>,
) {
    std::thread::scope(|scope| {
        let lane = |lane: usize| -> Receiver<SimOutcome> {
            let (done, outcomes) = sync_channel(1);
            let own = seeds.clone().skip(lane).step_by(threads.max(1));
            // Each worker thread sends its simulation outcomes to a channel. The send fails once the callback has returned
            // `Break`, which ends the thread.
            scope.spawn(move || own.map(|seed| run(seed, fault)).all(|outcome| done.send(outcome).is_ok()));
            outcomes
        };
        let lanes: Vec<Receiver<SimOutcome>> = (0..threads.max(1)).map(lane).collect();
        for (_, lane) in seeds.clone().zip(lanes.iter().cycle()) {
            // A worker thread ends early only if it panicked. The thread scope propagates the panic.
            let Ok(outcome) = lane.recv() else { return };
            if report(outcome).is_break() {
                return;
            }
        }
    });
}
