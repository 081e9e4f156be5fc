//! Runs Terraform or OpenTofu on a copy of the modules.

use super::provider::FakeProviders;
use super::{modules, packages};
use crate::charts::root;
use crate::kubernetes::GOGC_ENV;
use crate::tools::{self, TOFU};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// The oldest Terraform version that the modules support.
const MIN_VERSION: (u32, u32) = (1, 11);

/// A Terraform binary and the fake providers that it uses.
#[derive(Debug)]
pub struct TerraformRunner {
    program: PathBuf,
    providers: FakeProviders,
}

/// A writable copy of the modules and charts.
#[derive(Debug)]
pub struct TerraformWorkspace<'a> {
    runner: &'a TerraformRunner,
    folder: TempDir,
}

/// The exit code and output of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TerraformOutput {
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Names what this machine lacks to run Terraform tests, if anything.
#[must_use]
pub fn missing() -> Option<String> {
    let no_tool = || if installed().is_none() { tools::missing(&[&TOFU]) } else { None };
    packages::missing().map(str::to_owned).or_else(no_tool)
}

/// The path of Terraform or OpenTofu. Builds OpenTofu first if neither is in PATH.
///
/// # Errors
/// Fails if OpenTofu cannot be built.
pub fn program() -> Result<PathBuf> {
    installed().map_or_else(|| TOFU.path(), Ok)
}

/// Terraform or OpenTofu, if one is in PATH and new enough.
fn installed() -> Option<PathBuf> {
    ["terraform", "tofu"].map(PathBuf::from).into_iter().find(|program| {
        let output = Command::new(program)
            .args(["version", "-json"])
            .env("CHECKPOINT_DISABLE", "1")
            .stderr(Stdio::null())
            .output();
        let version_json = output.ok().and_then(|out| serde_json::from_slice::<Value>(&out.stdout).ok());
        version_json
            .and_then(|version_json| version(version_json["terraform_version"].as_str()?))
            .is_some_and(|v| v >= MIN_VERSION)
    })
}

/// Parses the major and minor number of a version.
fn version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

impl TerraformRunner {
    /// Starts the fake providers. Builds OpenTofu first if neither it nor Terraform is in PATH.
    ///
    /// # Errors
    /// Fails if a provider's schema is unavailable, or neither Terraform nor OpenTofu is available.
    pub fn new() -> Result<Self> {
        Ok(TerraformRunner { program: program()?, providers: FakeProviders::start(&modules())? })
    }

    /// Creates a workspace with a copy of the modules.
    ///
    /// # Errors
    /// Fails if the copy cannot be written.
    pub fn workspace(&self) -> Result<TerraformWorkspace<'_>> {
        let folder = tempfile::tempdir().context("no temporary folder")?;
        for part in ["terraform", "charts"] {
            copy(&root().join(part), &folder.path().join(part))?;
        }
        std::fs::write(folder.path().join("terraform.rc"), "")?;
        Ok(TerraformWorkspace { runner: self, folder })
    }

    /// Creates a workspace with the modules of an earlier commit.
    ///
    /// # Errors
    /// Fails if the commit is not in the Git history.
    pub fn workspace_at(&self, commit: &str) -> Result<TerraformWorkspace<'_>> {
        let folder = tempfile::tempdir().context("no temporary folder")?;
        crate::previous_release::unpack(commit, folder.path())?;
        std::fs::write(folder.path().join("terraform.rc"), "")?;
        Ok(TerraformWorkspace { runner: self, folder })
    }
}

impl TerraformWorkspace<'_> {
    /// A module's folder.
    #[must_use]
    pub fn path(&self, module: &str) -> PathBuf {
        self.folder.path().join("terraform").join(module)
    }

    /// Runs Terraform in a module's folder.
    ///
    /// # Errors
    /// Fails if Terraform cannot be started.
    pub fn terraform(&self, module: &str, args: &[&str]) -> Result<TerraformOutput> {
        self.run(module, self.runner.program.as_os_str(), args)
    }

    /// Runs a program in a module's folder, with Terraform and the fake providers but without credentials.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn run(&self, module: &str, program: &OsStr, args: &[&str]) -> Result<TerraformOutput> {
        let out = Command::new(program)
            .args(args)
            .current_dir(self.path(module))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_else(|| OsString::from("/usr/bin:/bin")))
            .env("HOME", self.folder.path())
            .env("TERRAFORM", &self.runner.program)
            .env("TF_REATTACH_PROVIDERS", self.runner.providers.reattach())
            .env("TF_CLI_CONFIG_FILE", self.folder.path().join("terraform.rc"))
            .env("TF_IN_AUTOMATION", "1")
            .env("TF_INPUT", "0")
            .env(GOGC_ENV.0, GOGC_ENV.1)
            .env("TF_CLI_ARGS", "-no-color")
            .env("CHECKPOINT_DISABLE", "1")
            .stdin(Stdio::null())
            .output()
            .with_context(|| format!("cannot run {}", program.display()))?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(TerraformOutput { code: out.status.code(), stdout: text(&out.stdout), stderr: text(&out.stderr) })
    }

    /// Replaces text that occurs exactly once in a file.
    ///
    /// # Errors
    /// Fails unless the text occurs exactly once.
    pub fn change(&self, file: &str, from: &str, to: &str) -> Result<()> {
        let path = self.path(file);
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {file}"))?;
        ensure!(text.matches(from).count() == 1, "{file} does not have `{from}` once");
        std::fs::write(&path, text.replace(from, to)).with_context(|| format!("cannot write {file}"))
    }
}

impl TerraformOutput {
    /// Returns stdout if the run succeeded.
    ///
    /// # Errors
    /// Fails with Terraform's stdout and stderr if the exit code is not 0.
    pub fn success(self) -> Result<String> {
        ensure!(self.code == Some(0), "{}\n{}", self.stdout.trim(), self.stderr.trim());
        Ok(self.stdout)
    }
}

/// Copies a folder without Terraform's working files and state.
fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to).with_context(|| format!("cannot make {}", to.display()))?;
    for entry in std::fs::read_dir(from).with_context(|| format!("there is no {}", from.display()))? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_string_lossy().starts_with(".terraform") || name.to_string_lossy().contains(".tfstate") {
            continue;
        }
        let (from, to) = (entry.path(), to.join(name));
        if from.is_dir() {
            copy(&from, &to)?;
        } else {
            std::fs::copy(&from, &to).with_context(|| format!("cannot copy {}", from.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_compared_by_its_first_two_numbers() {
        assert_eq!(
            ["1.11.4", "1.12.6-dev", "1.9", "new"].map(version),
            [Some((1, 11)), Some((1, 12)), Some((1, 9)), None]
        );
        assert!(version("1.9.8") < Some(MIN_VERSION) && version("1.12.0") > Some(MIN_VERSION));
    }
}
