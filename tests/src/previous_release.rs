//! Builds released versions for upgrade and mixed-version tests. Each is built once, from this checkout's history, into the
//! tool cache.
//!
//! Invariant: only crates are downloaded, and this build's own artifacts are not changed. Without the Git history (a shallow
//! clone, a tarball) there is no substitute for the release, and the test is skipped.

use crate::{binary, charts, tools};
use anyhow::{Context, Result, ensure};
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

/// The commit of the first release.
const FIRST_COMMIT: &str = "0647be0a30983fd1eb7da3088e26aef6baa5c528";

/// The commit of the second release.
const SECOND_COMMIT: &str = "82db2d9e0fc17e60d38318c24912d717abd1f1c1";

/// The commit of the third release.
const THIRD_COMMIT: &str = "97fed365cb97188d4c105f3dca7b1d4faa9c04b1";

/// Which released version a test needs. CI builds only the latest, so a test of another belongs in a module `older_releases`,
/// which the nightly tier runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseChoice {
    /// The first release. It has no multiplexed sessions, writes raft commands in format version 3, and runs its gateway as
    /// a StatefulSet.
    First,
    /// The second release. It has no routes, no access rules for HTTP, and no list of administrators.
    Second,
    /// The third release. It has no ingress, no egress policies, no operators, and no deny, token or authorizer rules.
    Third,
    /// The latest earlier release, whose commit is named in the file `tests/former-commit`.
    Latest,
}

/// A released version to upgrade from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousRelease {
    /// The version string of the release's charts and image.
    pub version: String,
    /// The path of the release's `sealane` binary.
    pub binary: PathBuf,
    /// The directory of the release's charts.
    pub charts: PathBuf,
}

impl PreviousRelease {
    /// The paths in the tool cache for a release built from this commit. It may not be built yet.
    fn of(commit: &str) -> Result<Self> {
        let short = commit.get(..12).context("a hash is longer")?;
        let folder = tools::cache()?.join(format!("former-{short}"));
        Ok(PreviousRelease {
            version: format!("0.0.0-g{short}"),
            binary: folder.join("sealane"),
            charts: folder.join("charts"),
        })
    }
}

/// Why the release is unavailable, if it is neither built nor in the Git history.
#[must_use]
pub fn missing(release: ReleaseChoice) -> Option<String> {
    // Report only a commit that is missing from the Git history. Ignore other errors here: `find()` returns them.
    let commit = commit(release).ok()?;
    if PreviousRelease::of(&commit).ok()?.binary.exists() {
        return None;
    }
    is_known(&commit).err().map(|why| absent(&commit, &why))
}

fn absent(commit: &str, why: &anyhow::Error) -> String {
    format!(
        "the former version, {commit}, is not in the history of this checkout ({why:#}): fetch all of it \
         (`git fetch --unshallow`), or run this in a whole clone"
    )
}

/// Returns the release, building it first if needed.
///
/// # Errors
/// Fails if the release is [`missing`] or cannot be built, the cache directory is unknown, or this tier must not build it.
pub fn find(release: ReleaseChoice) -> Result<PreviousRelease> {
    check_tier(release, std::env::var("SEALANE_TIER").ok().as_deref())?;
    let commit = commit(release)?;
    let previous = PreviousRelease::of(&commit)?;
    if !previous.binary.exists() {
        let folder = previous.binary.parent().context("it has a folder")?;
        make(&commit, folder).with_context(|| format!("can not build the former version, {commit}"))?;
    }
    log_uncaptured(&format!("the former version is {commit}"));
    Ok(previous)
}

/// Refuses an older release in every tier but the nightly one, also if it is already built.
fn check_tier(release: ReleaseChoice, tier: Option<&str>) -> Result<()> {
    ensure!(
        release == ReleaseChoice::Latest || tier.is_none_or(|tier| tier == "nightly"),
        "only the nightly tier builds the release {release:?}: move this test into a module `older_releases`"
    );
    Ok(())
}

/// The full commit hash of a release.
///
/// # Errors
/// Fails if `tests/former-commit` is unreadable or invalid.
pub fn commit(release: ReleaseChoice) -> Result<String> {
    match release {
        ReleaseChoice::First => Ok(FIRST_COMMIT.to_owned()),
        ReleaseChoice::Second => Ok(SECOND_COMMIT.to_owned()),
        ReleaseChoice::Third => Ok(THIRD_COMMIT.to_owned()),
        ReleaseChoice::Latest => latest_commit(),
    }
}

fn latest_commit() -> Result<String> {
    let path = charts::root().join("tests/former-commit");
    let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let stated = text.lines().find(|line| !line.starts_with('#')).unwrap_or_default();
    let whole = stated.len() == 40 && stated.bytes().all(|b| b.is_ascii_hexdigit());
    ensure!(whole, "{}: {stated:?} is no whole hash of a commit", path.display());
    Ok(stated.to_owned())
}

/// Checks that a commit is in this checkout's history.
///
/// # Errors
/// Fails with Git's message if it is not.
pub fn is_known(commit: &str) -> Result<()> {
    let output = git().args(["cat-file", "-e", &format!("{commit}^{{commit}}")]).output();
    let output = output.context("can not run git")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.arg("-C").arg(charts::root()).stdin(Stdio::null());
    git
}

