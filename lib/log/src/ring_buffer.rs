//! A ring buffer of this process's recent log lines, for users who cannot read its stderr, e.g. in a cluster that accepts no
//! inbound connections.
//!
//! Invariant: the buffer holds only lines that were logged. Lines dropped by the log filter cannot be retrieved.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

/// The maximum number of buffered log lines.
pub const MAX_RECENT_LINES: usize = 2_000;
/// The maximum total size of the buffered log lines. It is small because every pod's sidecar has such a buffer.
const MAX_BUFFER_BYTES: usize = 512 * 1024;
/// The maximum size of one line.
const MAX_LINE_BYTES: usize = 8 * 1024;
/// Appended to a truncated line.
const TRUNCATION_SUFFIX: &str = "… (truncated)";

static RECENT_LINES: Mutex<LogRingBuffer> =
    Mutex::new(LogRingBuffer::new(MAX_RECENT_LINES, MAX_BUFFER_BYTES));

/// Returns the most recent log lines, oldest first, without colour codes.
#[must_use]
pub fn last(lines: usize) -> Vec<String> {
    RECENT_LINES.lock().unwrap_or_else(PoisonError::into_inner).last(lines)
}

/// A writer that also records each line in the ring buffer, even if the write fails.
pub(crate) struct RecordingWriter<W>(pub(crate) W);

impl<W: Write> Write for RecordingWriter<W> {
    /// Records the log line in the ring buffer and writes it. Each call must pass one whole line, as the log formatter does.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = strip_ansi(&String::from_utf8_lossy(line));
        RECENT_LINES.lock().unwrap_or_else(PoisonError::into_inner).add(&text);
        self.0.write_all(line)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A bounded buffer of log lines that evicts the oldest first.
struct LogRingBuffer {
    lines: VecDeque<Box<str>>,
    bytes: usize,
    /// The maximum number of buffered log lines.
    max_lines: usize,
    /// The maximum total size of the buffered log lines, in bytes.
    max_bytes: usize,
}

impl LogRingBuffer {
    const fn new(max_lines: usize, max_bytes: usize) -> Self {
        LogRingBuffer { lines: VecDeque::new(), bytes: 0, max_lines, max_bytes }
    }

    fn add(&mut self, text: &str) {
        let text = text.trim_end_matches('\n');
        let line: Box<str> = if text.len() > MAX_LINE_BYTES {
            let end = text.floor_char_boundary(MAX_LINE_BYTES - TRUNCATION_SUFFIX.len());
            format!("{}{TRUNCATION_SUFFIX}", &text[..end]).into()
        } else {
            text.into()
        };
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.lines.len() > self.max_lines || self.bytes > self.max_bytes {
            let Some(oldest) = self.lines.pop_front() else { return };
            self.bytes -= oldest.len();
        }
    }

    fn last(&self, lines: usize) -> Vec<String> {
        let skipped = self.lines.len().saturating_sub(lines);
        self.lines.iter().skip(skipped).map(|line| line.to_string()).collect()
    }
}

/// Removes ANSI colour codes from a line. Untrusted text in the line is already escaped.
fn strip_ansi(line: &str) -> String {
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
    fn buffer_is_bounded_by_line_count_and_size() {
        let mut lines = LogRingBuffer::new(3, 10);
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
    fn long_line_is_truncated_at_char_boundary() {
        let mut lines = LogRingBuffer::new(2, MAX_BUFFER_BYTES);
        lines.add(&"ü".repeat(MAX_LINE_BYTES));
        let max_lines = &lines.last(1)[0];
        assert!(
            max_lines.len() <= MAX_LINE_BYTES && max_lines.ends_with("ü… (truncated)"),
            "{}",
            max_lines.len()
        );
    }

    #[test]
    fn written_lines_are_buffered_without_colours() {
        let mut written = Vec::new();
        RecordingWriter(&mut written)
            .write_all(b"\x1b[2mnow\x1b[0m \x1b[33m WARN\x1b[0m a mistake 7f3a\n")
            .unwrap();
        assert!(written.starts_with(b"\x1b[2m"));
        // Search all buffered lines, because other tests in this process may log at the same time.
        assert!(last(MAX_RECENT_LINES).contains(&"now  WARN a mistake 7f3a".to_owned()));
    }
}
