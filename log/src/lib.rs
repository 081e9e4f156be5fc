//! How every program of Sealane logs: the options on its command line, and its lines on standard error. The last of them stay in
//! memory.

mod escape;
mod ring_buffer;

pub use ring_buffer::{KEPT, last};

use clap::{Args, ValueEnum};
use std::io::{IsTerminal, stderr};
use std::str::FromStr;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, ParseError};

/// The environment variable that says what is logged, where the command line does not.
const VARIABLE: &str = "SEALANE_LOG";

/// What is logged where nobody says it.
const DEFAULT: &str = "info";

/// What fails at an API server is told by whoever asked it, once and in our words. And a peer could flood the log with answers
/// to pings that nobody sent.
const QUIET: &str = "kube_client=off,h2::proto::ping_pong=off";

/// The options of a program that logs.
#[derive(Debug, Clone, Args)]
pub struct LogArgs {
    /// What to log: a level (off, error, warn, info, debug or trace), or a list of levels for parts of the program,
    /// such as `info,sealane_proxy=debug`.
    #[arg(long = "log", global = true, env = VARIABLE, default_value = DEFAULT, value_name = "FILTER")]
    filter: Filter,
    /// The format of log lines.
    #[arg(long = "log-format", global = true, value_enum, default_value_t = Format::Text)]
    format: Format,
}

impl LogArgs {
    /// Begins to log. Where the process does already (it is of several components, or somebody linked them), that way of
    /// logging holds.
    pub fn start(&self) {
        start(&self.filter, self.format);
    }
}

/// Begins to log what the environment's `SEALANE_LOG` says, or this.
///
/// # Errors
/// When that makes no sense.
pub fn start_by_environment(default: &str) -> Result<(), FilterError> {
    let stated = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
    start(&stated.as_deref().unwrap_or(default).parse()?, Format::Text);
    Ok(())
}

fn start(filter: &Filter, format: Format) {
    let filter = EnvFilter::new(format!("{QUIET},{}", filter.0));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| ring_buffer::Kept(stderr()));
    // Lines that can not be written (a full disk, a reader that went away) are lost: to complain there would panic.
    let log = log.with_ansi(stderr().is_terminal()).log_internal_errors(false);
    // An error says that the process logs already.
    let _ = match format {
        Format::Text => log.fmt_fields(escape::Fields).try_init(),
        Format::Json => log
            .json()
            .flatten_event(true)
            .with_writer(|| escape::Json(ring_buffer::Kept(stderr())))
            .try_init(),
    };
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Lines of text for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// What is logged.
#[derive(Debug, Clone)]
struct Filter(String);

/// A filter that makes no sense.
#[derive(Debug, thiserror::Error)]
pub enum FilterError {
    /// A word alone, which would be the name of a target and turn off all others: most likely a level with a slip.
    #[error(
        "`{0}` is not a log level (off, error, warn, info, debug or trace). If it is the name of a part of the program, \
         write `{0}=trace` to log everything from it"
    )]
    Word(String),
    /// It is no list of directives.
    #[error("{0}")]
    Directives(#[from] ParseError),
}

impl FromStr for Filter {
    type Err = FilterError;

    fn from_str(text: &str) -> Result<Self, FilterError> {
        // A variable that is set to nothing says nothing.
        let text = if text.is_empty() { DEFAULT } else { text };
        let parts: Vec<&str> = text.split(',').map(str::trim).collect();
        let is_word = |part: &&&str| !part.contains(['=', '[']) && part.parse::<LevelFilter>().is_err();
        if let Some(word) = parts.iter().find(is_word) {
            return Err(FilterError::Word((*word).to_owned()));
        }
        let text = parts.join(",");
        EnvFilter::try_new(&text)?;
        Ok(Filter(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_with_a_slip_is_refused_and_not_taken_for_a_target() {
        for good in [
            "info",
            "WARN",
            "off",
            "info,sealane_proxy=debug",
            "sealane_proxy=trace",
            "a[b]=info",
            "info, h2=off",
        ] {
            assert!(good.parse::<Filter>().is_ok(), "{good}");
        }
        for (bad, word) in [("inf", "inf"), ("info,debgu", "debgu"), ("sealane_proxy", "sealane_proxy")] {
            let error = bad.parse::<Filter>().expect_err(bad).to_string();
            assert!(error.starts_with(&format!("`{word}` is not a log level")), "{error}");
        }
        assert!(matches!("info,h2=lots".parse::<Filter>(), Err(FilterError::Directives(_))));
    }
}