/// Builds a release. The binary is moved into place last, so its presence means that the build is complete.
fn make(commit: &str, folder: &Path) -> Result<()> {
    std::fs::create_dir_all(folder).with_context(|| format!("can not make {}", folder.display()))?;
    // Build only one earlier release at a time, under a common lock: their crates have the same names in the build
    // directory.
    let lock = File::create(folder.with_file_name("former.lock")).context("can not make the lock")?;
    flock(&lock, FlockOperation::LockExclusive).context("can not lock the folder")?;
    let built = folder.join("sealane");
    if built.exists() {
        return Ok(());
    }
    let begun = Instant::now();
    log_uncaptured(&format!("building the former version, {commit} (once)"));
    let [source, target, charts] = ["source", "target", "charts"].map(|name| folder.join(name));
    for unfinished in [&source, &target, &charts] {
        remove(unfinished)?;
    }
    unpack(commit, &source)?;
    copy_profiles(&source)?;
    cargo(&source, &target)?;
    let move_to = |from: PathBuf, to: &Path| {
        std::fs::rename(&from, to).with_context(|| format!("can not move {}", from.display()))
    };
    move_to(source.join("charts"), &charts)?;
    move_to(target.join("debug/sealane"), &built)?;
    remove(&source)?;
    remove(&target)?;
    log_uncaptured(&format!("building the former version: done, {} s", begun.elapsed().as_secs()));
    Ok(())
}

fn remove(folder: &Path) -> Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("can not remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}

/// Extracts a commit's sources.
pub(crate) fn unpack(commit: &str, source: &Path) -> Result<()> {
    std::fs::create_dir_all(source).with_context(|| format!("can not make {}", source.display()))?;
    let mut archive =
        git().args(["archive", commit]).stdout(Stdio::piped()).spawn().context("can not run git")?;
    let bytes = archive.stdout.take().context("git has no output")?;
    // Set mtimes to now, because Cargo assumes that a file older than an artifact is unchanged.
    let unpacked = Command::new("tar").args(["-x", "-m", "-C"]).arg(source).stdin(bytes).status();
    let archived = archive.wait().context("git was not waited for")?;
    let unpacked = unpacked.context("can not run tar")?;
    ensure!(archived.success() && unpacked.success(), "git archive: {archived}, tar: {unpacked}");
    Ok(())
}

/// Copies the current workspace's Cargo profiles into the release's sources, so that dependencies need no rebuild.
fn copy_profiles(source: &Path) -> Result<()> {
    let profiles = "\n[profile.";
    let read = |folder: &Path| {
        let path = folder.join("Cargo.toml");
        std::fs::read_to_string(&path).with_context(|| format!("can not read {}", path.display()))
    };
    let (previous, today) = (read(source)?, read(&charts::root())?);
    let (what, _) = previous.split_once(profiles).context("the former Cargo.toml ends with no profiles")?;
    let (_, how) = today.split_once(profiles).context("Cargo.toml ends with no profiles")?;
    std::fs::write(source.join("Cargo.toml"), format!("{what}{profiles}{how}"))
        .context("can not write Cargo.toml")
}

/// Builds `sealane` with the artifacts of this build's dependencies, which takes a minute or two instead of many.
///
/// Cargo identifies workspace packages by their relative path, so the release's crates and the current ones would overwrite
/// each other's artifacts. A compiler wrapper keeps them apart: Cargo hashes its name into the artifacts of workspace crates.
fn cargo(source: &Path, target: &Path) -> Result<()> {
    let mut cargo = binary::cargo();
    cargo.current_dir(source);
    // Dependencies must get the features that they have in a build of all tests, or Cargo compiles them again. `--examples`
    // turns on the features of the dev-dependencies, and builds nothing.
    cargo.args(["build", "--locked", "--workspace", "--examples", "--bin", "sealane"]);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", "env").env("CARGO_INCREMENTAL", "0");
    // Put the binaries in a separate target directory, but share the intermediate artifacts.
    cargo.env("CARGO_TARGET_DIR", target).env("CARGO_BUILD_BUILD_DIR", binary::build_folder()?);
    let status = cargo.status().context("can not run cargo")?;
    ensure!(status.success(), "`cargo build` failed ({status})");
    Ok(())
}

/// Prints directly to stderr, bypassing the test's output capture, so that a waiting user sees progress.
fn log_uncaptured(what: &str) {
    let _nobody_reads = writeln!(std::io::stderr(), "{what}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nightly_tier_and_a_run_by_name_get_an_older_release() {
        let allowed = |release| {
            [Some("integration"), Some("nightly"), None].map(|tier| check_tier(release, tier).is_ok())
        };
        assert_eq!(allowed(ReleaseChoice::Latest), [true; 3]);
        assert_eq!(allowed(ReleaseChoice::Second), [false, true, true]);
    }

    #[test]
    fn missing_commit_is_detected() {
        assert_eq!(commit(ReleaseChoice::Latest).unwrap().len(), 40);
        let (nobody, why) = ("0".repeat(40), is_known(&"0".repeat(40)).unwrap_err());
        let message = absent(&nobody, &why);
        assert!(message.contains(&nobody) && message.contains("git fetch --unshallow"), "{message}");
    }
}
