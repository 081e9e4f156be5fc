//! Raising the federation's command version ends the option to roll back. A server of the previous version exits with an
//! explanation, whatever is on its disk, and the newer version continues with that disk.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{Federation, Launcher};
use sealane_tests::former::{self, Release};
use sealane_tests::{in_lab, skip};
use std::ffi::OsString;

#[test]
fn a_server_of_the_former_version_refuses_a_federation_whose_version_was_raised() {
    if let Some(reason) = former::missing(Release::First) {
        return skip("a_server_of_the_former_version_refuses_a_federation_whose_version_was_raised", &reason);
    }
    in_lab(async |lab| {
        let former = tokio::task::spawn_blocking(|| former::find(Release::First)).await??;
        let mut federation = Federation::found(lab, &[]).await?;
        federation.sealane(&["server", "raise-version"]).await?;
        let server = federation.servers[0].process.take().context("no server")?;
        ensure!(server.terminate().await?.success(), "it ended badly");

        let launcher = Launcher::new(former.binary.clone(), lab.launcher().logs().to_owned(), "info");
        refuses(
            &launcher,
            &federation,
            "the restart image needs version 5 of the command set, and this build has 3",
        )
        .await?;
        // The state image is derived and may be lost. The Raft log alone gives the same result.
        let image = federation.servers[0].directory.join("store/state");
        std::fs::rename(&image, image.with_extension("away"))?;
        refuses(&launcher, &federation, "needs version 5, and this process understands up to 3").await?;

        federation.start(0).await?;
        federation.leader().await?;
        Ok(())
    });
}

/// Checks that a server of these binaries exits on the first server's data directory, with this reason.
async fn refuses(launcher: &Launcher, federation: &Federation, why: &str) -> Result<()> {
    let server = &federation.servers[0];
    let mut words: Vec<OsString> = ["federation", "run", "--dir"].map(OsString::from).into();
    words.push(server.directory.clone().into());
    words.extend([OsString::from("--metrics-listen"), server.metrics.to_string().into()]);
    let ended = launcher.output(&words).await?;
    let said = String::from_utf8_lossy(&ended.stderr);
    ensure!(!ended.status.success() && said.contains(why), "{}: {said}", ended.status);
    Ok(())
}
