//! Another build of Sealane, whose opaque TCP is compared with that of the build under test.

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The programs of the baseline's chain.
#[derive(Debug)]
pub(super) struct BaselinePrograms {
    /// The program of the server and the agents.
    pub(super) sealane: PathBuf,
    /// The program of the proxies. Without it, they run `sealane proxy`.
    pub(super) proxy: Option<PathBuf>,
}

impl BaselinePrograms {
    /// A `sealane` program runs the whole chain. A `sealane-proxy` program runs the proxies, beside `default_sealane`.
    ///
    /// # Errors
    /// Fails if `program` is neither.
    pub(super) fn detect(program: &Path, default_sealane: &Path) -> Result<Self> {
        let program = std::path::absolute(program)?;
        let version = Command::new(&program).arg("--version").output();
        let version = version.with_context(|| format!("cannot run {}", program.display()))?.stdout;
        match String::from_utf8_lossy(&version).split(' ').next() {
            Some("sealane") => Ok(Self { sealane: program, proxy: None }),
            Some("sealane-proxy") => Ok(Self { sealane: default_sealane.to_owned(), proxy: Some(program) }),
            _ => bail!("--baseline: {} is neither sealane nor sealane-proxy", program.display()),
        }
    }
}
