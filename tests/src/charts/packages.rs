//! Packages the charts for distribution, with `helm package` and a version.

use super::{CHARTS, helm};
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};

/// The packaged charts of one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChartPackages {
    folder: PathBuf,
    version: String,
}

impl ChartPackages {
    /// Packages a directory's charts into a folder, with this version for both the charts and their image.
    ///
    /// # Errors
    /// Fails if Helm rejects a chart.
    pub fn make(charts: &Path, folder: &Path, version: &str) -> Result<Self> {
        let made = ChartPackages { folder: folder.to_owned(), version: version.to_owned() };
        let out = folder.to_str().with_context(|| format!("{} is no text", folder.display()))?;
        for chart in CHARTS {
            let from = charts.join(chart).display().to_string();
            let args =
                ["package", &from, "--destination", out, "--version", version, "--app-version", version];
            helm(&args)?;
            ensure!(made.path(chart).exists(), "Helm made no {}", made.path(chart).display());
        }
        Ok(made)
    }

    /// The path of a chart's package.
    #[must_use]
    pub fn path(&self, chart: &str) -> PathBuf {
        self.folder.join(format!("{chart}-{}.tgz", self.version))
    }

    /// The version of the packaged charts.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }
}
