//! The demo's output: each verified claim with its time, and a table at the end.

use sealane_client::output;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// A step that takes longer is reported as slow. That does not fail the demo.
const SLOW_STEP_THRESHOLD: Duration = Duration::from_secs(20);

/// Prints the demo's progress. Callers must verify each claim (a statement about the mesh's behavior) before they print it.
#[derive(Debug)]
pub struct DemoConsole {
    start: Instant,
    stdout: bool,
    colours: bool,
    steps: u32,
    step_start: Option<Instant>,
    measured: Vec<[String; 2]>,
}

impl DemoConsole {
    /// A console that prints to standard output.
    #[must_use]
    pub fn stdout() -> Self {
        let colours = io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        DemoConsole {
            start: Instant::now(),
            stdout: true,
            colours,
            steps: 0,
            step_start: None,
            measured: Vec::new(),
        }
    }

    /// A console that prints nothing, for tests.
    #[must_use]
    pub fn silent() -> Self {
        DemoConsole {
            start: Instant::now(),
            stdout: false,
            colours: false,
            steps: 0,
            step_start: None,
            measured: Vec::new(),
        }
    }

    /// How long the demo has been running.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Prints the title of the next demo step.
    pub fn step(&mut self, title: &str) {
        self.end_step();
        self.steps += 1;
        self.step_start = Some(Instant::now());
        let text = self.paint("1", &format!("{:>2}  {title}", self.steps));
        self.print(&format!("\n{text}"));
    }

    fn end_step(&mut self) {
        if let Some(note) = self.step_start.take().and_then(|start| slow_step_note(start.elapsed())) {
            self.note(&note);
        }
    }

    /// Prints a note.
    pub fn note(&mut self, text: &str) {
        let text = self.paint("2", text);
        self.print(&format!("      {text}"));
    }

    /// Prints a verified claim.
    pub fn proved(&mut self, claim: &str) {
        let tick = self.paint("32", "ok");
        let at = self.paint("2", &format!("[{:5.1} s]", self.start.elapsed().as_secs_f64()));
        self.print(&format!("  {tick}  {claim}  {at}"));
    }

    /// Prints a verified claim with its duration, and adds the duration to the summary table.
    pub fn timed(&mut self, claim: &str, measure: &str, took: Duration) {
        self.proved(&format!("{claim}: {}", format_duration(took)));
        self.measured.push([measure.to_owned(), format_duration(took)]);
    }

    /// Adds a value to the summary table.
    pub fn measure(&mut self, measure: &str, value: impl ToString) {
        self.measured.push([measure.to_owned(), value.to_string()]);
    }

    /// Prints the table of all measurements.
    pub fn summary(&mut self) {
        self.end_step();
        let total = format_duration(self.start.elapsed());
        self.measure("the whole demo", total);
        let table = output::table(["measured", "value"], self.measured.clone());
        self.print(&format!("\n{table}"));
    }

    /// Prints a text without formatting, unless the console is quiet.
    pub fn print(&self, text: &str) {
        if self.stdout {
            let mut out = io::stdout().lock();
            // A closed pipe does not fail the demo.
            let _ = writeln!(out, "{text}").and_then(|()| out.flush());
        }
    }

    fn paint(&self, code: &str, text: &str) -> String {
        if self.colours { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
    }
}

fn slow_step_note(took: Duration) -> Option<String> {
    (took > SLOW_STEP_THRESHOLD)
        .then(|| format!("this step was slow ({}): the machine may be busy", format_duration(took)))
}

/// Formats a duration in a suitable unit.
#[must_use]
pub fn format_duration(time: Duration) -> String {
    if time < Duration::from_millis(1) {
        format!("{} us", time.as_micros())
    } else if time < Duration::from_secs(1) {
        format!("{} ms", time.as_millis())
    } else {
        format!("{:.2} s", time.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_step_gets_a_note() {
        assert_eq!(slow_step_note(SLOW_STEP_THRESHOLD), None);
        let note = slow_step_note(Duration::from_secs(31));
        assert_eq!(note.as_deref(), Some("this step was slow (31.00 s): the machine may be busy"));
    }
}
