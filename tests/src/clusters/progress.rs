//! Progress output of long commands and scenarios, on stderr.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Instant;

/// A failed scenario shows this many of its last notes.
const MAX_NOTES: usize = 100;

thread_local! {
    static NOTES: RefCell<VecDeque<String>> = const { RefCell::new(VecDeque::new()) };
}

/// Prints a line, and keeps it for the failure report of this thread's scenario. Libtest attributes what scenarios print to the
/// test that started their clusters.
pub fn note(line: String) {
    eprintln!("{line}");
    NOTES.with_borrow_mut(|notes| {
        if notes.len() == MAX_NOTES {
            notes.pop_front();
        }
        notes.push_back(line);
    });
}

pub(super) fn take_notes() -> String {
    Vec::from(NOTES.take()).join("\n")
}

/// The progress output of one command.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProgressLog {
    begun: Instant,
}

impl ProgressLog {
    pub(super) fn begin() -> Self {
        ProgressLog { begun: Instant::now() }
    }

    pub(super) fn log(&self, what: &str) {
        note(format!("[{:6.1} s] {what}", self.begun.elapsed().as_secs_f64()));
    }
}
