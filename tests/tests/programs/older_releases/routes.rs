//! Tests a route that travels with the servers and agents of the second release, which do not know routes.

use crate::released_drain::replace_server;
use anyhow::{Context, Result, ensure};
use sealane_core::command::COMMAND_VERSION;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalPodSpec, wait};
use sealane_demo::topology::DemoEnvironment;
use sealane_lab::fixtures::route_commands::{canary, deploy, expect};
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};

const WAIT: &str = "wait httproute/shop/canary";

/// Checks that a new export of `west` reaches the agent of `east`, and that calls to `shop/cart` succeed.
async fn check_sync(west: &LabCluster, east: &LabCluster, service: &str) -> Result<()> {
    west.serve("shop", service, 80)?;
    west.export("shop", service)?;
    wait::until_true("east imports it and calls west", WAIT_TIMEOUT, async || {
        let files = sealane_lab::repository::files(&east.out(), &["yaml"])?;
        let is_imported = files.iter().any(|file| file.to_string_lossy().contains(service));
        DemoEnvironment::call(east, "cart").await.map(|_| is_imported)
    })
    .await
    .map(drop)
}

#[test]
fn routes_travel_only_after_the_version_is_raised_and_servers_can_go_back_until_then() {
    if let Some(reason) = previous_release::missing(ReleaseChoice::Second) {
        return skip(
            "routes_travel_only_after_the_version_is_raised_and_servers_can_go_back_until_then",
            &reason,
        );
    }
    in_lab(async |lab| {
        let release = tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Second)).await??;
        let released = &lab.with_binary(&release.binary);
        let mut federation = LocalFederation::create(released, &[]).await?;
        let mut west = LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 1)).await?;
        let mut east = LabCluster::enrol(&federation, released, LabClusterSpec::new("east", 3)).await?;
        let client = LocalPodSpec::client("client", "client", lab.address(9, 10), 15_008);
        east.start_pod(client.calling("cart", 80, 18_001)).await?;
        west.apply("canary", &canary(50, 50))?;
        deploy(lab, &mut west, "cart", 10).await?;
        deploy(lab, &mut west, "cart-v2", 11).await?;
        check_sync(&west, &east, "with-released-servers").await?;

        replace_server(&mut federation, lab).await?;
        check_sync(&west, &east, "with-new-servers").await?;
        expect(
            lab,
            &federation,
            WAIT,
            4,
            &["routes cannot be federation-wide before `sealane server raise-version`"],
        )
        .await?;

        replace_server(&mut federation, released).await?;
        check_sync(&west, &east, "after-the-step-back").await?;

        // After the raise, the running agent sends its route. The released agent ignores it, and keeps working.
        replace_server(&mut federation, lab).await?;
        check_sync(&west, &east, "before-the-raise").await?;
        federation.sealane(&["server", "raise-version"]).await?;
        let lagging = ["west in force", "east pending - this version of the agent does not know"];
        expect(lab, &federation, &format!("{WAIT} --timeout 1s"), 7, &lagging).await?;
        check_sync(&west, &east, "after-the-raise").await?;
        wait::until_true("the route's condition names east", WAIT_TIMEOUT, async || {
            let status = std::fs::read_to_string(west.out().join("routes/shop.canary.httproute.yaml"))?;
            Ok(status.contains("In east, the agent is too old for routes"))
        })
        .await?;

        // The upgraded agent gets the route, although its saved view is current and lacks it.
        east.agent.take().context("no agent runs")?.terminate().await?;
        let mut upgraded = LabCluster::stopped(lab, east.spec().clone());
        upgraded.start_agent().await?;
        let explain = "explain shop/cart --from east --path /";
        expect(lab, &federation, explain, 0, &["HTTPRoute shop/canary comes from west"]).await?;
        expect(
            lab,
            &federation,
            &format!("{WAIT} --timeout 1s"),
            7,
            &["its version does not support routes"],
        )
        .await?;

        federation.servers[0].process.take().context("no server runs")?.terminate().await?;
        let directory = federation.servers[0].directory.display();
        let output = released
            .launcher()
            .output(&[
                "federation",
                "run",
                &format!("--dir={directory}"),
                &format!("--metrics-listen={}", federation.servers[0].metrics),
            ])
            .await?;
        let refusal = String::from_utf8_lossy(&output.stderr);
        ensure!(
            !output.status.success() && refusal.contains(&format!("needs version {COMMAND_VERSION}")),
            "{refusal}"
        );
        Ok(())
    });
}
