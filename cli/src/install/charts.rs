//! The Helm charts of this version. They are built into the program, and unpacked to a temporary directory for Helm.

use crate::transcode;
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::PathBuf;
use tempfile::TempDir;

include!(concat!(env!("OUT_DIR"), "/charts.rs"));

/// The name of the chart with the CRDs.
pub(super) const CRD_CHART: &str = "sealane-crds";
/// The gateways' Service.
pub(super) const GATEWAY_SERVICE: &str = "sealane-gateway";
/// The agent's StatefulSet.
pub(super) const AGENT_STATEFULSET: &str = "sealane-agent";

/// The temporary directory with the charts.
#[derive(Debug)]
pub(super) struct UnpackedCharts(TempDir);

impl UnpackedCharts {
    /// Unpacks all charts into a temporary directory, which is removed on drop.
    pub(super) fn unpack() -> Result<Self> {
        let folder = tempfile::tempdir().context("cannot create a temporary directory for the charts")?;
        for (name, text) in FILES {
            let path = folder.path().join(name);
            let written = path.parent().map_or(Ok(()), std::fs::create_dir_all);
            written
                .and_then(|()| std::fs::write(&path, text))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(UnpackedCharts(folder))
    }

    /// The path of a chart.
    pub(super) fn path(&self, chart: &str) -> String {
        self.0.path().join(chart).display().to_string()
    }

    /// The paths of the user's values files, converted to UTF-8 for Helm if needed. Copies keep their file names, which
    /// Helm's errors show.
    pub(super) fn values_in_utf8(&self, files: &[PathBuf]) -> Result<Vec<String>> {
        let convert = |(index, file): (usize, &PathBuf)| {
            let copy =
                self.0.path().join(format!("{index}-{}", file.file_name().unwrap_or_default().display()));
            let path =
                transcode::values_file(file, copy).with_context(|| format!("--values {}", file.display()))?;
            Ok(path.display().to_string())
        };
        files.iter().enumerate().map(convert).collect()
    }

    /// Writes values for a chart as JSON, which is valid YAML, and returns the path.
    pub(super) fn write(&self, chart: &str, values: &Value) -> Result<String> {
        let path = self.0.path().join(format!("{chart}.json"));
        std::fs::write(&path, values.to_string())
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path.display().to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn the_charts_of_the_sources_are_built_in() {
        let charts = UnpackedCharts::unpack().unwrap();
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts");
        for chart in ["sealane-crds", "sealane-federation", "sealane-cluster"] {
            for file in ["Chart.yaml", "values.yaml", "values.schema.json", "templates/_helpers.tpl"] {
                let built_in = std::fs::read(Path::new(&charts.path(chart)).join(file)).unwrap();
                assert_eq!(
                    built_in,
                    std::fs::read(sources.join(chart).join(file)).unwrap(),
                    "{chart}/{file}"
                );
            }
        }
        assert!(Path::new(&charts.path("sealane-crds")).join("files/serviceexports.yaml").exists());
    }
}
