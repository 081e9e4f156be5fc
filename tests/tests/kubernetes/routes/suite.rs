//! Runs Gateway API's conformance suite, and reads its report.

use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::Environment;
use sealane_tests::oci::OciImage;
use sealane_tests::tools::GATEWAY_API_SUITE;
use serde_json::Value;
use std::time::Duration;

/// The result of a run in which no test failed. A skipped test does not fail the suite.
pub(super) struct SuiteRun {
    pub(super) log: String,
    report: Value,
}

impl SuiteRun {
    pub(super) async fn of(environment: &Environment, options: &[&str], timeout: Duration) -> Result<Self> {
        let [report, log] = [tempfile::NamedTempFile::new()?, tempfile::NamedTempFile::new()?];
        eprintln!("the suite logs to {}", log.path().display());
        let mut suite =
            tokio::process::Command::from(environment.command(&GATEWAY_API_SUITE.path()?.to_string_lossy())?);
        suite.args(["-test.v", "-organization=sealane", "-project=sealane", "-url=https://sealane.dev"]);
        suite.args(["-contact=sealane", concat!("-version=v", env!("CARGO_PKG_VERSION"))]).args(options);
        suite.arg(format!("-report-output={}", report.path().display())).kill_on_drop(true);
        suite.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?);
        let status = tokio::time::timeout(timeout, suite.status()).await;
        let log = String::from_utf8_lossy(&std::fs::read(&log)?).into_owned();
        ensure!(status.with_context(|| format!("{log}\nthe suite timed out"))??.success(), "{log}");
        let report = std::fs::read_to_string(&report)?;
        eprintln!("{report}");
        Ok(SuiteRun { log, report: serde_saphyr::from_str(&report)? })
    }

    /// The report's entry for a profile.
    pub(super) fn profile(&self, name: &str) -> Result<&Value> {
        let mut profiles = self.report["profiles"].as_array().into_iter().flatten();
        profiles.find(|profile| profile["name"] == name).with_context(|| format!("no report for {name}"))
    }
}

pub(super) async fn load_image(environment: &Environment, image: OciImage) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    image.write(archive.path())?;
    environment.load(archive.path()).await.map(drop)
}
