//! Runs a command in a pseudoterminal, where it asks for confirmation.

use anyhow::{Context, Result};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};
use sealane_demo::harness::{LocalFederation, LocalLab};
use std::fs::File;
use std::io::{Read, Write};

/// Runs a command line as the administrator, who types `answer` and Enter. Returns the exit code, and the standard output
/// followed by the standard error.
///
/// # Errors
/// Fails if there is no pseudoterminal, or the command does not exit.
pub async fn run(
    lab: &LocalLab,
    federation: &LocalFederation,
    line: &str,
    answer: &str,
) -> Result<(i32, String)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut controller = File::from(openpt(flags).context("cannot open a pseudoterminal")?);
    unlockpt(&controller)?;
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let terminal = rustix::fs::open(ptsname(&controller, Vec::new())?, flags, Mode::empty())?;
    writeln!(controller, "{answer}")?;
    let reader = tokio::task::spawn_blocking(move || {
        let mut bytes = Vec::new();
        match controller.read_to_end(&mut bytes) {
            // Linux reports the end of the output as EIO.
            Err(error) if Errno::from_io_error(&error) != Some(Errno::IO) => Err(error),
            _ => Ok(bytes),
        }
    });
    let credentials = format!("--credentials={}", federation.context.display());
    let arguments = Vec::from_iter(std::iter::once(credentials.as_str()).chain(line.split(' ')));
    let output =
        lab.launcher().output_with(&arguments, terminal.try_clone()?.into(), terminal.into()).await?;
    let text = String::from_utf8([reader.await??, output.stderr].concat())?;
    Ok((output.status.code().context("the command was killed")?, text.replace("\r\n", "\n")))
}
