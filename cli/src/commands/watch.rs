//! `--watch`: repeats a query, and shows the latest result.

use anyhow::Result;
use clap::Args;
use sealane_client::exit::CommandFailure;
use sealane_client::output;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::time::sleep;

/// The delay between two queries.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The ANSI escape sequence that moves the cursor to the top and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// The `--watch` option.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct WatchArgs {
    /// Repeat the query every two seconds, and show each result, until you press Ctrl-C. With `-o json`, each result is a
    /// separate document.
    #[arg(short, long)]
    pub watch: bool,
}

impl WatchArgs {
    /// Shows the result once, or repeatedly with `--watch`.
    pub(crate) async fn show(self, mut show: impl AsyncFnMut() -> Result<()>) -> Result<()> {
        if self.watch { repeat(show).await } else { show().await }
    }
}

/// Shows the result repeatedly. Errors are shown too.
///
/// # Errors
/// Fails if standard output cannot be written, or the servers refuse the user, for example after a revocation.
async fn repeat(mut show: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    let is_terminal = io::stdout().is_terminal();
    loop {
        let (result, mut text) = output::capture(show()).await;
        if let Err(error) = result {
            if matches!(error.downcast_ref(), Some(CommandFailure::Forbidden(_))) {
                return Err(error);
            }
            if is_terminal {
                // Escape control characters in the error, as in all other output.
                text.push_str(&output::capture(async { output::line(&format!("{error:#}")) }).await.1);
            } else {
                tracing::warn!(error = format!("{error:#}"), "no answer; retrying");
            }
        }
        let text = if is_terminal { format!("{CLEAR_SCREEN}{text}") } else { text };
        if !output::write(&text)? {
            return Ok(());
        }
        sleep(WATCH_INTERVAL).await;
    }
}
