//! Golden renders: Helm's output for each chart with each of its values files.

use super::{CHARTS, render, root, variants};
use anyhow::Result;
use std::path::PathBuf;

/// One golden render: the committed Helm output for a chart and a values file.
#[derive(Debug)]
pub struct GoldenRender {
    /// The chart's name.
    pub chart: &'static str,
    /// The additional values file, or `None` for the defaults.
    pub variant: Option<String>,
}

impl GoldenRender {
    /// Lists all golden renders.
    ///
    /// # Errors
    /// Fails if the charts cannot be read.
    pub fn all() -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for chart in CHARTS {
            all.push(GoldenRender { chart, variant: None });
            all.extend(variants(chart)?.into_iter().map(|v| GoldenRender { chart, variant: Some(v) }));
        }
        Ok(all)
    }

    /// The path of the golden file.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        let name = self.variant.as_deref().unwrap_or("values");
        root().join("tests/golden").join(self.chart).join(format!("{name}.yaml"))
    }

    /// Renders the chart from its current sources.
    ///
    /// # Errors
    /// Fails if Helm rejects the chart or values.
    pub fn render(&self) -> Result<String> {
        render(self.chart, self.variant.as_deref(), &[])
    }
}
