//! Asks before a command changes the federation. Only a terminal gets a prompt, so scripts are never blocked.

use anyhow::{Context, Result};
use sealane_core::text::escape_control;
use std::io::{self, IsTerminal, Write};

pub(super) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Prints the question, and returns whether the answer is yes.
pub(super) fn ask(question: &str) -> Result<bool> {
    let (mut out, question) = (io::stdout(), escape_control(question.to_owned()));
    write!(out, "{question} ").and_then(|()| out.flush()).context("cannot print the confirmation prompt")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("cannot read the confirmation")?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        assert!(["y\n", "Yes\n"].into_iter().all(is_yes));
        assert!(!["", "\n", "n\n", "yesterday\n"].into_iter().any(is_yes));
    }
}
