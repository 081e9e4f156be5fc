//! A ring buffer of this process's recent log lines, for users who cannot read its stderr, e.g. in a cluster that accepts no
//! inbound connections.
//!
//! Invariant: the buffer holds only lines that were logged. Lines dropped by the log filter cannot be retrieved.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

/// The maximum number of buffered log lines.
pub const KEPT: usize = 2_000;
/// The maximum total size of the buffer. It is small because every pod has a sidecar.
const MOST: usize = 512 * 1024;
/// The maximum size of one line.
const LONGEST: usize = 8 * 1024;
/// Appended to a truncated line.
const CUT: &str = "… (truncated)";

static LINES: Mutex<Lines> = Mutex::new(Lines::new(KEPT, MOST));

/// Returns the most recent log lines, oldest first, without colour codes.
#[must_use]
pub fn last(lines: usize) -> Vec<String> {
    LINES.lock().unwrap_or_else(PoisonError::into_inner).last(lines)
}

/// A writer that also records each line in the ring buffer, even if the write fails.
pub(crate) struct Kept<W>(pub(crate) W);

impl<W: Write> Write for Kept<W> {
    /// Expects one whole line per call, which is how the formatter writes.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = plain(&String::from_utf8_lossy(line));
        LINES.lock().unwrap_or_else(PoisonError::into_inner).add(&text);
        self.0.write_all(line)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A bounded buffer of log lines that evicts the oldest first.
struct Lines {
    lines: VecDeque<Box<str>>,
    bytes: usize,
    /// The maximum number of lines.
    kept: usize,
    /// The maximum total size.
    most: usize,
}

impl Lines {
    const fn new(kept: usize, most: usize) -> Self {
        Lines { lines: VecDeque::new(), bytes: 0, kept, most }
    }

    fn add(&mut self, text: &str) {
        let text = text.trim_end_matches('\n');
        let line: Box<str> = if text.len() > LONGEST {
            let end = text.floor_char_boundary(LONGEST - CUT.len());
            format!("{}{CUT}", &text[..end]).into()
        } else {
            text.into()
        };
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.lines.len() > self.kept || self.bytes > self.most {
            let Some(oldest) = self.lines.pop_front() else { return };
            self.bytes -= oldest.len();
        }
    }

    fn last(&self, lines: usize) -> Vec<String> {
        let passed = self.lines.len().saturating_sub(lines);
        self.lines.iter().skip(passed).map(|line| line.to_string()).collect()
    }
}

/// Removes ANSI colour codes from a line. Untrusted text in the line is already escaped.
fn plain(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.push_str(part.split_once('m').map_or(part, |(_, rest)| rest));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_stay_within_bounds_of_number_and_size() {
        let mut lines = Lines::new(3, 10);
        for text in ["one\n", "two\n", "three\n"] {
            lines.add(text);
        }
        assert_eq!(lines.last(5), ["two", "three"], "eleven bytes are too many");
        assert_eq!(lines.last(1), ["three"]);
        for text in ["a", "b", "c", "d"] {
            lines.add(text);
        }
        assert_eq!(lines.last(5), ["b", "c", "d"]);
        assert_eq!(lines.bytes, 3);
    }

    #[test]
    fn a_long_line_is_cut_between_characters() {
        let mut lines = Lines::new(2, MOST);
        lines.add(&"ü".repeat(LONGEST));
        let kept = &lines.last(1)[0];
        assert!(kept.len() <= LONGEST && kept.ends_with("ü… (cut)"), "{}", kept.len());
    }

    #[test]
    fn what_is_written_is_kept_without_colours() {
        let mut written = Vec::new();
        Kept(&mut written).write_all(b"\x1b[2mnow\x1b[0m \x1b[33m WARN\x1b[0m a mistake 7f3a\n").unwrap();
        assert!(written.starts_with(b"\x1b[2m"));
        // Other tests of this process may log meanwhile.
        assert!(last(KEPT).contains(&"now  WARN a mistake 7f3a".to_owned()));
    }
}
