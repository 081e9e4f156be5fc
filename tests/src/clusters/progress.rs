//! Progress output of a long command: on stderr, each line with the elapsed seconds.

use std::time::Instant;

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
        eprintln!("[{:6.1} s] {what}", self.begun.elapsed().as_secs_f64());
    }
}
