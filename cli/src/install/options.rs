//! The command-line options that `sealane federation install` and `sealane cluster add` share.

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use std::path::{Path, PathBuf};

/// How other clusters reach the installed programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Expose {
    /// Through load balancers of the cluster's cloud.
    LoadBalancer,
    /// Use NodePort Services.
    NodePort,
    /// Use the settings in the --values files.
    None,
}

/// The options that all installations share.
#[derive(Debug, Default, Args)]
pub struct InstallOptions {
    /// How other clusters reach the installed programs [default: load-balancer if the cluster runs in a cloud, else
    /// node-port].
    #[arg(long, value_enum, value_name = "HOW", requires = "kube_context")]
    pub expose: Option<Expose>,
    /// A file with values for the chart, which override those of this command. Repeat the option for several files.
    #[arg(long, value_name = "FILE", requires = "kube_context")]
    pub values: Vec<PathBuf>,
    /// Change nothing, and print what would be installed: the chart's values as comments, and the manifests.
    #[arg(long)]
    pub dry_run: bool,
    /// Install even if the platform is unsupported (such as EKS Fargate or AKS Automatic) or cannot be detected.
    #[arg(long, requires = "kube_context")]
    pub skip_platform_check: bool,
}

impl InstallOptions {
    /// Rejects unreadable values files before anything changes.
    pub(super) fn ensure_readable(&self) -> Result<()> {
        // Skip URLs, which Helm also accepts as values files.
        let files = self.values.iter().filter(|path| !path.to_string_lossy().contains("://"));
        for path in files {
            readable(path).with_context(|| format!("--values {}", path.display()))?;
        }
        Ok(())
    }

    /// Whether there are values files that Helm can read twice. A pipe can be read only once.
    pub(super) fn can_be_checked(&self) -> bool {
        !self.values.is_empty() && self.values.iter().all(|path| path.is_file())
    }

    /// Rejects a dry run that needs the addresses of load balancers that do not exist yet.
    pub(super) fn ensure_not_dry_run(&self, value: &str) -> Result<()> {
        ensure!(
            !self.dry_run,
            "the load balancers do not exist yet, so their addresses are not known: state {value} in a \
             file for --values, and give --expose none"
        );
        Ok(())
    }
}

/// Checks that a file is readable without reading its content, since a pipe can be read only once.
fn readable(path: &Path) -> Result<()> {
    let metadata = std::fs::metadata(path)?;
    ensure!(!metadata.is_dir(), "it is a directory");
    if metadata.is_file() {
        std::fs::File::open(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_values_file_that_cannot_be_read_is_named_before_anything_changes() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("values.yaml");
        std::fs::write(&file, "a: 1").unwrap();
        let check = |path: &Path| {
            let url = PathBuf::from("https://example.org/values.yaml");
            let common = InstallOptions { values: vec![url, path.to_owned()], ..InstallOptions::default() };
            common.ensure_readable().map_err(|error| format!("{error:#}"))
        };
        assert_eq!(check(&file), Ok(()));
        let missing = directory.path().join("nope.yaml");
        let refused = check(&missing).unwrap_err();
        assert!(refused.starts_with(&format!("--values {}: ", missing.display())), "{refused}");
        assert!(check(directory.path()).unwrap_err().ends_with(": it is a directory"));
    }

    #[test]
    fn only_files_that_can_be_read_twice_are_checked_first() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("values.yaml");
        std::fs::write(&file, "a: 1").unwrap();
        let check = |values: &[&Path]| {
            let values = values.iter().map(|path| path.to_path_buf()).collect();
            InstallOptions { values, ..InstallOptions::default() }.can_be_checked()
        };
        assert!(check(&[&file]) && !check(&[]));
        assert!(!check(&[&file, Path::new("/dev/null")]));
    }
}
