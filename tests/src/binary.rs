//! Locates the binary under test: `SEALANE_BIN` if set, otherwise the one from this build.

use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::SystemTime;

/// Returns the path of the binary under test. Builds it first if it is missing or older than its sources.
///
/// # Errors
/// Fails if the build fails.
pub fn path() -> Result<PathBuf> {
    static BINARY_PATH: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    BINARY_PATH.get_or_init(|| find().map_err(|e| format!("{e:#}"))).clone().map_err(anyhow::Error::msg)
}

fn find() -> Result<PathBuf> {
    if let Some(binary) = std::env::var_os("SEALANE_BIN") {
        return Ok(binary.into());
    }
    let profile = profile()?;
    let binary = profile.join("sealane");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("no workspace")?;
    let built = std::fs::metadata(&binary).and_then(|m| m.modified()).ok();
    if built.is_none_or(|built| newest(root).is_some_and(|source| source > built)) {
        build(root, &profile)?;
    }
    ensure!(binary.exists(), "there is no {}", binary.display());
    Ok(binary)
}

/// Returns the proxy-only program beside a `sealane` binary, if there is one. For the binary of this build, builds it first if
/// it is missing or older than its sources.
///
/// # Errors
/// Fails if the build fails.
pub fn proxy_of(binary: &Path) -> Result<Option<PathBuf>> {
    let (proxy, profile) = (binary.with_file_name("sealane-proxy"), profile()?);
    let is_of_this_build = binary == profile.join("sealane") && std::env::var_os("SEALANE_BIN").is_none();
    if is_of_this_build && !is_up_to_date(&proxy) {
        build(Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("no workspace")?, &profile)?;
    }
    Ok(proxy.exists().then_some(proxy))
}

/// Whether a program is at least as new as every source in the dep-info file that Cargo writes beside it.
fn is_up_to_date(program: &Path) -> bool {
    let modified = |path: &Path| std::fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    let dep_info = std::fs::read_to_string(program.with_extension("d")).unwrap_or_default();
    modified(program).zip(dep_info.split_once(": ")).is_some_and(|(built, (_, sources))| {
        sources.split_whitespace().all(|source| modified(Path::new(source)).is_some_and(|time| time <= built))
    })
}

/// Copies a program into this folder without symbols, for an image. Symbols are over half of a test build, and every node
/// reads, hashes and stores the whole image. Panics still show their location. Returns the original if `strip` is missing.
#[must_use]
pub fn stripped(program: &Path, folder: &Path) -> PathBuf {
    let copy = folder.join("stripped");
    let made = Command::new("strip").arg("-o").arg(&copy).arg(program).stdin(Stdio::null()).output();
    if made.is_ok_and(|output| output.status.success()) {
        return copy;
    }
    eprintln!("strip, of binutils, can not be used: images keep the symbols, and clusters start more slowly");
    program.to_owned()
}

/// Cargo's output directory for this program's profile.
fn profile() -> Result<PathBuf> {
    let own = std::env::current_exe().context("no path of this program itself")?;
    let folder = own.parent().context("this program is in no folder")?;
    // Test binaries are in the subfolder `deps` of the Cargo profile's directory, so use the parent in that case.
    let profile = if folder.ends_with("deps") { folder.parent().unwrap_or(folder) } else { folder };
    Ok(profile.to_owned())
}

/// Cargo's target directory, shared by all profiles.
pub(crate) fn build_folder() -> Result<PathBuf> {
    Ok(profile()?.parent().context("a profile has a folder")?.to_owned())
}

/// The newest modification time of the sources, to detect a stale binary.
fn newest(root: &Path) -> Option<SystemTime> {
    let folders = std::fs::read_dir(root).ok()?.flatten().map(|entry| entry.path());
    folders
        .filter(|folder| folder.join("Cargo.toml").exists() && !folder.ends_with("tests"))
        // Include the Helm charts, because they are embedded in the binary.
        .chain([root.join("charts")])
        .filter_map(|d| in_tree(&d))
        .max()
}

fn in_tree(directory: &Path) -> Option<SystemTime> {
    let entries = std::fs::read_dir(directory).ok()?.flatten();
    let times = entries.filter_map(|entry| {
        let kind = entry.file_type().ok()?;
        if kind.is_dir() { in_tree(&entry.path()) } else { entry.metadata().ok()?.modified().ok() }
    });
    times.max()
}

/// A `cargo` command with the environment of a call from a shell.
///
/// The package variables that Cargo sets for a test would reach build scripts, and some (such as ring's) rerun when they
/// change. Half of all dependencies would be recompiled, and again at the next call from a shell.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let prefixes = [
        "CARGO_PKG_",
        "CARGO_MANIFEST_",
        "CARGO_BIN_",
        "CARGO_CRATE_NAME",
        "CARGO_PRIMARY_PACKAGE",
        "CARGO_TARGET_TMPDIR",
        "OUT_DIR",
    ];
    for (name, _) in std::env::vars_os() {
        if prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            cargo.env_remove(name);
        }
    }
    // `./test` sets `RUSTC_BOOTSTRAP` to get the duration of each test. Remove it, or some build scripts would run again.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    // Do not run the linter in this nested build.
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER").stdin(Stdio::null());
    cargo
}

fn build(root: &Path, profile: &Path) -> Result<()> {
    let mut command = cargo();
    command.current_dir(root).args(["build", "--locked", "-p", "sealane", "--bin", "sealane"]);
    command.args(["-p", "sealane-proxy", "--bin", "sealane-proxy"]);
    if profile.file_name().is_some_and(|name| name == "release") {
        command.arg("--release");
    }
    let status = command.status().context("can not run cargo")?;
    ensure!(status.success(), "`cargo build -p sealane` failed ({status})");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_scripts_do_not_inherit_cargo_test_variables() {
        let command = cargo();
        for name in ["OUT_DIR", "CARGO_MANIFEST_DIR", "CARGO_PKG_NAME"] {
            let is_removed = command.get_envs().any(|(key, value)| key == name && value.is_none());
            assert_eq!(is_removed, std::env::var_os(name).is_some(), "{name}");
        }
    }
}
