//! Tests of the charts as `./release` packages them: reproducible, and with the release's image by default.

use super::helm_available;
use anyhow::{Context, Result, ensure};
use sealane_tests::charts::{CHARTS, NAMESPACE, containers, helm, objects, root};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;

const IMAGE: &str = "registry.example.org/team/sealane@sha256:1111111111111111111111111111111111111111111111111111111111111111";

/// Packages the charts into a directory.
fn packed(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut command = Command::new(root().join("packaging/charts"));
    let status = command.arg(folder).arg(IMAGE).env("SOURCE_DATE_EPOCH", "1700000000").status();
    ensure!(status.context("packaging/charts")?.success(), "packaging/charts failed");
    Ok(CHARTS.map(|chart| folder.join(format!("{chart}-{}.tgz", env!("CARGO_PKG_VERSION")))).into())
}

#[test]
fn charts_are_packed_with_the_same_bytes_every_time() -> Result<()> {
    let (first, second) = (tempfile::tempdir()?, tempfile::tempdir()?);
    for (one, other) in packed(first.path())?.iter().zip(packed(second.path())?) {
        ensure!(std::fs::read(one)? == std::fs::read(&other)?, "{} differs", other.display());
    }
    Ok(())
}

#[test]
fn a_released_chart_names_its_image_until_a_value_names_another() -> Result<()> {
    if !helm_available("a_released_chart_names_its_image_until_a_value_names_another") {
        return Ok(());
    }
    let (version, digest) = (env!("CARGO_PKG_VERSION"), format!("sha256:{}", "0".repeat(64)));
    let expected = [
        ("image.pullPolicy=Always".to_owned(), IMAGE.to_owned()),
        ("image.tag=t".to_owned(), "sealane:t".to_owned()),
        ("image.repository=sealane".to_owned(), format!("sealane:{version}")),
        ("image.registry=r.example.org".to_owned(), format!("r.example.org/sealane:{version}")),
        ("global.imageRegistry=g.example.org".to_owned(), format!("g.example.org/sealane:{version}")),
        (format!("image.digest={digest}"), format!("sealane@{digest}")),
    ];
    let folder = tempfile::tempdir()?;
    for chart in packed(folder.path())? {
        let path = chart.to_str().context("the path is no text")?;
        for (value, image) in &expected {
            let args = ["template", "sealane", path, "--namespace", NAMESPACE, "--set", value];
            let objects = objects(&helm(&args)?)?;
            let images = objects.iter().flat_map(containers).map(|c| c["image"].clone()).collect::<Vec<_>>();
            ensure!(
                !images.is_empty() && images.iter().all(|found| *found == json!(image)),
                "{path} {value}: {images:?}"
            );
        }
    }
    Ok(())
}
