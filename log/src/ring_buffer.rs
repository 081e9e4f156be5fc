//! The last lines of this process, for whoever can not read its standard error: it may run in a cluster that nobody can dial.
//!
//! Law: memory holds what was written and nothing else. What is not logged can not be asked for.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

/// The most lines that are kept.
pub const KEPT: usize = 2_000;
/// The most bytes of all of them: a sidecar stands in every pod.
const MOST: usize = 512 * 1024;
/// The most bytes of one line.
const LONGEST: usize = 8 * 1024;
/// What a line ends with that was longer.
const CUT: &str = "… (cut)";

static LINES: Mutex<Lines> = Mutex::new(Lines::new(KEPT, MOST));

/// The last lines that this process logged, oldest first, as they were written but for colours.
#[must_use]
pub fn last(lines: usize) -> Vec<String> {
    LINES.lock().unwrap_or_else(PoisonError::into_inner).last(lines)
}

/// A writer whose lines stay in memory, too: also those that can not be written.
pub(crate) struct Kept<W>(pub(crate) W);

impl<W: Write> Write for Kept<W> {
    /// Takes a whole line, as the formatter gives it.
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

/// Lines within bounds: the oldest go first.
struct Lines {
    lines: VecDeque<Box<str>>,
    bytes: usize,
    /// The most lines.
    kept: usize,
    /// The most bytes.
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

/// A line without the colours that a terminal was given. Whatever others wrote in it was escaped before.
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
