//! Compiles the preload libraries in `tests/shim` on demand.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::LocalLab;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The skip reason for tests that need a preload library.
pub const NO_COMPILER: &str = "there is no C compiler (cc, gcc or clang) for the library that it preloads";

/// Compiles the preload library `name` into a directory. Returns `None` if there is no C compiler.
///
/// # Errors
/// Fails if compilation fails.
pub fn build(directory: &Path, name: &str) -> Result<Option<PathBuf>> {
    let source = crate::repository::root().join("tests/shim").join(name).with_extension("c");
    let library = directory.join(name).with_extension("so");
    for compiler in ["cc", "gcc", "clang"] {
        let mut command = Command::new(compiler);
        command.args(["-std=gnu11", "-O1", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]);
        command.arg(&library).arg(&source).args(["-ldl", "-lpthread"]);
        match command.output() {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("can not run {compiler}")),
            Ok(output) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success(), "{compiler} refused {}:\n{stderr}", source.display());
                return Ok(Some(library));
            }
        }
    }
    Ok(None)
}

/// Runs a test in its own lab with a preload library. Skips with a warning if there is no C compiler.
///
/// # Panics
/// Panics if the test fails.
pub fn in_lab_with(name: &str, test: &str, body: impl AsyncFnOnce(&LocalLab, &Path) -> Result<()>) {
    crate::in_lab(async |lab| match build(lab.path(), name)? {
        Some(library) => body(lab, &library).await,
        None => {
            crate::skip(test, NO_COMPILER);
            Ok(())
        }
    });
}
