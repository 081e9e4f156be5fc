//! Shows the standard error of kubectl or helm if the program then waits, as it does for the login of a credential plugin.

use std::io::Write;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

/// A program that fails exits sooner than this after its message, which the caller then reports or handles.
const PROMPT_DELAY: Duration = Duration::from_secs(2);

/// Reads all of `stderr`. Text that a silence follows is also written to `terminal`.
pub(super) async fn collect_stderr(
    mut stderr: impl AsyncRead + Unpin,
    mut terminal: Option<impl Write>,
) -> Vec<u8> {
    let (mut text, mut shown) = (Vec::new(), 0);
    loop {
        match timeout(PROMPT_DELAY, stderr.read_buf(&mut text)).await {
            Ok(Ok(0) | Err(_)) => return text,
            Ok(Ok(_)) => {}
            Err(_) => {
                if let Some(terminal) = &mut terminal {
                    // Ignore a closed terminal.
                    let _ = terminal.write_all(&text[shown..]);
                }
                shown = text.len();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test(start_paused = true)]
    async fn a_prompt_is_shown_once_and_a_final_error_is_only_collected() {
        let (stderr, mut program) = tokio::io::duplex(64);
        let write = async move {
            program.write_all(b"Enter the code AB-12: ").await.unwrap();
            tokio::time::sleep(PROMPT_DELAY * 5).await;
            program.write_all(b"Unauthorized").await.unwrap();
        };
        let mut terminal = Vec::new();
        let (text, ()) = tokio::join!(collect_stderr(stderr, Some(&mut terminal)), write);
        assert_eq!(text, b"Enter the code AB-12: Unauthorized");
        assert_eq!(terminal, b"Enter the code AB-12: ");
    }
}
