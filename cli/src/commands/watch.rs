//! `--watch`: the same question again and again, and the newest answer in view.

use anyhow::Result;
use clap::Args;
use sealane_client::output;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::time::sleep;

/// The time between two answers.
const PAUSE: Duration = Duration::from_secs(2);
/// Moves a terminal's cursor to the first line, and clears all below it.
const CLEAR: &str = "\x1b[H\x1b[J";

/// The option.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Watch {
    /// Ask again every two seconds, and show each answer, until you press Ctrl-C. With `-o json`, each answer is a
    /// document of its own.
    #[arg(short, long)]
    pub watch: bool,
}

impl Watch {
    /// Shows an answer: once, or as often as the option says.
    pub(crate) async fn show(self, mut show: impl AsyncFnMut() -> Result<()>) -> Result<()> {
        if self.watch { repeat(show).await } else { show().await }
    }
}

/// Shows an answer again and again. When there is none, that is shown too, and the next one may be better.
///
/// # Errors
/// When standard output can not be written.
async fn repeat(mut show: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    let is_terminal = io::stdout().is_terminal();
    loop {
        let (shown, mut text) = output::held(show()).await;
        if let Err(error) = shown {
            if is_terminal {
                // Escaped as all that is printed.
                text.push_str(&output::held(async { output::line(&format!("{error:#}")) }).await.1);
            } else {
                tracing::warn!(error = format!("{error:#}"), "no answer; asking again");
            }
        }
        let text = if is_terminal { format!("{CLEAR}{text}") } else { text };
        if !output::write(&text)? {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
}
